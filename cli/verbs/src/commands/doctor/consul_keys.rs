//! Looks for ordinary keys among the instances. A listing of all keys through Consul's API leaves them out.

use futures::TryStreamExt as _;
use quorate::{Client, Key, KeyValue};

use crate::output::printable;

const INSTANCES: &str = "/services/";

/// `None` also if the caller may not read these keys.
pub async fn advice(client: &Client) -> Option<String> {
    client.door_settings().await.ok()?.remove("consul-kv-root").filter(|root| root == "/")?;
    let mut kvs = client.prefix(INSTANCES).serializable().stream();
    while let Some(kv) = kvs.try_next().await.ok()? {
        if kv.lease.is_none() && !is_of_discovery(&kv) {
            return Some(format!(
                "{} is no instance, and `consul kv export` leaves out all keys below {INSTANCES}. If clients of Consul \
                 keep keys there, move their keys to /consul, and set consul-kv-root to /consul",
                printable(&kv.key)
            ));
        }
    }
    None
}

/// Whether a key has the settings of a service, an instance or a host. An empty key has nothing that an export could lose.
fn is_of_discovery(kv: &KeyValue) -> bool {
    let depth = kv.key.get(INSTANCES.len()..).map_or(0, |below| below.split(|byte| *byte == b'/').count());
    let is_readable = |key: Key| quorate_services::fault(&key, &kv.value).is_none();
    kv.value.is_empty() || (depth <= 2 && Key::new(kv.key.clone()).is_ok_and(is_readable))
}
