//! The reads that a template can ask for, and their results as values of the template.
//!
//! Invariants:
//! - A value that is not UTF-8 is an error. It is never changed to fit.

use bytes::Bytes;
use minijinja::{Error, Value, context};
use quorate::{Instance, KeyValue};

use super::functions::error_of_key;
use crate::failure::Failure;
use crate::input::prefix_below;
use crate::output::printable;
use crate::sealing::Opening;
use crate::shared::follow::FilterArgs;
use crate::shared::follow::Reading;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Read {
    /// Gives the value as bytes, or none.
    Key(String),
    /// Gives the plain text of a key and its sealed value. `exists` needs no identity, so `Key` does not open.
    Opened(String, Bytes),
    Names(String),
    Tree(String),
    Instances {
        service: String,
        tags: Vec<String>,
        zone: Option<String>,
        all: bool,
    },
    Services,
    Leader(String),
}

impl Read {
    /// The name that the template has given.
    pub fn name(&self) -> &str {
        match self {
            Self::Key(name) | Self::Opened(name, _) | Self::Names(name) | Self::Tree(name) | Self::Leader(name) => name,
            Self::Instances { service, .. } => service,
            Self::Services => "",
        }
    }

    /// The outer error is a failure of the cluster. The inner one is about the data, and gets the line of the template.
    pub async fn run(&self, reading: &mut Reading, opening: &mut Opening<'_>) -> Result<Result<Value, Error>, Failure> {
        Ok(match self {
            Self::Key(key) => {
                Ok(reading.key(key.as_bytes()).await?.map(|kv| Value::from_bytes(kv.value.into())).into())
            }
            Self::Opened(key, value) => opened(key.as_bytes(), value, opening),
            Self::Names(path) => Ok(reading.names(path).await?.into_iter().collect()),
            Self::Tree(path) => tree(path, &reading.tree(path).await?, opening),
            Self::Instances { service, tags, zone, all } => {
                let filter = FilterArgs { tag: tags.clone(), zone: zone.clone(), all: *all };
                let instances = reading.instances(service, &filter).await?;
                Ok(instances.iter().filter(|each| each.malformed.is_none() && !each.absent).map(instance).collect())
            }
            Self::Services => Ok(reading.services().await?.into_iter().collect()),
            Self::Leader(name) => match reading.leader(name.as_bytes()).await? {
                None => Ok(Value::from(())),
                Some(leader) => text(&leader.key, &leader.value).map(|value| context! { value, term => leader.term.0 }),
            },
        })
    }
}

/// Converts the name or the value of `key`.
pub fn text(key: &[u8], bytes: &[u8]) -> Result<Value, Error> {
    std::str::from_utf8(bytes)
        .map(Value::from)
        .map_err(|_| error_of_key(format!("{} is not UTF-8 text", printable(key))))
}

fn opened(key: &[u8], value: &Bytes, opening: &mut Opening<'_>) -> Result<Value, Error> {
    text(key, &opening.value(key, value).map_err(|failure| error_of_key(failure.to_string()))?)
}

fn tree(path: &str, kvs: &[KeyValue], opening: &mut Opening<'_>) -> Result<Value, Error> {
    let prefix = prefix_below(path);
    let pair = |kv: &KeyValue| {
        let name = kv.key.strip_prefix(&prefix[..]).unwrap_or(&kv.key);
        Ok((text(&kv.key, name)?, opened(&kv.key, &kv.value, opening)?))
    };
    kvs.iter().map(pair).collect::<Result<Vec<_>, Error>>().map(Value::from_pairs)
}

fn instance(instance: &Instance) -> Value {
    context! {
        id => &instance.id,
        address => &instance.address,
        port => instance.port,
        endpoint => instance.authority(),
        weight => instance.weight,
        zone => &instance.zone,
        host => instance.host.as_deref().unwrap_or_default(),
        tags => instance.tags.iter().collect::<Value>(),
        metadata => Value::from_pairs(&instance.metadata),
        health => instance.health.to_string(),
        expired => instance.expired,
    }
}
