//! The audit line of a member that joins or moves through the peer port, where it is no client.

use quorate_base::tls::certificates::Facts;
use quorate_base::tls::socket::Remote;
use quorate_consensus::cluster::admission::ClaimLog;

use super::Meters;
use crate::access::audit::{Event, Origin};

impl ClaimLog for Meters {
    fn claimed(&self, remote: &Remote, detail: String, refusal: Option<&str>) {
        let Some(audit) = &self.audit else { return };
        let subject = remote.certificate.as_ref().and_then(|certificate| Facts::of(certificate)).map(|it| it.subject);
        let (address, certificate) = (remote.address, subject.as_deref());
        let origin = Origin { who: None, address, certificate, call: "/quorate.peer.v1.Peer/Claim" };
        audit.write(origin, &Event::claim(detail, refusal));
    }
}
