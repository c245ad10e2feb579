//! The parent names of services: `b.c` is a parent of the service `a.b.c`. DNS must answer that they exist (RFC 8020).
//!
//! Invariants:
//! - The names are collected again only after a service was added or removed, or accounts have changed.
//! - A service that the role `dns` may not read adds no names.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_member::{Freshness, Needs, SenderRights, StoreView, Weight};
use quorate_proto::Revision;
use quorate_services::names::ROOT;
use quorate_services::{DNS_ROLE, DiscoveryError, ServiceName};
use quorate_state::accounts::AuthStatus;
use quorate_state::view::{ListQuery, ReadError};

use super::Services;
use super::resolve::may_see;

/// Services read at a time.
const PAGE: usize = 1_000;

/// The revision at which a service was last added or removed, and the state of access control.
type Since = (Revision, AuthStatus);

/// The parent names since then.
#[derive(Debug, Default)]
pub struct Parents(Mutex<(Since, Arc<HashSet<String>>)>);

impl Services {
    /// Whether this is a parent name of a service.
    pub async fn is_above_services(&self, name: &str) -> Result<bool, DiscoveryError> {
        let (known_at, known) = self.shared().parents.0.lock().clone();
        let reading = self.call.reading(Freshness::LOCAL, Needs::Nothing).await?;
        if reading.read(Weight::Light, changed).await? == known_at {
            return Ok(known.contains(name));
        }
        let (at, names) = reading.read(Weight::Heavy, |view| Ok((changed(view)?, collect(view)?))).await?;
        let is_above = names.contains(name);
        *self.shared().parents.0.lock() = (at, Arc::new(names));
        Ok(is_above)
    }
}

fn changed(view: &StoreView<'_>) -> Result<Since, ReadError> {
    let directory = view.stat(ROOT.as_bytes())?.directory;
    Ok((directory.map_or(Revision::ZERO, |directory| directory.children_revision), view.auth()))
}

fn collect(view: &StoreView<'_>) -> Result<HashSet<String>, ReadError> {
    let (mut names, mut after) = (HashSet::new(), None);
    loop {
        let dir = Bytes::from_static(ROOT.as_bytes());
        let page = view.list(&ListQuery { dir, after, limit: PAGE, with_values: false, revision: None })?;
        for child in page.children.iter().filter_map(|child| std::str::from_utf8(&child.name).ok()) {
            let Ok(service) = ServiceName::new(child) else { continue };
            if may_see(view, &SenderRights::of_role(DNS_ROLE), &service)? {
                names.extend(child.match_indices('.').map(|(dot, _)| child[dot + 1..].to_owned()));
            }
        }
        after = page.children.last().map(|last| last.name.clone()).filter(|_| page.more);
        if after.is_none() {
            return Ok(names);
        }
    }
}
