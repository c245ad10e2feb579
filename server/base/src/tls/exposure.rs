//! Warns of ports at which other machines can change data without TLS, or without credentials.

use std::net::SocketAddr;

use super::folder::PortKind;
use super::plain::{exposure, is_reachable};
use super::{MemberTls, Tls};
use crate::runbook::Symptom;

pub(super) struct ReachablePort {
    address: SocketAddr,
    has_tls: bool,
    /// It serves clients that have no certificate.
    needs_users: bool,
    /// It is a peer port that needs no certificate.
    bypasses_users: bool,
}

impl MemberTls {
    /// Notes a port at which callers can change data, and warns if other machines need no TLS for that.
    pub fn check_port(&self, kind: PortKind, address: SocketAddr, tls: &Tls) {
        if !is_reachable(&address) {
            return;
        }
        if let Some(warning) = exposure(&[address]).filter(|_| !tls.is_on()) {
            tracing::warn!(see = Symptom::PlainPort.link(), "{warning}");
        }
        let settings = tls.0.as_ref().map(|port| &port.settings);
        let needs_certificate = settings.is_some_and(|port| port.must_authenticate && !port.optional);
        let needs_users = kind == PortKind::Clients && !needs_certificate;
        let bypasses_users = kind == PortKind::Peers && !tls.is_required();
        self.reachable.lock().push(ReachablePort { address, has_tls: tls.is_on(), needs_users, bypasses_users });
    }

    /// Whether other machines could bypass access control at the peer port, which the operator has not accepted.
    pub fn bypasses_access_control(&self) -> bool {
        !self.first_access.is_open && self.reachable.lock().iter().any(|port| port.bypasses_users)
    }

    /// The warning for a member without access control, if other machines can use it without a certificate.
    pub fn without_users(&self) -> Option<String> {
        let open: Vec<String> = self.addresses(|port| port.needs_users).iter().map(ToString::to_string).collect();
        let unused = if self.first_access.root_password_file.is_some() {
            ". root-password-file has no effect, because this cluster began without it, or has disabled access control"
        } else {
            ""
        };
        (!open.is_empty()).then(|| {
            format!(
                "access control is disabled, so all programs that can connect to {} may read and change everything; \
                 `quorate auth --help` shows how to enable it{unused}",
                open.join(" or ")
            )
        })
    }

    pub(super) fn without_tls(&self) -> Option<String> {
        exposure(&self.addresses(|port| !port.has_tls))
    }

    fn addresses(&self, is_wanted: impl Fn(&&ReachablePort) -> bool) -> Vec<SocketAddr> {
        let mut found: Vec<_> = self.reachable.lock().iter().filter(is_wanted).map(|port| port.address).collect();
        found.sort_unstable();
        found
    }
}
