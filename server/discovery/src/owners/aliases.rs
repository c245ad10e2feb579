//! The aliases of Eureka's API: further names under which clients find an instance.
//!
//! The store does not know who wrote a document. So an alias counts only if each account that may write the instance
//! may also write it in the service of that name. A registration with another alias is refused, and lists leave it out.
//!
//! Invariants:
//! - A role without a user counts as an account. So the end of a token does not bring its aliases into force.
//! - An alias that is no service name is free, unless an account has it without having all services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::RequestError;
use quorate_member::{StoreView, Weight};
use quorate_proto::Key;
use quorate_services::names::{ROOT, span_of_prefix};
use quorate_services::{DiscoveryError, Document, HOSTS_DIRECTORY, InstanceName, ListedInstance, ServiceName};
use quorate_state::accounts::{self, Access, AuthStatus, Right};
use quorate_state::command::Span;
use quorate_state::outcome::{AccessError, Rejection};
use quorate_state::view::ReadError;

use crate::Services;

/// Each has a list of aliases, with commas.
const FIELDS: [&str; 2] = ["vipAddress", "secureVipAddress"];

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AliasRights {
    status: AuthStatus,
    /// The ranges that each account may write, if it has some services and not all. Empty without access control.
    writers: BTreeSet<Vec<(Bytes, Bytes)>>,
}

impl AliasRights {
    fn load(view: &StoreView<'_>) -> Result<Self, ReadError> {
        let mut rights = Self { status: view.auth(), writers: BTreeSet::new() };
        if !rights.status.enabled {
            return Ok(rights);
        }
        let (users, roles) = (view.users()?, BTreeMap::from_iter(view.roles()?));
        let of_users: BTreeSet<_> = users.iter().flat_map(|(_, user)| &user.roles).collect();
        let of_tokens: BTreeSet<_> = view.api_tokens()?.into_iter().map(|(_, token)| token.role).collect();
        let alone = roles.keys().filter(|role| of_tokens.contains(*role) || !of_users.contains(role));
        let all = span_of_prefix(&format!("{ROOT}/"));
        for names in alone.map(|role| vec![role]).chain(users.iter().map(|(_, user)| user.roles.iter().collect())) {
            let granted = names.iter().filter_map(|name| roles.get(*name)).flat_map(|role| &role.rights);
            let ranges: Vec<_> = granted.filter_map(|right| writable(right, &all)).collect();
            if !ranges.is_empty() && !ranges.contains(&all) && names.iter().all(|name| *name != accounts::ROOT) {
                rights.writers.insert(ranges);
            }
        }
        Ok(rights)
    }

    /// The instance without the aliases that it may not have.
    pub fn shown(&self, instance: &Arc<ListedInstance>) -> Arc<ListedInstance> {
        let name = &instance.name;
        if self.writers.is_empty() || aliases(&instance.document).all(|alias| self.allows(name, alias)) {
            return Arc::clone(instance);
        }
        let mut document = instance.document.clone();
        for (field, text) in document.eureka.iter_mut().flat_map(|origin| &mut origin.texts) {
            if FIELDS.contains(&&**field) {
                let kept: Vec<_> = text.split(',').filter(|alias| self.allows(name, alias)).collect();
                *text = if kept.is_empty() { name.service.as_str().into() } else { kept.join(",").into() };
            }
        }
        Arc::new(ListedInstance::new(name.clone(), document, instance.meta))
    }

    fn allows(&self, name: &InstanceName, alias: &str) -> bool {
        if alias.eq_ignore_ascii_case(name.service.as_str()) {
            return true;
        }
        let alias = folded(alias);
        let [own, other] = [name.service.as_str(), &alias].map(|service| format!("{ROOT}/{service}/{}", name.id));
        let has = |ranges: &[(Bytes, Bytes)], key: &str| {
            ranges.iter().any(|(start, end)| (&start[..]..&end[..]).contains(&key.as_bytes()))
        };
        self.writers.iter().all(|ranges| !has(ranges, &own) || has(ranges, &other))
            || ServiceName::new(alias).is_err() && !self.writers.iter().any(|ranges| has(ranges, &other))
    }
}

impl Services {
    /// As far as this member has applied the log.
    pub(crate) async fn alias_rights(&self) -> Result<Arc<AliasRights>, DiscoveryError> {
        let cache = &self.shared().catalog.alias_rights;
        let status = self.call.read_unchecked(Weight::Light, |view| Ok(view.auth())).await?;
        let mut known = Arc::clone(&cache.read());
        if known.status != status {
            known = Arc::new(self.call.read_unchecked(Weight::Heavy, AliasRights::load).await?);
            *cache.write() = Arc::clone(&known);
        }
        Ok(known)
    }

    /// Refuses an alias that lists would leave out. Call it behind a read barrier.
    pub(crate) async fn check_aliases(&self, name: &InstanceName, document: &Document) -> Result<(), DiscoveryError> {
        let rights = self.alias_rights().await?;
        let Some(alias) = aliases(document).find(|alias| !rights.allows(name, alias)) else { return Ok(()) };
        let reason = format!(
            "{name} may not have the alias {alias:?}; remove it, or let each role that may write {}/ also write {ROOT}/{}/",
            name.service.directory(),
            folded(alias)
        );
        Err(RequestError::from(Rejection::Access(AccessError::Denied(reason))).into())
    }
}

fn aliases(document: &Document) -> impl Iterator<Item = &str> {
    let texts = FIELDS.into_iter().filter_map(|field| document.eureka.as_ref()?.texts.get(field));
    texts.flat_map(|text| text.split(','))
}

/// The name that a client may take an alias for. Java compares in upper case, where some letters become ASCII.
fn folded(alias: &str) -> String {
    alias.replace(char::is_control, "").trim().to_uppercase().to_lowercase()
}

/// The part of `all` that a right may write. A fleet has a right for each host, and these cover no instance.
fn writable(right: &Right, all: &(Bytes, Bytes)) -> Option<(Bytes, Bytes)> {
    let Right::Keys { span, access: Access::Write | Access::ReadWrite } = right else { return None };
    let (start, end) = match span {
        Span::Key(key) => (key.to_bytes(), Key::after(key.as_bytes()).into()),
        Span::Range { start, end } => (start.clone(), end.as_ref().unwrap_or(&all.1).clone()),
        // A role stores a subtree as a key and a range.
        Span::Subtree(_) => return None,
    };
    let is_of_hosts = [&start, &end].iter().all(|key| key.starts_with(HOSTS_DIRECTORY.as_bytes()));
    Some((start.max(all.0.clone()), end.min(all.1.clone()))).filter(|(start, end)| start < end && !is_of_hosts)
}
