//! The members of the cluster as the instances of the service `consul`.
//!
//! Invariants:
//! - They follow from the membership and its fitness, and are not stored. So a change of them raises no index.
//! - The service has no observers, because clients must not find a standby before a failover.

use quorate_member::Member;
use quorate_services::listed::MEMBERS_SERVICE;
use quorate_services::{ConsulOrigin, Document, Health, HostName, ListedInstance, OnHost};

/// Each member is on a node of its own name, and has the address of its client port.
pub fn member_instances(member: &Member, with_observers: bool) -> Vec<ListedInstance> {
    let records = member.members().into_iter().filter(|record| with_observers || !record.observer);
    let instances = records.filter_map(|record| {
        let (address, port) = record.client_address.rsplit_once(':')?;
        let mut document = Document::new(address.trim_matches(['[', ']']).to_owned(), port.parse().ok()?);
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
