//! `quorate service register`: registers an instance until Ctrl-C, or while a command runs.
//!
//! Invariants:
//! - If a signal ends the command, the instance is deregistered first, so that it gets no more calls.

use std::convert::Infallible;
use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate::{Client, Health, HealthCheck, Instance, Reason, Registration, RegistrationState, RegistrationStatus};
use serde_json::json;
use tokio::sync::watch;

use crate::candidates;
use crate::failure::{FAILED, Failure};
use crate::input;
use crate::output::{Output, note, note_if_unspecified};
use crate::shared::hold::{self, Ended, HeldCommand};
use crate::signals::{self, Signals};

pub const EXAMPLES: &str = "\
Without a command, the instance stays registered until Ctrl-C or SIGTERM (exit code 130). With a command, it
stays registered while the command runs, and the exit code is that of the command.
quorate forwards signals to the command and all processes that it started. If the signal ends the command,
quorate removes the instance first.

A check may begin with options, each followed by a comma: id=ID, name=TEXT, notes=TEXT, tls-server-name=NAME,
tls-skip-verify and grpc-tls.

Examples:
  quorate service register orders orders-1 --address 10.0.0.7 --port 8080
  quorate service register orders orders-1 --address 10.0.0.7 --port 8080 --tag v2 \\
      --zone eu-1 --check http://10.0.0.7:8080/health -- ./orders --port 8080
  quorate service register db db-1 --address 10.0.0.9 --port 5432 --permanent --check tcp:10.0.0.9:5432
  quorate service register shop shop-1 --address 10.0.0.8 --port 443 --permanent \\
      --check id=queue,ttl:30s --check tls-server-name=shop.internal,https://10.0.0.8/health";

#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Name of the service
    #[arg(add = candidates::services())]
    pub service: String,
    /// Id of the instance, unique within the service
    pub id: String,
    /// IP address or host name at which callers reach the instance
    #[arg(long)]
    pub address: String,
    /// Port of the instance
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Tag by which callers can select the instance; may be given more than once
    #[arg(long, value_name = "TAG")]
    pub tag: Vec<String>,
    /// Information for callers; may be given more than once
    #[arg(long = "meta", value_name = "KEY=VALUE", value_parser = pair)]
    pub metadata: Vec<(String, String)>,
    /// Zone of the instance
    #[arg(long, default_value = "")]
    pub zone: String,
    /// Host on which the instance runs; the instance gets no calls while that host has failed or is in maintenance
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), add = candidates::hosts())]
    pub host: Option<String>,
    /// Share of the load, relative to the other instances
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=65_535))]
    pub weight: u32,
    /// If quorate is killed, the instance stays registered for this time (1s to a day)
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = input::duration)]
    pub ttl: Duration,
    /// Health check: a URL, tcp:host:port, grpc:host:port or ttl:30s; may be given more than once
    #[arg(long = "check", value_name = "CHECK", value_parser = check)]
    pub checks: Vec<HealthCheck>,
    /// Time between two health checks
    #[arg(long, value_name = "DURATION", requires = "checks", value_parser = input::duration)]
    pub check_interval: Option<Duration>,
    /// Register and exit at once; the instance stays until it is deregistered, or removed by its checks
    #[arg(long, conflicts_with = "command")]
    pub permanent: bool,
    /// Command to run while the instance is registered
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// The command gets the variables of `environment`.
pub async fn run(
    args: RegisterArgs,
    client: &Client,
    environment: Vec<(&'static str, OsString)>,
    output: Output,
) -> Result<(), Failure> {
    let mut signals = Signals::listen(&signals::ending())?;
    let instance = instance(&args);
    // The command must start only when the instance is its own.
    let mut register = client.register(instance).ttl(args.ttl).standby(false).drain(Duration::ZERO);
    if args.permanent {
        register = register.permanent();
    }
    let status = register.subscribe();
    let registration = tokio::select! {
        registered = register => registered?,
        _ = signals.next() => return Err(Failure::Interrupted),
        never = note_waiting(status) => match never {},
    };
    let mut changes = registration.subscribe();
    let status = changes.borrow_and_update().clone();
    let notes = note_changes(changes, status.instance.health);
    print(&status, output)?;
    note_if_unspecified(&status.instance.address);
    for warning in &status.warnings {
        note(warning);
    }
    if status.instance.health == Health::Maintenance {
        note(&out_of_service(&status.instance));
    }
    if args.permanent {
        return Ok(());
    }
    if args.command.is_empty() {
        tokio::select! {
            _ = signals.next() => {}
            () = notes => {}
        }
        registration.deregister().await?;
        return Err(Failure::Interrupted);
    }
    run_command(args.command, environment, registration, notes, &mut signals).await
}

async fn run_command(
    words: Vec<OsString>,
    environment: Vec<(&'static str, OsString)>,
    registration: Registration,
    notes: impl Future<Output = ()>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    // The sender of the signal decides how long the server may take to end.
    let command = HeldCommand { grace: Duration::MAX, leave_running: false, words };
    let mut registration = Some(registration);
    let mut removed = Ok(false);
    let mut deregister = async || {
        if let Some(registration) = registration.take() {
            removed = registration.deregister().await;
        }
    };
    let notes = async {
        notes.await;
        // The instance is deregistered, but the command may still run.
        std::future::pending().await
    };
    let ended = tokio::select! {
        ended = command.run(environment, std::future::pending::<()>(), signals, &mut deregister) => ended,
        never = notes => never,
    };
    deregister().await;
    // The message about a command that cannot be started has been printed.
    let Ended::Command(status) = ended.map_err(|_| Failure::Command(FAILED))? else { return Ok(()) };
    removed?;
    hold::result_of(status)
}

/// Prints a message if the registration must wait for the end of an earlier one with the same id.
async fn note_waiting(mut status: watch::Receiver<RegistrationStatus>) -> Infallible {
    let is_taken = |status: &RegistrationStatus| {
        status.last_error.as_ref().and_then(quorate::Error::reason) == Some(Reason::InstanceExists)
    };
    // An error means that the registration has ended, which the caller handles.
    if let Ok(status) = status.wait_for(is_taken).await
        && let Some(error) = &status.last_error
    {
        let unless = "If it has the same address and port, do nothing: this one takes over";
        note(&format!("waiting until an earlier registration ends: {error}. {unless}"));
    }
    std::future::pending().await
}

fn out_of_service(instance: &Instance) -> String {
    let reason = if instance.health_note.is_empty() { "no reason given" } else { &instance.health_note };
    format!("callers do not see it: {} ({reason})", instance.health)
}

/// Prints a message whenever callers stop seeing the instance, or see it again. `health` was reported last.
async fn note_changes(mut status: watch::Receiver<RegistrationStatus>, mut health: Health) {
    let mut before = RegistrationState::Registered;
    while status.changed().await.is_ok() {
        let now = status.borrow_and_update().clone();
        if std::mem::replace(&mut health, now.instance.health) != now.instance.health {
            match health {
                Health::Critical | Health::Maintenance => note(&out_of_service(&now.instance)),
                health => note(&format!("callers see it: {health}")),
            }
        }
        if std::mem::replace(&mut before, now.state) == now.state {
            continue;
        }
        let why = now.last_error.map(|error| format!(": {error}")).unwrap_or_default();
        match now.state {
            RegistrationState::Registered => note("registered again"),
            RegistrationState::Interrupted => {
                note(&format!("the cluster does not confirm the registration at the moment{why}"));
            }
            RegistrationState::Lost => {
                note(&format!(
                    "the cluster has not confirmed the registration in time; callers may not see the instance{why}"
                ));
            }
            _ => {}
        }
    }
}

fn print(status: &RegistrationStatus, output: Output) -> Result<(), Failure> {
    let instance = &status.instance;
    let lease = status.lease.map(|lease| lease.to_string());
    if output.is_json() {
        return output.json_line(&json!({
            "registered": {"service": instance.service, "id": instance.id, "lease": lease,
                           "address": instance.address, "port": instance.port},
        }));
    }
    let how = lease.map_or_else(|| "permanently".to_owned(), |lease| format!("under lease {lease}"));
    let (service, id, address) = (&instance.service, &instance.id, instance.authority());
    output.line(&format!("{service}/{id} is registered at {address} {how}"))
}

fn instance(args: &RegisterArgs) -> Instance {
    let mut instance = Instance::new(&args.service, &args.id)
        .address(&args.address)
        .port(args.port)
        .zone(&args.zone)
        .weight(args.weight);
    instance.host.clone_from(&args.host);
    for tag in &args.tag {
        instance = instance.tag(tag);
    }
    for (key, value) in &args.metadata {
        instance = instance.metadata(key, value);
    }
    for check in &args.checks {
        let check = check.clone();
        instance = instance.check(match args.check_interval {
            Some(interval) => check.interval(interval),
            None => check,
        });
    }
    instance
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

fn check(text: &str) -> Result<HealthCheck, String> {
    // A URL may contain commas, but its scheme comes before any `=`.
    let is_option = |(option, _): &(&str, &str)| !option.split('=').next().unwrap_or_default().contains(':');
    let (mut options, mut rest) = (Vec::new(), text);
    while let Some((option, after)) = rest.split_once(',').filter(is_option) {
        options.push(option);
        rest = after.trim_start();
    }
    options.into_iter().try_fold(kind(rest)?, with_option)
}

fn with_option(check: HealthCheck, option: &str) -> Result<HealthCheck, String> {
    let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
    match (name.trim().to_ascii_lowercase().replace('_', "-").as_str(), value) {
        ("id", Some(id)) => Ok(check.id(id)),
        ("name", Some(name)) => Ok(check.name(name)),
        ("notes", Some(notes)) => Ok(check.notes(notes)),
        ("tls-server-name", Some(name)) => Ok(check.tls_server_name(name)),
        ("tls-skip-verify", None) => Ok(check.tls_skip_verify()),
        ("grpc-tls", None) => Ok(check.grpc_tls()),
        _ => Err(format!(
            "{option:?} is no option of a check; there are id=, name=, notes=, tls-server-name=, tls-skip-verify and \
             grpc-tls, and their values cannot contain commas"
        )),
    }
}

fn kind(text: &str) -> Result<HealthCheck, String> {
    if text.starts_with("http://") || text.starts_with("https://") {
        return Ok(HealthCheck::http(text));
    }
    let target = |text: &str| text.trim_start_matches("//").to_owned();
    match text.split_once(':') {
        _ if text.contains(',') => Err("options come before the check, as in id=queue,ttl:30s".to_owned()),
        Some(("tcp", rest)) if rest.contains(':') => Ok(HealthCheck::tcp(target(rest))),
        Some(("grpc", rest)) if rest.contains(':') => Ok(HealthCheck::grpc(target(rest))),
        Some(("ttl", rest)) => Ok(HealthCheck::ttl(input::duration(rest)?)),
        _ => Err("a check is a URL, tcp:host:port, grpc:host:port or ttl:30s".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use quorate::CheckKind;

    use super::*;

    #[test]
    fn checks_are_read_as_people_write_them() {
        for (text, kind) in [
            ("http://a:1/health", CheckKind::Http("http://a:1/health".to_owned())),
            ("tcp:a:1", CheckKind::Tcp("a:1".to_owned())),
            ("grpc://a:1/shop.Orders", CheckKind::Grpc("a:1/shop.Orders".to_owned())),
            ("ttl:30s", CheckKind::Ttl(Duration::from_secs(30))),
        ] {
            assert_eq!(check(text).unwrap().kind, kind, "{text}");
        }
        for wrong in ["", "tcp:a", "ftp://a:1", "ttl:30", "a:1"] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn options_come_before_a_check() {
        let named = HealthCheck::ttl(Duration::from_secs(30)).id("service:a").name("The queue").notes("a=b");
        assert_eq!(check("id=service:a, Name=The queue,notes=a=b,ttl:30s"), Ok(named));
        let secure = HealthCheck::grpc("a:1").grpc_tls().tls_skip_verify().tls_server_name("b");
        assert_eq!(check("grpc-tls,tls_skip_verify,tls-server-name=b,grpc:a:1"), Ok(secure));
        assert_eq!(check("id=a,http://a/?b=1,id=2"), Ok(HealthCheck::http("http://a/?b=1,id=2").id("a")));
        for wrong in ["id,ttl:30s", "name=a, b,ttl:30s", "tcp:a:1,id=a", "id=a,", "tls-skip-verify=false,tcp:a:1"] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn metadata_are_pairs() {
        assert_eq!(pair("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(pair("a").is_err());
    }
}
