//! `quorate agent`: runs the agent of this host until it is asked to stop.
//!
//! Invariants:
//! - A wrong flag, a bad file or a port in use ends the command before it writes to the cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ipnet::IpNet;
use quorate_agent::{Agent, AgentSettings, FileReview, Sockets};
use quorate_base::config::{HttpAccess, LogFormat, Networks};
use quorate_verbs::Global;
use quorate_verbs::connection::Connection;
use quorate_verbs::failure::Failure;
use quorate_verbs::input;
use quorate_verbs::output::Output;
use quorate_verbs::signals::Signals;
use rustix::process::Signal;
use serde_json::json;
use tokio::net::TcpListener;

use super::serve::log;

pub const EXAMPLES: &str = "\
The agent is optional. It reads Consul's service files, runs their checks, and serves Consul's API and DNS to the \
programs of its host. On SIGTERM and Ctrl-C, it removes the host and its instances. On SIGHUP, it reads the files again. \
With access control, --token-file needs read-write on /services/@hosts/NAME/.

Flags win over the settings in Consul's files.

Examples:
  quorate agent --check --config-dir /etc/consul.d
  quorate agent --endpoints q1:2379,q2:2379,q3:2379 --data-dir /var/lib/quorate-agent --config-dir /etc/consul.d
  quorate agent --data-dir agent --token-file host.token --default-token-file reader.token";

#[derive(Debug, Args)]
pub struct AgentArgs {
    /// Directory for the registrations that programs make at this agent
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    data_dir: Option<PathBuf>,
    /// Start nothing, and list all that the agent refuses or ignores in the files. Exit code 1: it cannot use them as they are
    #[arg(long)]
    check: bool,
    /// Settings of Consul's files that the agent neither uses nor refuses
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    ignore_setting: Vec<String>,
    /// Directory with service files (*.json, *.hcl). May be repeated
    #[arg(long, value_name = "DIR")]
    config_dir: Vec<PathBuf>,
    /// One service file. May be repeated
    #[arg(long, value_name = "FILE")]
    config_file: Vec<PathBuf>,
    /// Name of this host. Default: `node_name` of the files, or the name of the machine
    #[arg(long)]
    name: Option<String>,
    /// Address of this host, and of its instances that state none. Default: from the files, or its address towards the members
    #[arg(long, value_name = "IP", value_parser = address)]
    address: Option<IpAddr>,
    /// Address of Consul's HTTP API. Default: from the files, or 127.0.0.1:8500
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address of the DNS server, or off. Default: from the files, or 127.0.0.1:8600
    #[arg(long, value_name = "HOST:PORT")]
    dns_listen: Option<String>,
    /// DNS domains of the services. Default: from the files, or quorate,consul,dc1.consul
    #[arg(long, value_name = "DOMAIN,...", value_delimiter = ',')]
    dns_domain: Vec<String>,
    /// File with the token for DNS, and for requests that have none
    #[arg(long, value_name = "FILE")]
    default_token_file: Option<PathBuf>,
    /// Run the scripts that service files name as checks
    #[arg(long)]
    script_checks: bool,
    /// Networks that checks may connect to, besides loopback and this host. Default: all for files, private ones for programs
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',', value_parser = network)]
    check_networks: Option<Vec<IpNet>>,
    /// Origins of web pages that may use the agent; *: all
    #[arg(long, value_name = "ORIGIN,...", value_delimiter = ',')]
    http_origins: Vec<String>,
    /// Host names that requests may use, besides localhost and IP addresses; *: all
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    http_hosts: Vec<String>,
    /// Keep the host on SIGTERM, so that a restart within --lease-ttl changes nothing
    #[arg(long)]
    stay: bool,
    /// The host fails when its agent has been silent for this long
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = period)]
    lease_ttl: Duration,
    /// Mean time between two comparisons of the catalog with the agent's definitions
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = period)]
    repair_interval: Duration,
    /// Level of the log on stderr. With --output json, its lines are JSON
    #[arg(long, value_name = "LEVEL", default_value = "info", value_parser = ["error", "warn", "info", "debug"])]
    log: String,
}

fn address(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.parse().ok().filter(|address: &IpAddr| !address.is_unspecified());
    address.ok_or("write the IP address at which other hosts reach this one")
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let single = || text.trim().parse::<IpAddr>().map(IpNet::from).ok();
    text.trim().parse().ok().or_else(single).ok_or("write networks such as 10.0.0.0/8,fc00::/7")
}

fn period(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_hours(24);
    Some(input::duration(text)?).filter(|period| allowed.contains(period)).ok_or_else(|| "write 1s to 24h".to_owned())
}

fn settings(args: AgentArgs, connection: &Connection) -> AgentSettings {
    AgentSettings {
        name: args.name,
        address: args.address.map(|address| address.to_string()),
        data_dir: args.data_dir,
        files: [args.config_dir, args.config_file].concat(),
        default_token_file: args.default_token_file,
        script_checks: args.script_checks,
        check_networks: args.check_networks.map(Networks),
        listen: args.listen.unwrap_or_default(),
        dns_listen: args.dns_listen.unwrap_or_default(),
        dns_domains: args.dns_domain,
        stays: args.stay,
        has_credentials: connection.user().or(connection.token()).is_some(),
        ignored_settings: args.ignore_setting,
        access: HttpAccess { origins: args.http_origins, hosts: args.http_hosts, own_hosts: Vec::new() },
        lease_ttl: args.lease_ttl,
        repair_interval: args.repair_interval,
    }
}

fn check(args: AgentArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    if args.config_dir.is_empty() && args.config_file.is_empty() {
        return Err(Failure::Usage("--check has no files to read; add --config-dir".to_owned()));
    }
    let FileReview { settings, refused, unusable, notes, ignored, .. } = settings(args, connection).review();
    let unusable: Vec<String> = unusable.iter().map(ToString::to_string).collect();
    let flags = [
        settings.name.map(|name| format!("--name {name}")),
        settings.address.map(|address| format!("--address {address}")),
        Some(format!("--listen {}", settings.listen)),
        Some(format!("--dns-listen {}", settings.dns_listen)),
        Some(format!("--dns-domain {}", settings.dns_domains.join(","))),
        settings.script_checks.then(|| "--script-checks".to_owned()),
        settings.stays.then(|| "--stay".to_owned()),
    ];
    let used: Vec<String> = flags.into_iter().flatten().collect();
    let text = || {
        let mut lines = vec![format!("used: {}", used.join(" "))];
        lines.extend((!ignored.is_empty()).then(|| format!("ignored: {}", ignored.join(", "))));
        for (kind, texts) in [("note", &notes), ("unusable", &unusable), ("refused", &refused)] {
            lines.extend(texts.iter().map(|text| format!("{kind}: {text}")));
        }
        lines.join("\n")
    };
    let document =
        || json!({"used": used, "ignored": ignored, "notes": notes, "unusable": unusable, "refused": refused});
    let printed = output.either(text, document);
    match (refused.len(), unusable.len()) {
        (0, 0) => printed,
        (0, _) => Err(Failure::Failed("the agent would start without the unusable definitions".to_owned())),
        _ => Err(Failure::Failed("the agent would not start with these files".to_owned())),
    }
}

pub fn run(args: AgentArgs, global: &Global, output: Output) -> Result<(), Failure> {
    if args.check {
        return check(args, &Connection::unattended(&global.target, global.timeout)?, output);
    }
    let connection = &global.connection()?;
    let (_filter, repeats) = log::start(&args.log, if output.is_json() { LogFormat::Json } else { LogFormat::Text })?;
    quorate_base::net::open_files::raise_limit();
    // After a failure, the agent only takes more memory.
    let _ = quorate_base::platform::machine().avoid_huge_pages();
    quorate_verbs::block_on(async {
        tokio::select! {
            served = Box::pin(serve(args, connection)) => served,
            never = repeats.report() => match never {},
        }
    })
}

async fn serve(args: AgentArgs, connection: &Connection) -> Result<(), Failure> {
    let mut signals = Signals::listen(&[Signal::TERM, Signal::INT, Signal::HUP])?;
    let settings = settings(args, connection).completed().map_err(Failure::Failed)?;
    let agent = start(&settings, connection).await?;
    let stays = loop {
        tokio::select! {
            signal = signals.next() => if signal != Signal::HUP { break settings.stays; },
            () = agent.asked_to_leave() => break false,
        }
        if let Err(reason) = agent.reload().await {
            tracing::error!("the reload has changed nothing: {reason}");
        }
    };
    if stays {
        agent.stop_and_stay().await;
    } else {
        agent.stop().await;
    }
    tracing::info!("the agent has stopped");
    Ok(())
}

async fn start(settings: &AgentSettings, connection: &Connection) -> Result<Agent, Failure> {
    let taken = |address: &str, flag: &str, error| {
        Failure::Failed(format!("cannot listen on {address}: {error}; stop the other agent, or change {flag}"))
    };
    let listener =
        TcpListener::bind(&settings.listen).await.map_err(|error| taken(&settings.listen, "--listen", error))?;
    let sockets = (settings.dns_listen != "off").then(|| Sockets::bind(&settings.dns_listen)).transpose();
    let sockets = sockets.map_err(|error| taken(&settings.dns_listen, "--dns-listen", error))?;
    let http = listener.local_addr().map_err(|error| Failure::io("cannot listen", &error))?;
    if !http.ip().is_loopback() {
        tracing::warn!("other machines can reach {http}, which has no TLS and gives each caller the default token");
    }
    let builder = || Agent::tune(connection.builder(), settings.lease_ttl);
    let mut agent = Agent::start(builder().build()?, settings.clone()).await.map_err(Failure::Failed)?;
    if let Some(sockets) = sockets {
        let served = agent.serve_dns(sockets, builder(), &settings.dns_domains);
        served.map_err(|error| Failure::Usage(format!("cannot serve DNS: {error}; check --dns-domain")))?;
    }
    agent.serve_http(listener);
    tracing::info!(%http, dns = settings.dns_listen, "the agent is listening");
    Ok(agent)
}
