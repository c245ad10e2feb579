//! The audit line of a member that joins or moves through the peer port, where it is no client.

use super::Calls;
use crate::security::audit::{Event, Origin};
use crate::security::certificates::Facts;
use crate::security::socket::Remote;

impl Calls {
    /// Notes the result of a claim. `refusal` is the reason if the claim was refused.
    pub(crate) fn claimed(&self, remote: &Remote, detail: String, refusal: Option<&str>) {
        let Some(audit) = &self.audit else { return };
        let subject = remote.certificate.as_ref().and_then(|certificate| Facts::of(certificate)).map(|it| it.subject);
        let (address, certificate) = (remote.address, subject.as_deref());
        let origin = Origin { who: None, address, certificate, call: "/quorate.peer.v1.Peer/Claim" };
        audit.write(origin, &Event::claim(detail, refusal));
    }
}
