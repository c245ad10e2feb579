//! `quorate prepare`: writes all files of a new cluster that has TLS and access control from its first start.
//!
//! | file | reader |
//! |---|---|
//! | `quorate-prod/ca.crt`, `ca.key` | clients, and `quorate cert` |
//! | `quorate-prod/n1.toml`, and `n1/` with the certificates and root's first password | the member `n1` |
//! | `[clusters.prod]` in the user's `config.toml`, and `prod/` beside it with `ca.crt` and root's password | `--at prod` |
//!
//! Invariants:
//! - No file is replaced, and a refusal comes before the first certificate is written.
//! - Only the owner can read a key or the password. The output has neither.
//! - The files of a member lack the key of the CA. The operator's entry works after the folder has moved to a safe place.
//! - The command connects to nothing, and looks up no name.

mod members;
mod steps;

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_base::config::with_home;

use self::members::Member;
use crate::clusters::{Clusters, NewEntry};
use crate::commands::security::cert::{self, CERTIFICATE_MODE, CaArgs, CertCommand, FileArgs, KEY_MODE, MemberArgs};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::Output;

pub const EXAMPLES: &str = "\
Writes a CA, and a certificate and a settings file for each member. The cluster has TLS and access control from its
first start. Your entry for --at, with the password of root, goes into ~/.config/quorate.
The command replaces no file, and connects to nothing. It prints what to copy where, and the next commands.

HOST is a name or an address at which clients and members reach the machine. HOST:PORT chooses the client port, and
the peer port is the next one. NAME=HOST names the member, which is otherwise n1, n2 and so on.

Examples:
  quorate prepare 10.0.0.1 10.0.0.2 10.0.0.3
  quorate prepare --name staging db1.example,db2.example,db3.example
  quorate prepare 10.0.0.1 10.0.0.2 10.0.0.3 --member-dir /srv/quorate    without the Debian package";

/// The units of the Debian package read their settings here.
const PACKAGE_DIR: &str = "/etc/quorate";
const PASSWORD_FILE: &str = "root.password";
/// The defaults of `quorate cert`.
const CA_LIFETIME: Duration = Duration::from_hours(24 * 3650);
const MEMBER_LIFETIME: Duration = Duration::from_hours(24 * 365);

#[derive(Debug, Args)]
pub struct PrepareArgs {
    /// One, three or five machines, separated by blanks or commas
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    /// Name of the cluster, for --at [default: prod]
    #[arg(long, value_parser = members::name)]
    name: Option<String>,
    /// New or empty folder for the files [default: quorate-NAME]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Folder on each machine for the member's files and data, instead of the folders of the Debian package
    #[arg(long, value_name = "DIR")]
    member_dir: Option<PathBuf>,
}

/// The new cluster, and the places of its files.
struct Plan {
    name: String,
    members: Vec<Member>,
    dir: PathBuf,
    /// An absolute path on the members' machines. `None` for the Debian package.
    member_dir: Option<String>,
    /// The file of the named clusters.
    config_file: PathBuf,
    /// The folder with the files of the operator's entry.
    operator_dir: PathBuf,
}

pub fn run(args: &PrepareArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let plan = Plan::new(args, global)?;
    let expires = plan.write(output)?;
    output.either(|| steps::text(&plan, &expires), || steps::json(&plan, &expires))
}

impl Plan {
    fn new(args: &PrepareArgs, global: &Global) -> Result<Self, Failure> {
        let members = members::parse(&args.hosts).map_err(Failure::Usage)?;
        let name = args.name.as_ref().or(global.target.flags.get("at")).map_or("prod", String::as_str);
        let name = members::name(name).map_err(Failure::Usage)?;
        let clusters = Clusters::read()?;
        if clusters.all.contains_key(&name) {
            return Err(Failure::Failed(format!(
                "{} has a cluster {name} already, so nothing was written; choose another --name, or remove that entry",
                clusters.file.display()
            )));
        }
        let dir = args.dir.as_deref().map_or_else(|| format!("quorate-{name}").into(), with_home);
        let operator_dir = clusters.file.with_file_name(&name);
        refuse_used(&dir, "--dir")?;
        refuse_used(&operator_dir, "--name")?;
        let member_dir = args.member_dir.as_deref().map(absolute).transpose()?;
        Ok(Self { name, members, dir, member_dir, config_file: clusters.file, operator_dir })
    }

    /// Returns the day on which the members' certificates expire.
    fn write(&self, output: Output) -> Result<String, Failure> {
        let entry = NewEntry::open(&self.config_file, &self.entry())?;
        create_private(&self.dir)?;
        create_private(&self.operator_dir)?;
        let files = || FileArgs { dir: self.dir.clone(), overwrite: false };
        let authority = CaArgs { expires: CA_LIFETIME, files: files() };
        let mut made = cert::make(CertCommand::Ca(authority), output)?;
        let password = (PASSWORD_FILE, format!("{:032x}\n", rand::random::<u128>()), KEY_MODE);
        for member in &self.members {
            let (name, host) = (member.name.clone(), vec![member.host.clone()]);
            create_private(&self.dir.join(&name))?;
            let certificate = MemberArgs { name, host, expires: MEMBER_LIFETIME, files: files() };
            made = cert::make(CertCommand::Member(certificate), output)?;
            cert::write(&self.dir.join(&member.name), std::slice::from_ref(&password), false)?;
            cert::write(
                &self.dir,
                &[(member.settings_file().as_str(), self.settings(member), CERTIFICATE_MODE)],
                false,
            )?;
        }
        let trusted = fs::read_to_string(self.dir.join("ca.crt"));
        let trusted = trusted.map_err(|error| Failure::io("cannot read the new CA", &error))?;
        cert::write(&self.operator_dir, &[("ca.crt", trusted, CERTIFICATE_MODE), password], false)?;
        entry.append()?;
        Ok(made.expires)
    }

    /// The folder into which the files of a member are copied.
    fn destination(&self) -> &str {
        self.member_dir.as_deref().unwrap_or(PACKAGE_DIR)
    }

    fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::client).collect()
    }

    fn entry(&self) -> String {
        let (name, endpoints) = (&self.name, toml::Value::from(self.endpoints()));
        format!(
            "[clusters.{name}]\nendpoints = {endpoints}\nca = \"{name}/ca.crt\"\nuser = \"root\"\n\
             password-file = \"{name}/{PASSWORD_FILE}\"\n"
        )
    }

    /// All paths are absolute, so the member finds its data from any working directory.
    fn settings(&self, member: &Member) -> String {
        let (name, own) = (&member.name, format!("{}/{}", self.destination(), member.name));
        let cluster: Vec<String> = self.members.iter().map(|each| format!("{}={}", each.name, each.peer())).collect();
        let mut settings = vec![
            ("name", name.clone()),
            ("listen", member.listen(member.port)),
            ("advertise", member.client()),
            ("peer-listen", member.listen(member.peer_port())),
            ("cluster", cluster.join(",")),
            ("tls-dir", own.clone()),
            ("root-password-file", format!("{own}/{PASSWORD_FILE}")),
        ];
        let mut text = format!("# Settings of the member {name} of the cluster {}: see quorate-serve(1).\n", self.name);
        if self.member_dir.is_some() {
            settings.push(("data-dir", format!("{own}.data")));
            text += "# After the first start, add: cluster-state = \"existing\"\n";
        } else {
            settings.push(("data-dir", format!("/var/lib/quorate/{name}/quorate-data")));
            settings.push(("backup-dir", "/var/backups/quorate".to_owned()));
        }
        let lines = settings.into_iter().map(|(setting, value)| format!("{setting} = {}", toml::Value::from(value)));
        text + &lines.collect::<Vec<_>>().join("\n") + "\n"
    }
}

fn refuse_used(dir: &Path, flag: &str) -> Result<(), Failure> {
    let shown = dir.display();
    match fs::read_dir(dir).map(|mut entries| entries.next().is_some()) {
        Ok(true) => Err(Failure::Failed(format!(
            "{shown} is not empty, so nothing was written; choose another {flag}, or move that folder away"
        ))),
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure::io(&format!("cannot use {shown} as a folder"), &error))
        }
        _ => Ok(()),
    }
}

fn create_private(dir: &Path) -> Result<(), Failure> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| Failure::io(&format!("cannot create {}", dir.display()), &error))
}

fn absolute(dir: &Path) -> Result<String, Failure> {
    let dir = std::path::absolute(with_home(dir)).map_err(|error| Failure::io("cannot use --member-dir", &error))?;
    let dir: PathBuf = dir.components().collect();
    dir.to_str().map(str::to_owned).ok_or_else(|| Failure::Usage("--member-dir must be text in UTF-8".to_owned()))
}
