//! `quorate service`: registers instances, finds and watches them, takes them out of service, and changes settings.
//!
//! Invariants:
//! - `register` deregisters its instance before it ends, unless it is killed.

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use futures::StreamExt as _;
use quorate::{Client, Health, Instance, ServiceChange, ServiceSummary};
use quorate_base::runbook::Symptom;
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::output::{Output, Style, note, printable};
use crate::shared::follow::FilterArgs;

mod configure;
mod protected;
mod register;
mod weight;

pub use configure::ConfigureArgs;
pub use protected::protected_among;
pub use register::{RegisterArgs, run as register};

pub const EXAMPLES: &str = "\
Examples:
  quorate service register orders orders-1 --address 10.0.0.7 --port 8080 -- ./orders
  quorate service list
  quorate service resolve orders --zone eu-1
  quorate service watch orders
  quorate service maintenance on orders orders-1 --note 'new disk'
  quorate service configure orders --protect-share 0.7";

/// The titles for [`row_of`].
pub const COLUMNS: [&str; 7] = ["ID", "ADDRESS", "HEALTH", "WEIGHT", "ZONE", "TAGS", "NOTE"];

#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// Register an instance until Ctrl-C, or while a command runs
    #[command(after_help = register::EXAMPLES)]
    Register(Box<RegisterArgs>),
    /// List all services, or all instances of one
    #[command(after_help = "Examples:\n  quorate service list\n  quorate service list orders --output json")]
    List(ListArgs),
    /// Show the instances of a service that should get calls (exit code 3 if there are none)
    #[command(after_help = "Examples:\n  quorate service resolve orders\n  \
                            quorate service resolve orders --tag v2 --zone eu-1\n  \
                            quorate service resolve orders --all")]
    Resolve(ResolveArgs),
    /// Print the instances of a service, then each change
    #[command(after_help = "Examples:\n  quorate service watch orders\n  quorate service watch orders --all --count 1")]
    Watch(WatchArgs),
    /// Remove an instance that any client has registered
    #[command(after_help = "Examples:\n  quorate service deregister orders orders-1")]
    Deregister(OneInstance),
    /// Take an instance out of service, or back; this lasts even if its program restarts
    #[command(after_help = "Examples:\n  quorate service maintenance on orders orders-1 --note 'new disk'\n  \
                            quorate service maintenance off orders orders-1")]
    Maintenance(MaintenanceArgs),
    /// Change an instance's share of the calls; this lasts even if its program restarts
    #[command(after_help = weight::EXAMPLES)]
    Weight(weight::WeightArgs),
    /// Report the health of an instance, as its TTL check requires
    #[command(after_help = "Examples:\n  quorate service report orders orders-1 warning --note 'queue is long'\n  \
                            quorate service report orders orders-1 passing --check queue")]
    Report(ReportArgs),
    /// Show or change the settings of a service
    #[command(after_help = configure::EXAMPLES)]
    Configure(ConfigureArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// List all instances of this service
    #[arg(add = candidates::services())]
    pub service: Option<String>,
}

#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// Name of the service
    #[arg(add = candidates::services())]
    pub service: String,
    #[command(flatten)]
    pub filter: FilterArgs,
}

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Name of the service
    #[arg(add = candidates::services())]
    pub service: String,
    #[command(flatten)]
    pub filter: FilterArgs,
    /// End after this many changes; the current instances count as the first change
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

#[derive(Debug, Args)]
pub struct OneInstance {
    /// Name of the service
    #[arg(add = candidates::services())]
    pub service: String,
    /// Id of the instance
    pub id: String,
}

#[derive(Debug, Args)]
pub struct MaintenanceArgs {
    /// on: out of service; off: back in service
    pub switch: Switch,
    #[command(flatten)]
    pub instance: OneInstance,
    /// Reason, shown with the instance
    #[arg(long, default_value = "")]
    pub note: String,
}

#[derive(Debug, Args)]
pub struct ReportArgs {
    #[command(flatten)]
    pub instance: OneInstance,
    /// Health of the instance; a critical instance gets no calls
    #[arg(value_parser = reported_health())]
    pub health: Health,
    /// Id of one TTL check; only this check gets the result and is renewed
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub check: Option<String>,
    /// Reason, shown with the instance
    #[arg(long, default_value = "")]
    pub note: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// Parses the health that an instance can report.
fn reported_health() -> impl TypedValueParser<Value = Health> {
    PossibleValuesParser::new(["passing", "warning", "critical"]).map(|name| match name.as_str() {
        "passing" => Health::Passing,
        "warning" => Health::Warning,
        _ => Health::Critical,
    })
}

pub async fn run(command: ServiceCommand, client: &Client, output: Output) -> Result<(), Failure> {
    match command {
        // `commands::run` starts this one in two processes.
        ServiceCommand::Register(args) => register(*args, client, Vec::new(), output).await,
        ServiceCommand::List(args) => list(args, client, output).await,
        ServiceCommand::Resolve(args) => show(&args.service, &args.filter, client, output).await,
        ServiceCommand::Watch(args) => watch(args, client, output).await,
        ServiceCommand::Deregister(args) => deregister(args, client, output).await,
        ServiceCommand::Maintenance(args) => maintenance(args, client, output).await,
        ServiceCommand::Weight(args) => weight::run(args, client, output).await,
        ServiceCommand::Report(args) => report(args, client, output).await,
        ServiceCommand::Configure(args) => configure::run(args, client, output).await,
    }
}

async fn list(args: ListArgs, client: &Client, output: Output) -> Result<(), Failure> {
    if let Some(service) = args.service {
        let all = FilterArgs { tag: Vec::new(), zone: None, all: true };
        return show(&service, &all, client, output).await;
    }
    let services = client.services().await?;
    for each in services.iter().filter(|each| each.unreadable > 0) {
        let (name, count) = (&each.name, each.unreadable);
        note(&format!("{count} of the instances of {name} cannot be read; quorate service list {name} shows why"));
    }
    // The list is still of use without this, for example to a caller at the limit of its request rate.
    let protected = protected_among(&services, client).await;
    let protected = protected.inspect_err(|error| note(&format!("protections are not shown: {error}"))).ok();
    for service in protected.iter().flatten() {
        note_protection(service);
    }
    if output.is_json() {
        let json_of = |each: &ServiceSummary| {
            json!({
                "service": each.name, "instances": each.instances, "healthy": each.healthy,
                "unreadable": each.unreadable, "protected": protected.as_ref().map(|all| all.contains(&each.name)),
            })
        };
        let services: Vec<Json> = services.iter().map(json_of).collect();
        return output.json(&json!({"services": services}));
    }
    let rows: Vec<Vec<String>> = services
        .into_iter()
        .map(|each| vec![each.name, each.instances.to_string(), each.healthy.to_string()])
        .collect();
    output.table(&["SERVICE", "INSTANCES", "HEALTHY"], &rows)
}

async fn show(service: &str, filter: &FilterArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut resolved = filtered(service, filter, client).resolve().await?;
    resolved.instances.retain(|instance| filter.all || !instance.spare);
    if resolved.instances.is_empty() {
        return Err(Failure::NotFound(format!(
            "no instance of {service} matches; `quorate service resolve {service} --all` also shows unhealthy ones"
        )));
    }
    if resolved.protected {
        note_protection(service);
    }
    if output.is_json() {
        let instances: Vec<Json> = resolved.instances.iter().map(json_of).collect();
        return output.json(&json!({"instances": instances, "protected": resolved.protected}));
    }
    let mut rows: Vec<Vec<String>> = resolved.instances.iter().map(row_of).collect();
    let mut columns = COLUMNS.to_vec();
    if resolved.instances.iter().any(|instance| instance.host.is_some()) {
        // Only the note, which is free text, follows. So scripts find the other columns at their places.
        let place = COLUMNS.len() - 1;
        columns.insert(place, "HOST");
        for (row, instance) in rows.iter_mut().zip(&resolved.instances) {
            row.insert(place, printable(instance.host.as_deref().unwrap_or_default().as_bytes()));
        }
    }
    output.table(&columns, &rows)
}

fn note_protection(service: &str) {
    note(&format!(
        "too many instances of {service} expired at once, or fell silent; those that may work are kept for a while. See {}",
        Symptom::ProtectedService.link()
    ));
}

fn filtered(service: &str, filter: &FilterArgs, client: &Client) -> quorate::Service {
    let mut wanted = client.service(service);
    for tag in &filter.tag {
        wanted = wanted.tag(tag);
    }
    if let Some(zone) = &filter.zone {
        wanted = wanted.only_zone(zone);
    }
    if filter.all { wanted.worst(Health::Maintenance) } else { wanted }
}

async fn watch(args: WatchArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let mut left = args.count;
    // The watch would wait for a member without end. This request fails if no member answers.
    filtered(&args.service, &args.filter, client).resolve().await?;
    let mut changes = filtered(&args.service, &args.filter, client).watch();
    let mut unreadable = client.service(&args.service).worst(Health::Maintenance).watch();
    loop {
        let change = tokio::select! {
            biased;
            change = changes.next() => change,
            // With --all, `changes` has the unreadable instances too.
            Some(Ok(change)) = unreadable.next(), if !args.filter.all => {
                note_unreadable(&change);
                continue;
            }
        };
        let Some(change) = change else { break };
        print(&change?, output)?;
        left = left.map(|left| left - 1);
        if left == Some(0) {
            return Ok(());
        }
    }
    Err(Failure::Failed("the watch ended by itself".to_owned()))
}

/// Prints a message about each instance that callers do not see because its document cannot be read.
fn note_unreadable(change: &ServiceChange) {
    for instance in &change.changed {
        if let Some(reason) = &instance.malformed {
            let id = printable(instance.id.as_bytes());
            note(&format!("{id} cannot be read: {}", printable(reason.as_bytes())));
        }
    }
}

fn print(change: &ServiceChange, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json_line(&json!({
            "revision": change.revision.get(), "snapshot": change.snapshot, "protected": change.protected,
            "changed": change.changed.iter().map(json_of).collect::<Vec<_>>(), "removed": change.removed,
        }));
    }
    let revision = output.paint.paint(Style::Dim, &format!("{:>6}", change.revision.get()));
    for instance in &change.changed {
        let mark = output.paint.paint(Style::Green, if change.snapshot { "there  " } else { "changed" });
        output.line(&format!("{revision}  {mark}  {}", row_of(instance).join("  ").trim_end()))?;
    }
    for id in &change.removed {
        let mark = output.paint.paint(Style::Red, "removed");
        output.line(&format!("{revision}  {mark}  {}", printable(id.as_bytes())))?;
    }
    if change.snapshot && change.changed.is_empty() {
        return output.line(&format!("{revision}  no instance yet"));
    }
    Ok(())
}

async fn deregister(args: OneInstance, client: &Client, output: Output) -> Result<(), Failure> {
    let OneInstance { service, id } = args;
    if !client.deregister(&service, &id).await? {
        let hint = format!("quorate service maintenance off {service} {id}");
        return Err(Failure::NotFound(format!("{service}/{id} is not registered; to end its maintenance: {hint}")));
    }
    let hint = "if its process still runs, it registers again within seconds. Maintenance lasts until \
                quorate service maintenance off";
    output.either(
        || format!("{service}/{id} is removed; {hint}"),
        || json!({"service": service, "id": id, "removed": true}),
    )
}

async fn maintenance(args: MaintenanceArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let OneInstance { service, id } = args.instance;
    let health = client.set_maintenance(&service, &id, args.switch == Switch::On, args.note).await?;
    if health == Health::Unspecified && !output.is_json() {
        return output.line(&format!("the maintenance of {service}/{id} is over; it is not registered"));
    }
    if health == Health::Maintenance && args.switch == Switch::Off {
        note("the host of the instance is still in maintenance; `quorate host maintenance off` ends that");
    }
    print_health(&service, &id, health, output)
}

async fn report(args: ReportArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let OneInstance { service, id } = args.instance;
    let health = client.report_check(&service, &id, args.check.unwrap_or_default(), args.health, args.note).await?;
    print_health(&service, &id, health, output)
}

fn print_health(service: &str, id: &str, health: Health, output: Output) -> Result<(), Failure> {
    output.either(
        || format!("{service}/{id} is {health}"),
        || json!({"service": service, "id": id, "health": health.to_string()}),
    )
}

pub fn row_of(instance: &Instance) -> Vec<String> {
    let health = match instance {
        Instance { malformed: Some(_), .. } => "unreadable".to_owned(),
        Instance { absent: true, .. } => format!("{} (not registered)", instance.health),
        Instance { spare: true, .. } => format!("{} (expired, spare)", instance.health),
        Instance { expired: true, .. } => format!("{} (expired)", instance.health),
        _ => instance.health.to_string(),
    };
    let note = instance.malformed.as_ref().unwrap_or(&instance.health_note);
    let has_address = instance.malformed.is_none() && !instance.absent;
    let address = if has_address { instance.authority() } else { String::new() };
    [&instance.id, &address, &health, &instance.weight.to_string(), &instance.zone, &instance.tags.join(","), note]
        .map(|text| printable(text.as_bytes()))
        .to_vec()
}

pub fn json_of(instance: &Instance) -> Json {
    json!({
        "service": instance.service, "id": instance.id, "address": instance.address, "port": instance.port,
        "tags": instance.tags, "metadata": instance.metadata, "weight": instance.weight, "zone": instance.zone,
        "health": instance.health.to_string(), "health_note": instance.health_note,
        "create_revision": instance.create_revision.get(), "mod_revision": instance.mod_revision.get(),
        "lease": instance.lease.map(|lease| lease.to_string()), "malformed": instance.malformed,
        "expired": instance.expired, "absent": instance.absent, "consul_id": instance.consul_id,
        "host": instance.host, "spare": instance.spare,
    })
}
