//! `quorate serve`: runs a member until it is asked to stop.
//!
//! Invariants:
//! - The server's table of settings defines the flags, so that flags, variables, file and help never differ.
//! - A flag wins over a `QUORATE_*` variable, the variable over the file, and the file over the default.

mod console;
mod force;
pub(super) mod log;
mod reload;
mod systemd;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};
use quorate_base::runbook::Symptom;
use quorate_consensus::data_dir::{DataDir, Mark};
use quorate_member::Bucket;
use quorate_server::config::{Config, ConfigError, SETTINGS, Setting, Settings, Source};
use quorate_server::restore::started_without_force;
use quorate_server::{Server, StartError};
use quorate_verbs::failure::Failure;
use quorate_verbs::output::{Output, note};
use quorate_verbs::signals::Signals;
use rustix::process::Signal;
use serde_json::json;

use force::{ForceArgs, ForcedStart};
use reload::Reloader;

pub const EXAMPLES: &str = "\
Every setting is also a variable (--peer-listen is QUORATE_PEER_LISTEN) and an entry of the TOML file of --config \
(peer-listen = \"127.0.0.1:2380\"). A flag wins over a variable, and a variable over the file. Durations and sizes may \
have units: 5s, 24h, 64MiB. Unknown and contradictory settings are refused. On SIGTERM and Ctrl-C, the member transfers \
leadership and stops (exit code 0). On SIGHUP, it reads its settings again. A member that was removed from its \
cluster ends with exit code 3, and one whose directory is replaced or damaged with 4. \
The log names the address of the web console; with --output json, stdout has it too.

Examples:
  quorate serve                                   a single durable member on 127.0.0.1:2379
  quorate serve --config /etc/quorate.toml
  quorate serve --config /etc/quorate.toml --check   print the settings in force, and do not start
  quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 \\
      --cluster n1=127.0.0.1:12380,n2=127.0.0.1:22380,n3=127.0.0.1:32380
  quorate serve --name n4 --data-dir d4 --listen 127.0.0.1:42379 --peer-listen 127.0.0.1:42380 \\
      --join 127.0.0.1:12379
  quorate serve --name standby … --join 127.0.0.1:12379 --observer   a member that never votes
  quorate serve --tls-dir certs/n1                with TLS on both ports; `quorate cert` makes the certificates
  quorate serve --listen 0.0.0.0:2379 --tls-dir certs/n1 --root-password-file root.password   with access control
  quorate serve --zookeeper-listen 127.0.0.1:2181   also serve clients of ZooKeeper
  quorate serve --consul-listen 127.0.0.1:8500      also serve clients of Consul
  quorate serve --name n1 --data-dir d1 --force-new-cluster   after losing a majority; try --dry-run first";

#[derive(Debug, Clone)]
pub struct ServeArgs {
    given: Vec<(&'static str, String)>,
    own: OwnArgs,
}

/// Flags that are not settings.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Starting")]
struct OwnArgs {
    /// TOML file with settings, whose names are those of the flags. `QUORATE_CONFIG` names the file too
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check the settings and certificates, print each setting with its source, and do not start
    #[arg(long, conflicts_with = "force_new_cluster")]
    check: bool,
    #[command(flatten)]
    force: ForceArgs,
}

impl FromArgMatches for ServeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = SETTINGS.iter().filter_map(|setting| {
            // `tls-dir` is an option of client commands too, and may come from its variable.
            let is_flag = matches.value_source(setting.name) == Some(ValueSource::CommandLine);
            let value = matches.get_one::<String>(setting.name).filter(|_| is_flag)?;
            Some((setting.name, value.clone()))
        });
        Ok(Self { given: given.collect(), own: OwnArgs::from_arg_matches(matches)? })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for ServeArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let flags = SETTINGS.iter().map(|setting| {
            let flag = Arg::new(setting.name).long(setting.name).value_name(setting.value).action(ArgAction::Set);
            let flag = if setting.is_switch() { flag.num_args(0..=1).default_missing_value("on") } else { flag };
            flag.help(help_of(setting)).help_heading("Settings")
        });
        OwnArgs::augment_args(command.args(flags))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

/// The description of a setting, with its default and its bounds.
fn help_of(setting: &Setting) -> String {
    let mut facts = Vec::new();
    if !setting.default.is_empty() {
        facts.push(format!("default: {} {}", setting.default, unit(setting)).trim_end().to_owned());
    }
    if let Some((least, most)) = setting.bounds {
        facts.push(format!("from {least} to {most}"));
    }
    if facts.is_empty() { setting.about.to_owned() } else { format!("{} [{}]", setting.about, facts.join("; ")) }
}

/// The unit of a number.
fn unit(setting: &Setting) -> &'static str {
    match setting.value {
        "MS" => "ms",
        "SECONDS" => "s",
        "BYTES" => "bytes",
        _ => "",
    }
}

pub fn run(args: ServeArgs, output: Output) -> Result<(), Failure> {
    let settings = settings(&args, std::env::vars_os())?;
    let config = Config { replaces: args.own.force.replace, ..settings.resolve().map_err(|error| refused(&error))? };
    if args.own.check {
        return check(&settings, &config, output);
    }
    let force = args.own.force.asked(&config)?;
    let data_dir = config.data_dir.clone();
    let (filter, repeats) = log::start(&config.log, config.log_format)?;
    let reloader = Reloader::new(args, &settings, filter);
    quorate_base::net::open_files::raise_limit();
    if let Err(error) = quorate_base::platform::machine().avoid_huge_pages() {
        tracing::info!(%error, "cannot turn off huge pages; the member uses more memory than it needs");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::io("cannot start", &error))?;
    let served = quorate_verbs::run_to_end(runtime, async {
        tokio::select! {
            served = serve(config, force, reloader, output) => served,
            never = repeats.report() => match never {},
        }
    });
    served.map_err(|failure| match failure {
        // Separate codes, so that a supervisor does not restart the member for ever.
        Failure::Failed(reason) if DataDir::identity_in(&data_dir).is_some_and(|own| own.removed) => {
            Failure::NotFound(reason)
        }
        Failure::Failed(reason) if Symptom::of_end(&reason) != Symptom::Failed => Failure::Precondition(reason),
        failure => failure,
    })
}

/// Prints the settings, if a member could start with them. It opens no port and no data directory.
fn check(settings: &Settings, config: &Config, output: Output) -> Result<(), Failure> {
    log::parse(&config.log)?;
    Server::check(config).map_err(|error| not_started(&error))?;
    // This is no failure: the member starts without the keys, and they may be in variables that only it has.
    if let Some(uploads) = &config.uploads
        && let Err(error) = Bucket::open(&uploads.url.bucket, &uploads.access, || true)
    {
        note(&format!("no backup could go to {}: {error}", uploads.url));
    }
    if let Err(error) = config.check_backup_recipients() {
        note(&format!("no backup could be saved: {error}"));
    }
    let rows = settings.shown_values().map(|(name, value, source)| {
        let value = match name {
            "cache-bytes" if value.is_empty() => config.cache_bytes.to_string(),
            "memory-bytes" if value.is_empty() => config.memory_bytes().to_string(),
            _ => value,
        };
        (name, value, source.unwrap_or_else(|| "default".to_owned()))
    });
    if output.is_json() {
        return output
            .json(&rows.map(|(name, value, source)| (name, json!({"value": value, "source": source}))).collect());
    }
    let rows: Vec<_> = rows.map(|(name, value, source)| vec![name.to_owned(), source, value]).collect();
    output.table(&["SETTING", "SOURCE", "VALUE"], &rows)
}

fn not_started(error: &StartError) -> Failure {
    match error {
        StartError::Access(text) => Failure::Usage(text.clone()),
        StartError::BelowFloor(text) => Failure::Precondition(text.clone()),
        error => Failure::Failed(error.to_string()),
    }
}

fn refused(error: &ConfigError) -> Failure {
    Failure::Usage(error.to_string())
}

/// Reads flags, environment and file, in this order. An earlier source wins.
fn settings(args: &ServeArgs, environment: impl Iterator<Item = (OsString, OsString)>) -> Result<Settings, Failure> {
    let refused = |error| refused(&error);
    let mut settings = Settings::default();
    for (name, value) in &args.given {
        settings.set(name, value.clone(), Source::Flag).map_err(refused)?;
    }
    let (mut variables, mut file) = (Vec::new(), args.own.config.clone());
    for (name, value) in environment {
        if name == "QUORATE_CONFIG" && !value.is_empty() {
            file.get_or_insert(value.into());
            continue;
        }
        let Ok(name) = name.into_string() else { continue };
        if !name.starts_with("QUORATE_") || is_set_by_kubernetes(&name) || is_set_by_wrapper(&name) {
            continue;
        }
        let value = value.into_string().map_err(|_| Failure::Usage(format!("the value of {name} is not UTF-8")))?;
        variables.push((name, value));
    }
    settings.read_environment(variables).map_err(refused)?;
    if let Some(file) = file {
        settings.read_file(&file).map_err(refused)?;
    }
    Ok(settings)
}

/// `quorate lock`, `elect`, `once` and `exec` set these variables for the command that they run, which may be a member.
fn is_set_by_wrapper(name: &str) -> bool {
    name.starts_with("QUORATE_LOCK_")
        || name.starts_with("QUORATE_ELECTION_")
        || matches!(name, "QUORATE_JOB_SLOT" | "QUORATE_OPENED_PATHS")
}

/// Kubernetes gives every container variables for each service. A service named `quorate` leads to `QUORATE_PORT` and
/// others, which are not settings.
fn is_set_by_kubernetes(name: &str) -> bool {
    name.ends_with("_PORT")
        || name.contains("_PORT_")
        || name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
}

/// Runs until a signal stops the member, or until the member fails.
async fn serve(config: Config, force: Option<ForcedStart>, reloader: Reloader, output: Output) -> Result<(), Failure> {
    // This comes first, so that Ctrl-C ends its question.
    if let Some(force) = force {
        force.run(&config, output).await?;
        if force.is_dry_run {
            return Ok(());
        }
    }
    let mut signals = Signals::listen(&[Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2])?;
    let opened = tokio::select! {
        biased;
        () = stop_signal(&mut signals, None) => return Ok(()),
        opened = Server::open(config.clone()) => opened,
    };
    // A replaced member never opens, and its way back needs the flag.
    if force.is_none() && (opened.is_ok() || Mark::Replaced.is_in(&config.data_dir)) {
        started_without_force(&config.data_dir).map_err(|error| Failure::Failed(error.to_string()))?;
    }
    let server = opened.map_err(|error| not_started(&error))?;
    console::announce(&config, &server, output);
    server.on_reload(move || reloader.read());
    let failed = tokio::select! {
        biased;
        () = stop_signal(&mut signals, Some(&server)) => None,
        reason = ready_until_failed(&server) => Some(reason),
    };
    systemd::notify("STOPPING=1");
    // A second signal ends the member at once.
    tokio::select! {
        () = server.stop() => {}
        () = stop_signal(&mut signals, None) => return Err(Failure::Interrupted),
    }
    failed.map_or(Ok(()), |reason| Err(Failure::Failed(reason)))
}

/// Reports to systemd once the member has a quorum, because a rolling restart goes on then. Gives the reason of a failure.
async fn ready_until_failed(server: &Server) -> String {
    if let Err(error) = server.caught_up().await {
        return error.to_string();
    }
    systemd::notify("READY=1");
    server.failed().await
}

/// Waits until a signal stops the member. Safe to cancel. `server` is `None` while the member starts or stops.
///
/// | signal | sent by | reaction |
/// |---|---|---|
/// | SIGTERM, SIGINT | systemd, containers, Ctrl-C | stops cleanly; a second signal ends the member at once |
/// | SIGQUIT | Ctrl-\\ | ends at once, with a core dump if they are enabled |
/// | SIGHUP | `systemctl reload`, logrotate, a closed terminal | reads the settings again |
/// | SIGUSR1, SIGUSR2 | scripts for other services | logs the signal and continues |
/// | SIGPIPE, SIGWINCH | a closed pipe, a resized terminal | continues; Rust and the kernel ignore these signals |
async fn stop_signal(signals: &mut Signals, server: Option<&Server>) {
    loop {
        let signal = match signals.next().await {
            Signal::HUP => "SIGHUP",
            Signal::USR1 => "SIGUSR1",
            Signal::USR2 => "SIGUSR2",
            _ => return,
        };
        if let Some(server) = server.filter(|_| signal == "SIGHUP") {
            tracing::info!(signal, "reading the settings again");
            // The member logs the result.
            let _ = server.reload();
        } else {
            tracing::info!(signal, "ignored: only SIGHUP makes a member that serves read its settings again");
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    fn configured(flags: &[&str], variables: &[(&str, &str)]) -> Result<Config, Failure> {
        let cli = Cli::try_parse_from([&["quorate", "serve"], flags].concat()).unwrap();
        let Command::Serve(args) = cli.command else { panic!("not serve") };
        let settings = settings(&args, variables.iter().map(|(name, value)| (name.into(), value.into())))?;
        settings.resolve().map_err(|error| refused(&error))
    }

    #[test]
    fn flags_and_variables_reach_the_configuration() {
        let config = configured(&["--name", "n7"], &[("QUORATE_PEER_LISTEN", "127.0.0.1:9"), ("HOME", "/x")]).unwrap();
        assert_eq!((config.name.as_str(), config.peer_listen.as_str()), ("n7", "127.0.0.1:9"));
    }

    #[test]
    fn a_switch_needs_no_value() {
        for (flags, is_on) in [("--audit-reads", true), ("--audit-reads on", true), ("--audit-reads off", false)] {
            let flags: Vec<_> = flags.split(' ').chain(["--audit-log", "stderr"]).collect();
            assert_eq!(configured(&flags, &[]).unwrap().audit_reads, is_on, "{flags:?}");
        }
    }

    #[test]
    fn the_file_may_be_named_by_a_variable_that_is_not_empty() {
        assert_eq!(configured(&[], &[("QUORATE_CONFIG", "")]).unwrap().name, "quorate");
        let failure = configured(&[], &[("QUORATE_CONFIG", "/no/such.toml")]).unwrap_err();
        assert!(failure.to_string().contains("/no/such.toml"), "{failure}");
    }

    #[test]
    fn what_kubernetes_adds_is_passed_over() {
        let variables = [
            ("QUORATE_PORT", "tcp://10.0.0.1:2379"),
            ("QUORATE_PORT_2379_TCP_ADDR", "10.0.0.1"),
            ("QUORATE_SERVICE_HOST", "10.0.0.1"),
            ("QUORATE_HEADLESS_SERVICE_PORT_CLIENT", "2379"),
        ];
        assert!(configured(&[], &variables).is_ok());
        assert_eq!(configured(&[], &[("QUORATE_PROT", "1")]).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn no_setting_looks_like_a_variable_of_kubernetes() {
        for setting in SETTINGS {
            let variable = format!("QUORATE_{}", setting.name.to_ascii_uppercase().replace('-', "_"));
            assert!(!is_set_by_kubernetes(&variable), "{variable}");
        }
    }
}
