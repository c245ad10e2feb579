//! `quorate host`: lists hosts, takes them out of service, removes them, and assigns addresses to them.
//!
//! Invariants:
//! - A mistyped name creates no host: `show`, `maintenance` and `remove` end with exit code 3.

use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use quorate::{Client, Health, Host, HostCheck, HostDescription, Instance};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::commands::jobs::service::{self, Switch};
use crate::failure::Failure;
use crate::output::{Output, printable};

pub const EXAMPLES: &str = "\
A host appears with its agent, with `service register --host`, or with a registration through Consul's API.

Examples:
  quorate host list
  quorate host show web-7
  quorate host maintenance on web-7 --note 'new disk'
  quorate host remove web-7";

const ALIAS_EXAMPLES: &str = "\
Without an agent, a program that calls Consul's API belongs to the host with the name of its source address. An alias
gives that host another name, or joins several addresses. It has no effect while the named host has an agent.

Examples:
  quorate host alias 10.0.0.7 web-7
  quorate host alias 10.0.0.7 --remove";

const CONFIGURE_EXAMPLES: &str = "\
A request to Consul's API that comes through a proxy belongs to no host, so its ids must be unique in the cluster.

Examples:
  quorate host configure
  quorate host configure --proxies 10.0.9.0/24,10.0.8.1
  quorate host configure --proxies ''";

#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// List all hosts
    #[command(after_help = "Examples:\n  quorate host list\n  quorate host list --unhealthy --output json")]
    List(ListArgs),
    /// Show a host, its checks and its instances
    #[command(after_help = "Examples:\n  quorate host show web-7")]
    Show(OneHost),
    /// Take all instances of a host out of service, or back
    #[command(after_help = "Examples:\n  quorate host maintenance on web-7 --note 'new disk'\n  \
                            quorate host maintenance off web-7")]
    Maintenance(MaintenanceArgs),
    /// Remove a host, and those of its instances that have no lease
    #[command(after_help = "Examples:\n  quorate host remove web-7")]
    Remove(OneHost),
    /// Count the requests to Consul's API from an address as those of a host
    #[command(after_help = ALIAS_EXAMPLES)]
    Alias(AliasArgs),
    /// Show or change the networks of proxies in front of Consul's API
    #[command(after_help = CONFIGURE_EXAMPLES)]
    Configure(ConfigureArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only hosts that are not passing, or have an instance that is not healthy
    #[arg(long)]
    pub unhealthy: bool,
}

#[derive(Debug, Args)]
pub struct OneHost {
    /// Name of the host
    #[arg(add = candidates::hosts())]
    pub name: String,
}

#[derive(Debug, Args)]
pub struct MaintenanceArgs {
    /// on: out of service; off: back in service
    pub switch: Switch,
    #[command(flatten)]
    pub host: OneHost,
    /// Reason, shown with the host and its instances
    #[arg(long, default_value = "")]
    pub note: String,
}

#[derive(Debug, Args)]
pub struct AliasArgs {
    /// IP address from which the requests come
    pub address: IpAddr,
    /// Name of the host
    #[arg(required_unless_present = "remove", value_parser = NonEmptyStringValueParser::new(), add = candidates::hosts())]
    pub name: Option<String>,
    /// Remove the alias
    #[arg(long, conflicts_with = "name")]
    pub remove: bool,
}

#[derive(Debug, Args)]
pub struct ConfigureArgs {
    /// Networks or addresses of all proxies and load balancers, separated by commas; '' for none
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    pub proxies: Option<Vec<String>>,
}

pub async fn run(command: HostCommand, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        HostCommand::List(args) => list(args, client, output).await,
        HostCommand::Show(host) => show(&host.name, client, output).await,
        HostCommand::Maintenance(args) => maintenance(args, client, output).await,
        HostCommand::Remove(host) => remove(&host.name, client, output).await,
        HostCommand::Alias(args) => alias(args, client, output).await,
        HostCommand::Configure(args) => configure(args, client, output).await,
    }
}

async fn list(args: ListArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut hosts = client.hosts().await?;
    hosts.retain(|host| !args.unhealthy || host.health != Health::Passing || host.healthy < host.instances);
    if output.is_json() {
        return output.json(&json!({"hosts": hosts.iter().map(json_of).collect::<Json>()}));
    }
    let row = |host: &Host| {
        let (health, instances, healthy) =
            (host.health.to_string(), host.instances.to_string(), host.healthy.to_string());
        cells(&[&host.name, &host.address, &agent_of(host), &health, &instances, &healthy, &host.health_note])
    };
    let rows: Vec<_> = hosts.iter().map(row).collect();
    output.table(&["HOST", "ADDRESS", "AGENT", "HEALTH", "INSTANCES", "HEALTHY", "NOTE"], &rows)
}

async fn show(name: &str, client: &Client, output: Output) -> Result<(), Failure> {
    let HostDescription { host, instances, .. } = client.host(name).await?.ok_or_else(|| unknown(name))?;
    if output.is_json() {
        let instances: Json = instances.iter().map(service::json_of).collect();
        return output.json(&json!({"host": json_of(&host), "instances": instances}));
    }
    let metadata: Vec<String> = host.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let facts = [
        ("host", &host.name),
        ("address", &host.address),
        ("aliases", &host.aliases.join(", ")),
        ("metadata", &metadata.join(", ")),
        ("agent", &agent_of(&host)),
        ("health", &host.health.to_string()),
        ("note", &host.health_note),
    ];
    for (title, text) in facts.iter().filter(|(_, text)| !text.is_empty()) {
        output.line(&format!("{title:8}  {}", printable(text.as_bytes())))?;
    }
    if !host.checks.is_empty() {
        let row = |check: &HostCheck| cells(&[&check.id, &check.name, &check.health.to_string(), &check.note]);
        output.line("")?;
        output.table(&["CHECK", "NAME", "HEALTH", "NOTE"], &host.checks.iter().map(row).collect::<Vec<_>>())?;
    }
    let row = |instance: &Instance| [cells(&[&instance.service]), service::row_of(instance)].concat();
    output.line("")?;
    output.table(&[&["SERVICE"][..], &service::COLUMNS].concat(), &instances.iter().map(row).collect::<Vec<_>>())
}

async fn maintenance(args: MaintenanceArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let (name, on) = (args.host.name, args.switch == Switch::On);
    if !client.set_host_maintenance(&name, on, args.note).await? {
        return Err(unknown(&name));
    }
    output.either(
        || if on { format!("{name} is in maintenance") } else { format!("the maintenance of {name} is over") },
        || json!({"host": name, "maintenance": on}),
    )
}

async fn remove(name: &str, client: &Client, output: Output) -> Result<(), Failure> {
    if !client.remove_host(name).await? {
        return Err(unknown(name));
    }
    output.either(
        || format!("{name} is removed; instances with a lease stay, and an agent that still runs registers again"),
        || json!({"host": name, "removed": true}),
    )
}

async fn alias(args: AliasArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let AliasArgs { address, name, .. } = args;
    client.set_host_alias(address, name.as_deref()).await?;
    let text = || match &name {
        Some(name) => format!("requests from {address} belong to {name}"),
        None => format!("{address} is no alias"),
    };
    output.either(text, || json!({"address": address.to_string(), "host": name}))
}

async fn configure(args: ConfigureArgs, client: &Client, output: Output) -> Result<(), Failure> {
    if let Some(networks) = args.proxies {
        let networks = networks.iter().map(|network| network.trim().to_owned()).filter(|network| !network.is_empty());
        client.set_host_proxies(networks.collect()).await?;
    }
    let proxies = client.host_proxies().await?;
    let shown = if proxies.is_empty() { "none".to_owned() } else { printable(proxies.join(",").as_bytes()) };
    output.either(|| format!("proxies = {shown}"), || json!({"proxies": proxies}))
}

fn unknown(name: &str) -> Failure {
    Failure::NotFound(format!("there is no host {name}; `quorate host list` shows the hosts that you may see"))
}

fn cells(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| printable(text.as_bytes())).collect()
}

fn agent_of(host: &Host) -> String {
    host.agent.map_or_else(|| "none".to_owned(), |agent| agent.to_string())
}

fn json_of(host: &Host) -> Json {
    let check =
        |it: &HostCheck| json!({"id": it.id, "name": it.name, "health": it.health.to_string(), "note": it.note});
    json!({
        "name": host.name, "address": host.address, "aliases": host.aliases, "metadata": host.metadata,
        "agent": host.agent.map(|agent| agent.to_string()), "health": host.health.to_string(),
        "health_note": host.health_note, "checks": host.checks.iter().map(check).collect::<Json>(),
        "instances": host.instances, "healthy": host.healthy,
    })
}
