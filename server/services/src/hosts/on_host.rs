//! The field `on_host` of an instance: the name of its host, and a copy of the host's record.
//!
//! Invariants:
//! - The health of an instance follows from its document alone. So reads need no join, and all members agree.
//! - Only an instance that served when its host failed is a loss for the protection of its service.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::name::HostName;
use super::record::{HostRecord, address_of};
use crate::document::{Document, Health};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OnHost {
    pub name: HostName,
    /// `None`: the host has no record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<HostRecord>,
    /// Another host has registered one of its ids too. So only callers of its own host reach it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared_id: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<HostLoss>,
}

/// How the failure of its host counts for an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostLoss {
    /// It keeps its health until the protection has seen the loss. So the answers are not empty even for a moment.
    Noticed,
    /// It is critical. More losses may still begin a protection.
    Counted,
    /// Its service is protected, so it has its last health.
    Kept,
}

impl HostLoss {
    /// `None`: the loss has outlasted a protection. It counts no longer, also at members whose protection began later.
    pub fn next(self, is_kept: bool, is_withheld: bool) -> Option<Self> {
        match self {
            _ if is_kept => Some(Self::Kept),
            Self::Kept if !is_withheld => None,
            Self::Noticed | Self::Counted | Self::Kept => Some(Self::Counted),
        }
    }
}

impl OnHost {
    pub fn new(name: HostName, record: Option<HostRecord>) -> Self {
        Self { name, record, shared_id: false, loss: None }
    }

    /// `None`: the value is something else, which a rewrite must keep.
    pub fn read(value: &Value) -> Option<Self> {
        let on_host = value.is_object().then(|| Self::deserialize(value).ok())??;
        on_host.record.iter().all(|record| record.check().is_ok()).then_some(on_host)
    }

    pub fn has_agent(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.agent.is_some())
    }

    /// Whether the agent has failed, and no protection keeps this instance.
    pub fn is_down(&self) -> bool {
        self.has_failed() && !matches!(self.loss, Some(HostLoss::Noticed | HostLoss::Kept))
    }

    /// The health that the host gives this instance, with its note.
    pub fn health(&self) -> (Health, &str) {
        self.record.as_ref().map_or((Health::Passing, ""), |record| record.health_if(self.is_down()))
    }

    pub fn address(&self) -> Option<&str> {
        address_of(&self.name, self.record.as_ref())
    }

    pub fn is_kept(&self) -> bool {
        self.loss == Some(HostLoss::Kept)
    }

    fn has_failed(&self) -> bool {
        self.record.as_ref().is_some_and(HostRecord::has_failed)
    }
}

impl Document {
    pub fn host(&self) -> Option<&HostName> {
        self.on_host.as_ref().map(|on_host| &on_host.name)
    }

    pub fn has_agent(&self) -> bool {
        self.on_host.as_ref().is_some_and(OnHost::has_agent)
    }

    /// Its own maintenance, or that of its host.
    pub fn is_in_maintenance(&self) -> bool {
        self.maintenance.is_some() || self.on_host.as_ref().is_some_and(|it| it.health().0 == Health::Maintenance)
    }

    pub fn has_shared_id(&self) -> bool {
        self.on_host.as_ref().is_some_and(|on_host| on_host.shared_id)
    }

    /// Copies the record of its host into a document that replaces `old`.
    pub fn copy_host(&mut self, record: Option<&HostRecord>, old: Option<&Self>) {
        let Some(on_host) = &mut self.on_host else { return };
        (on_host.record, on_host.loss) = (record.cloned(), None);
        if let Some((old, before)) = old.and_then(|old| Some((old, old.on_host.as_ref()?))) {
            on_host.shared_id = before.shared_id;
            if on_host.has_failed() && before.name == on_host.name {
                let is_new = !before.has_failed() && old.health() <= Health::Warning;
                on_host.loss = if is_new { Some(HostLoss::Noticed) } else { before.loss };
            }
        }
        self.settle();
    }
}
