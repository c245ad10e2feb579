//! The value and the attributes that a key shall get, from another key, from history or from a file.
//!
//! Invariants:
//! - Attributes travel as a text of the server. So a new attribute needs no change in any tool.
//! - A key keeps its attributes unless the source has known ones. So a plain file never removes an ACL.

use bytes::Bytes;
use quorate::{Attributes, InspectedKey, LeaseId};

/// Stands in a file for attributes that the exporting user could not read.
const HIDDEN: &str = "hidden";

#[derive(Clone)]
pub struct Wanted {
    pub value: Bytes,
    pub attributes: WantedAttributes,
    /// The attributes for people.
    pub details: Vec<String>,
    /// `None`: the key keeps its lease, if it has one.
    pub lease: Option<LeaseId>,
    /// The source is an old version, from before its key got another ACL.
    pub is_protected_later: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub enum WantedAttributes {
    Known(Attributes),
    /// The file has only a value.
    Unstated,
    /// The revision is too old to have them.
    Unknown,
    /// They have the hash of a password, which only the role `root` may read.
    Hidden,
}

impl Wanted {
    pub fn value(value: Bytes) -> Self {
        Self {
            value,
            attributes: WantedAttributes::Unstated,
            details: Vec::new(),
            lease: None,
            is_protected_later: false,
        }
    }

    /// The value and the attributes of this key, without its owner.
    pub fn like(key: &InspectedKey) -> Self {
        let attributes = match &key.attributes {
            Some(attributes) => WantedAttributes::Known(attributes.clone()),
            None if key.attributes_hidden => WantedAttributes::Hidden,
            None => WantedAttributes::Unknown,
        };
        Self {
            value: key.kv.value.clone(),
            attributes,
            details: details(key),
            lease: None,
            is_protected_later: key.protected_later,
        }
    }

    /// The text of the attributes in a file. A counter alone needs none: the server raises it above the children.
    pub fn exported_attributes(&self) -> Option<&str> {
        match &self.attributes {
            WantedAttributes::Known(attributes) if !attributes.is_plain() => Some(attributes.as_str()),
            WantedAttributes::Hidden => Some(HIDDEN),
            _ => None,
        }
    }

    pub fn import_attributes(&mut self, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        self.details = match quorate_state::key::Attributes::from_text(text.trim()) {
            Ok(known) => known.describe().iter().map(|(name, text)| format!("{name}: {text}")).collect(),
            // A newer member may know them.
            Err(_) => vec!["attributes that this program cannot show".to_owned()],
        };
        self.attributes = match text.trim() {
            HIDDEN => WantedAttributes::Hidden,
            text => WantedAttributes::Known(text.to_owned().into()),
        };
    }

    pub fn differs_from(&self, key: &InspectedKey) -> bool {
        self.value != key.kv.value || self.changes_attributes_of(Some(key))
    }

    /// Counters are not compared. `None` is a key that does not exist yet.
    pub fn changes_attributes_of(&self, key: Option<&InspectedKey>) -> bool {
        let is_hidden = key.is_some_and(|key| key.attributes_hidden);
        match (&self.attributes, key.and_then(|key| key.attributes.as_ref())) {
            (WantedAttributes::Known(wanted), Some(present)) => !wanted.same_as(present),
            (WantedAttributes::Known(wanted), None) => is_hidden || !wanted.is_plain(),
            (WantedAttributes::Hidden, _) => !is_hidden,
            (WantedAttributes::Unstated | WantedAttributes::Unknown, _) => false,
        }
    }
}

/// The attributes of a key for people, such as `Consul flags: 42`.
pub fn details(key: &InspectedKey) -> Vec<String> {
    key.details.iter().map(|(name, text)| format!("{name}: {text}")).collect()
}

pub fn has_unknown_attributes(key: &InspectedKey) -> bool {
    key.attributes.is_none() && !key.attributes_hidden
}
