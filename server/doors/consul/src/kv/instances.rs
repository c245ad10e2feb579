//! Tells the keys of discovery from those of clients. Both lie below `/services/`, if the door has no root.
//!
//! Invariants:
//! - Lists and recursive deletes skip only keys that discovery uses. So a backup by `consul kv export` has each key of a client.
//! - A document that a client has put itself is a key of that client, even if discovery can read it as an instance.

use quorate_member::StoreView;
use quorate_services::ServiceSettings;
use quorate_services::hosts::is_of_hosts;
use quorate_services::names::{ServiceKey, parse_key};
use quorate_state::key::KeyOwner;
use quorate_state::outcome::KeyValue;
use quorate_state::view::ReadError;

pub(super) const INSTANCES: &[u8] = b"/services/";
/// The first key after all instances: `0` follows `/`.
pub(super) const AFTER_INSTANCES: &[u8] = b"/services0";

/// Whether a key is a registered instance, a host, or the settings of a service.
pub(super) fn is_of_discovery(view: &StoreView<'_>, kv: &KeyValue) -> Result<bool, ReadError> {
    if !kv.key.as_bytes().starts_with(INSTANCES) {
        return Ok(false);
    }
    Ok(match parse_key(&kv.key) {
        Some(ServiceKey::Instance(..)) => view.owner(kv, None)? == Some(KeyOwner::Registration),
        Some(ServiceKey::Settings(_)) => {
            let fields = ServiceSettings::fields(&kv.value, &mut Vec::new());
            fields.is_ok_and(|fields| !fields.is_empty()) && ServiceSettings::read(&kv.value).1.is_empty()
        }
        None => is_of_hosts(&kv.key),
    })
}
