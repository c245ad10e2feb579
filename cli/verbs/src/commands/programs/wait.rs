//! `quorate wait`: waits for a key, a value, healthy instances or a leader.
//!
//! Invariants:
//! - Success means that a linearizable read has seen the condition.
//! - An outage does not end the wait, because the cluster may start later than its users.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate::{Client, Key};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::global::Global;
use crate::input::{self, Value};
use crate::output::{Output, note, printable};
use crate::render::{self, short_value};
use crate::shared::follow::FilterArgs;
use crate::shared::follow::{Reading, Trouble};

pub const EXAMPLES: &str = "\
Ends at once if the condition holds. The wait goes on while the cluster is away. The flag --timeout
limits the whole wait; without it there is no limit. A state that lasts only a moment can be missed.

Exit code: 0 if the condition holds. After --timeout: 4 if it did not hold, 5 if the cluster was away.

Examples:
  quorate wait key /config/db/url --timeout 1m
  quorate wait key /migrations/state --value done
  quorate wait key /deploy/freeze --absent
  quorate wait service orders --healthy 3 --tag v2
  quorate wait leader billing                       the leader of an election
  quorate wait leader                               the leader of the cluster: it serves requests";

/// If the wait takes longer, the user learns what is missing.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
/// A request ends after at most this time, so that the user learns of an outage.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct WaitArgs {
    #[command(subcommand)]
    pub condition: Condition,
}

#[derive(Debug, Subcommand)]
pub enum Condition {
    /// Wait until a key exists, has a value, or is gone
    #[command(after_help = EXAMPLES)]
    Key {
        /// Key to wait for
        #[arg(value_parser = input::key_parser(), add = candidates::keys())]
        key: Key,
        /// Wait for exactly this value: text, @FILE, or - for stdin
        #[arg(long, value_parser = Value::parser(), allow_negative_numbers = true)]
        value: Option<Value>,
        /// Wait until the key does not exist
        #[arg(long, conflicts_with = "value")]
        absent: bool,
    },
    /// Wait until a service has enough instances that get calls
    #[command(after_help = EXAMPLES)]
    Service {
        /// Name of the service
        #[arg(add = candidates::services())]
        service: String,
        /// Wait for at least this number of instances that are passing or have a warning
        #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        healthy: u32,
        /// Only instances with this tag; may be given more than once
        #[arg(long, value_name = "TAG")]
        tag: Vec<String>,
        /// Only instances in this zone
        #[arg(long)]
        zone: Option<String>,
    },
    /// Wait until an election has a leader, or the cluster has one
    #[command(after_help = EXAMPLES)]
    Leader {
        /// Name of the election; without it, wait for the leader of the cluster
        #[arg(value_parser = input::key_parser())]
        election: Option<Key>,
    },
}

/// The result of one look at the cluster.
enum Look {
    Holds(String, Json),
    Missing(String),
}

pub async fn run(args: WaitArgs, global: &Global, output: Output) -> Result<(), Failure> {
    let (connection, limit) = (global.connection()?, global.has_timeout_flag.then_some(global.timeout));
    if limit == Some(Duration::ZERO) {
        return Err(Failure::Usage(
            "--timeout 0s leaves no time to ask; leave it out to wait without a limit".to_owned(),
        ));
    }
    let value = match &args.condition {
        Condition::Key { value: Some(value), .. } => Some(value.clone().read()?),
        _ => None,
    };
    let within = if limit.is_some() { REQUEST_WITHIN } else { connection.timeout };
    let client = connection.within(within).client()?;
    let mut last = Failure::Unavailable("no member with a quorum has answered".to_owned());
    let wait = async {
        let (mut trouble, mut explained) = (Trouble::new(output), String::new());
        loop {
            let mut reading = Reading::new(&client, within, true);
            match look(&args.condition, value.as_ref(), &mut reading, &client).await {
                Ok(Look::Holds(text, document)) => return output.either(|| text, || document),
                Ok(Look::Missing(text)) => {
                    trouble.succeeded();
                    last = Failure::Precondition(text.clone());
                    if tokio::time::timeout(EXPLAIN_AFTER, reading.outdated()).await.is_ok() {
                        continue;
                    }
                    if text != explained && !output.is_json() {
                        note(&format!("waiting: {text}"));
                        explained = text;
                    }
                }
                Err(failure @ Failure::Unavailable(_)) => {
                    trouble.failed(&failure, "the wait goes on");
                    last = failure;
                }
                Err(failure) => return Err(failure),
            }
            trouble.next_attempt(reading.outdated()).await;
        }
    };
    let limit = limit.unwrap_or(Duration::MAX);
    tokio::time::timeout(limit, wait).await.unwrap_or_else(|_| {
        let text = format!("gave up after {limit:?}: {last}");
        Err(if matches!(last, Failure::Precondition(_)) {
            Failure::Precondition(text)
        } else {
            Failure::Unavailable(text)
        })
    })
}

async fn look(
    condition: &Condition,
    value: Option<&Bytes>,
    reading: &mut Reading,
    client: &Client,
) -> Result<Look, Failure> {
    match condition {
        Condition::Key { key, absent, .. } => look_at_key(key, value, *absent, reading).await,
        Condition::Service { service, healthy, tag, zone } => {
            let filter = FilterArgs { tag: tag.clone(), zone: zone.clone(), all: false };
            let mut instances = reading.instances(service, &filter).await?;
            // The cluster keeps expired instances if too many expire at once. They are no proof of health.
            instances.retain(|instance| !instance.expired);
            let count = instances.len();
            let text = format!("{} has {count} of {healthy} healthy instances", printable(service.as_bytes()));
            let ids: Vec<&String> = instances.iter().map(|instance| &instance.id).collect();
            let document = json!({"service": service, "healthy": count, "ids": ids});
            Ok(if count >= *healthy as usize { Look::Holds(text, document) } else { Look::Missing(text) })
        }
        Condition::Leader { election: Some(name) } => Ok(match reading.leader(name.as_bytes()).await? {
            None => Look::Missing(format!("{name} has no leader")),
            Some(leader) => Look::Holds(
                format!("{} leads {name} in term {}", short_value(&leader.value), leader.term),
                render::with_bytes(
                    [("name", name.as_bytes()), ("value", &leader.value[..])],
                    json!({"term": leader.term.0}),
                ),
            ),
        }),
        Condition::Leader { election: None } => look_at_cluster(client).await,
    }
}

async fn look_at_key(key: &Key, value: Option<&Bytes>, absent: bool, reading: &mut Reading) -> Result<Look, Failure> {
    let kv = reading.key(key.as_bytes()).await?;
    let (holds, state) = match (&kv, value) {
        (None, _) => (absent, "does not exist"),
        (Some(_), None) => (!absent, "exists"),
        (Some(kv), Some(value)) if kv.value == value => (true, "has the value"),
        (Some(kv), Some(value)) if kv.value.trim_ascii() == value.trim_ascii() => {
            (false, "has a value that differs only in a line break or a space at one end")
        }
        (Some(_), Some(_)) => (false, "has another value"),
    };
    let text = format!("{key} {state}");
    let document = json!({"revision": reading.revision(), "kv": kv.map(|kv| render::key_value(&kv, true))});
    Ok(if holds { Look::Holds(text, document) } else { Look::Missing(text) })
}

/// Only a leader with a quorum confirms a linearizable read.
async fn look_at_cluster(client: &Client) -> Result<Look, Failure> {
    let header = client.members().await?.header;
    let text = format!("the cluster has a leader in term {}", header.raft_term);
    Ok(Look::Holds(text, json!({"raft_term": header.raft_term, "revision": header.revision.get()})))
}
