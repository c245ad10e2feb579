//! Tells the operator of a prepared cluster what to copy where, and what to run.
//!
//! Invariants:
//! - Each indented line is a command that a shell can run as it is.

use std::path::Path;

use serde_json::{Value as Json, json};

use super::members::Member;
use super::{PASSWORD_FILE, Plan, absolute};
use crate::output::shell_word;

pub(super) fn text(plan: &Plan, expires: &str) -> String {
    let (name, dir) = (&plan.name, plan.dir.display());
    let copies: Vec<String> = plan.members.iter().filter_map(|member| copy(plan, member)).collect();
    let starts = plan.members.iter().map(|member| start(plan, member)).collect();
    let how = if plan.member_dir.is_some() {
        "Start each member on its machine"
    } else {
        "Start the members. Each machine needs the Debian package"
    };
    let steps = [
        ("Copy each member's files".to_owned(), copies),
        (format!("{how}. Clients must reach {}", ports(plan)), starts),
        ("Use the cluster as root".to_owned(), vec![format!("quorate --at {name} status")]),
    ];
    let mut parts = vec![format!("{dir} has the files of the cluster {name}, with TLS and access control.")];
    for ((heading, commands), number) in steps.into_iter().filter(|(_, commands)| !commands.is_empty()).zip(1..) {
        parts.push(format!("{number}. {heading}:\n    {}", commands.join("\n    ")));
    }
    parts.push(format!(
        "The password of root is in {}. The members need their copies only for the first start.\n\
         Each client needs {}. Keep {} off the members' machines: it can sign any name.\n\
         The members' certificates are valid until {expires}.",
        plan.operator_dir.join(PASSWORD_FILE).display(),
        plan.dir.join("ca.crt").display(),
        plan.dir.join("ca.key").display(),
    ));
    parts.join("\n\n")
}

pub(super) fn json(plan: &Plan, expires: &str) -> Json {
    let shown = |path: &Path| path.display().to_string();
    let member = |member: &Member| {
        json!({
            "name": member.name, "host": member.host, "client": member.client(), "peer": member.peer(),
            "files": [shown(&plan.dir.join(&member.name)), shown(&plan.dir.join(member.settings_file()))],
            "destination": plan.destination(),
            "copy": copy(plan, member), "start": start(plan, member),
        })
    };
    json!({
        "name": plan.name, "dir": shown(&plan.dir), "endpoints": plan.endpoints(), "expires": expires,
        "ca": shown(&plan.dir.join("ca.crt")), "password_file": shown(&plan.operator_dir.join(PASSWORD_FILE)),
        "members": plan.members.iter().map(member).collect::<Vec<_>>(),
    })
}

fn ports(plan: &Plan) -> String {
    match &plan.members[..] {
        [only] => format!("port {}", only.port),
        [first, others @ ..] if others.iter().all(|other| other.port == first.port) => {
            format!("port {}, and members port {}", first.port, first.peer_port())
        }
        _ => "the port of each member, and members the next port".to_owned(),
    }
}

/// `tar` keeps the modes, and replaces no file of another cluster. `None` if the files are in their place already.
fn copy(plan: &Plan, member: &Member) -> Option<String> {
    if member.is_loopback() && absolute(&plan.dir).is_ok_and(|dir| dir == plan.destination()) {
        return None;
    }
    let (name, to) = (&member.name, word(plan.destination()));
    let unpack = if plan.member_dir.is_some() {
        format!("mkdir -p {to} && tar -C {to} -xkof -")
    } else {
        format!("tar -C {to} -xkof - && chown -R quorate: {to}/{name} {to}/{name}.toml")
    };
    let unpack = if member.is_loopback() { format!("({unpack})") } else { over_ssh(plan, member, &unpack) };
    Some(format!("tar -C {} -cf - {name} {name}.toml | {unpack}", word(&plan.dir.display().to_string())))
}

fn start(plan: &Plan, member: &Member) -> String {
    if let Some(dir) = &plan.member_dir {
        let settings = word(&format!("{dir}/{}", member.settings_file()));
        return format!("quorate serve --config {settings} &    # on {}", member.host);
    }
    // Without --no-block, the first command would wait for the other members.
    let command = format!("systemctl enable --now --no-block quorate@{}", member.name);
    if member.is_loopback() { command } else { over_ssh(plan, member, &command) }
}

/// Only root can write the folders of the package, and start its units.
fn over_ssh(plan: &Plan, member: &Member, command: &str) -> String {
    let (login, command) = match (member.login.as_deref(), &plan.member_dir) {
        (None, Some(_)) => (String::new(), command.to_owned()),
        (None | Some("root"), None) => ("root@".to_owned(), command.to_owned()),
        (Some(login), None) => (format!("{login}@"), format!("sudo sh -c \"{command}\"")),
        (Some(login), Some(_)) => (format!("{login}@"), command.to_owned()),
    };
    format!("ssh {login}{} {}", member.host, word(&command))
}

fn word(text: &str) -> String {
    shell_word(text.as_bytes())
}
