//! The members of the cluster as the instances of the service `consul`.
//!
//! Invariants:
//! - They follow from the membership and its fitness, and are not stored. So a change of them raises no index.
//! - The service has no observers, because clients must not find a standby before a failover.

use quorate_consul_wire::without_brackets;
use quorate_member::{Call, Freshness, Member, Needs, Weight};
use quorate_services::{ConsulOrigin, Document, Health, HostName, ListedInstance, OnHost, ServiceName};

use crate::Answered;

pub(crate) const MEMBERS_SERVICE: &str = "consul";

/// Each member is on a node of its own name, and has the address of its client port.
pub(crate) fn member_instances(member: &Member, with_observers: bool) -> Vec<ListedInstance> {
    let records = member.members().into_iter().filter(|record| with_observers || !record.observer);
    let instances = records.filter_map(|record| {
        let (address, port) = record.client_address.rsplit_once(':')?;
        let mut document = Document::new(without_brackets(address).to_owned(), port.parse().ok()?);
        let (name, id) = (MEMBERS_SERVICE.to_owned(), MEMBERS_SERVICE.to_owned());
        document.consul = Some(ConsulOrigin { name, id, warning_weight: document.weight, ..ConsulOrigin::default() });
        if member.is_avoided(record.id) {
            document.reported.health = Health::Critical;
            "this member is unfit or does not answer; see quorate status".clone_into(&mut document.reported.note);
        }
        document.on_host = HostName::new(record.name).ok().map(|name| OnHost::new(name, None));
        ListedInstance::unstored(document)
    });
    instances.collect()
}

/// Clients ask for each service of a list. So a list must not name this one to a caller who would then get 403.
pub(super) async fn may_see_members(call: &Call) -> Answered<bool> {
    if !call.member().has_access_control() {
        return Ok(true);
    }
    let (sender, needs) = (call.sender(), Needs::Keys(ServiceName::new(MEMBERS_SERVICE.to_owned())?.instances()));
    Ok(call.read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| Ok(sender.has(view, &needs)?)).await?)
}
