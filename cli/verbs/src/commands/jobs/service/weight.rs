//! `quorate service weight`: replaces the weight with which an instance has registered.
//!
//! Invariants:
//! - One transaction writes the settings of the service and the document. Each registration copies the weight from the settings.

use clap::Args;
use quorate::{Client, Compare, KeyValue, Op, Relation, Revision, Txn};
use quorate_services::settings::WEIGHTS;
use quorate_services::{Document, InstanceName, ServiceSettings};
use quorate_state::versions;
use serde_json::{Value as Json, json};

use super::OneInstance;
use crate::failure::Failure;
use crate::output::Output;

pub const EXAMPLES: &str = "\
The default weight is 100, also for an instance with Consul's default of 1. `quorate service configure` lists the weights that are set.

Examples:
  quorate service weight orders orders-3 5
  quorate service weight orders orders-3 --reset";

/// The results of checks may change the document meanwhile.
const ATTEMPTS_MAX: usize = 16;

#[derive(Debug, Args)]
pub struct WeightArgs {
    #[command(flatten)]
    instance: OneInstance,
    /// Share of the calls, relative to the other instances: 1 to 65535
    #[arg(required_unless_present = "reset", value_parser = weight)]
    weight: Option<u16>,
    /// Go back to the weight of the registration
    #[arg(long, conflicts_with = "weight")]
    reset: bool,
}

fn weight(text: &str) -> Result<u16, String> {
    let advice = "write a whole number from 1 to 65535; `quorate service maintenance on` stops all calls";
    text.parse().ok().filter(|weight| *weight > 0).ok_or_else(|| advice.to_owned())
}

pub async fn run(args: WeightArgs, client: &Client, output: Output) -> Result<(), Failure> {
    let OneInstance { service, id } = args.instance;
    let name = InstanceName::new(service, id).map_err(|error| Failure::Usage(error.to_string()))?;
    if client.status().await?.state_version < versions::STEERED_WEIGHTS {
        let cause =
            "an older member would drop the weight at the next registration; run `quorate upgrade finish` first";
        return Err(Failure::Failed(cause.to_owned()));
    }
    for _ in 0..ATTEMPTS_MAX {
        let (txn, weight) = plan(&name, args.weight, client).await?;
        if client.txn(txn).await?.succeeded {
            return output.either(
                || match weight {
                    Some(weight) => format!("{name} has the weight {weight}"),
                    None => format!("{name} is not registered; its next registration sets its weight"),
                },
                || json!({"service": name.service.as_str(), "id": name.id, "weight": weight}),
            );
        }
    }
    Err(Failure::Failed(format!("other clients keep changing {name}; try again")))
}

/// Also gives the resulting weight, if the instance is registered.
async fn plan(name: &InstanceName, weight: Option<u16>, client: &Client) -> Result<(Txn, Option<u32>), Failure> {
    let keys = [name.service.key(), name.key()].map(quorate::Key::into_bytes);
    let (settings, stored) = (client.get(keys[0].clone()).await?.kv, client.get(keys[1].clone()).await?.kv);
    let unreadable =
        |key: &str, reason: &str| Failure::Failed(format!("{key} cannot be read ({reason}); correct or delete it"));
    let text = settings.as_ref().map_or(&[][..], |kv| &kv.value);
    // Such a key may belong to another program.
    if let Some(fault) = ServiceSettings::read(text).1.first() {
        return Err(unreadable(&name.service.directory(), fault));
    }
    let document = stored.as_ref().map(|stored| Document::read(&stored.value)).transpose();
    let document = document.map_err(|reason| unreadable(&name.to_string(), &reason))?;
    let id = document.as_ref().map_or_else(|| name.id.clone(), |document| document.steered_id(&name.id));
    let mut weights = ServiceSettings::weights(text);
    if weights.remove(&id).is_none() && document.is_none() {
        return Err(Failure::NotFound(format!(
            "{name} is not registered, or has expired; use an id from `quorate service list {}`, also for an instance of \
             Consul or Eureka",
            name.service
        )));
    }
    weights.extend(weight.map(|weight| (id, weight)));
    let mut fields = ServiceSettings::fields(text, &mut Vec::new()).unwrap_or_default();
    fields.insert(WEIGHTS.to_owned(), json!(weights));

    let unchanged = |key, kv: Option<&KeyValue>| {
        Compare::mod_revision(key, Relation::Equal, kv.map_or(Revision::ZERO, |kv| kv.mod_revision))
    };
    let txn = Txn::when([unchanged(keys[0].clone(), settings.as_ref()), unchanged(keys[1].clone(), stored.as_ref())]);
    let [settings_key, key] = keys;
    let txn = txn.then(Op::put(settings_key, Json::Object(fields).to_string()));
    let Some(mut document) = document else { return Ok((txn, None)) };
    document.steer(&name.id, &weights);
    let put = client.put(key, document.write().map_err(Failure::Failed)?).keep_lease();
    Ok((txn.then(put), Some(document.shares()[0])))
}
