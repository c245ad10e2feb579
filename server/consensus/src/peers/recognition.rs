//! Tells the certificates of members from those of other servers with the same CA.
//!
//! A certificate is a member's if the operator has declared it, or if a listed peer address presents it. The listed
//! addresses are those of the members, of `quorate member add`, and of `--cluster`. A member that lags behind does not know
//! the newest ones, so it asks the members that it knows, or takes a [proof](super::proofs) from the caller.
//!
//! Invariants:
//! - Only the very same certificate counts. Another server on a member's host may have the same names.
//! - A member answers such a question only from its own list, so no question causes another one.
//! - A connection is recognised once. Only a revocation closes it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quorate_base::config::Start;
use quorate_base::tls::certificates::user_name;
use quorate_base::tls::socket::Remote;
use quorate_proto::peer::Frame;
use quorate_proto::v1::StatusRequest;
use quorate_proto::v1::admin_client::AdminClient;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::peers::links::{ANSWER_MAX, DISTANT_ANSWER_MAX, Links, answered, endpoint};

pub struct Recognition {
    pub links: Arc<Links>,
    pub start: Start,
}

/// Whose list of addresses counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lists {
    Own,
    OfAllMembers,
}

impl Recognition {
    pub(crate) fn note_proof(&self, remote: &Remote, metadata: &MetadataMap) {
        if remote.is_member.get().is_none() && self.links.proofs.is_in(self.links.local.id.get(), metadata) {
            remote.is_member.get_or_init(|| ());
        }
    }

    /// Refuses a caller whose certificate is no member's. A port that has accepted a caller without one needs none.
    pub(crate) async fn check(&self, remote: &Remote, lists: Lists) -> Result<(), Status> {
        let Some(certificate) = remote.certificate.as_ref().filter(|_| remote.is_member.get().is_none()) else {
            return Ok(());
        };
        // Boxed, so that the futures of all other calls do not grow.
        Box::pin(self.find(certificate, lists)).await.inspect_err(|refusal| {
            let from = remote.address.map(|from| tracing::field::display(from.ip()));
            tracing::warn!(from, "a call at the peer port is refused: {}", refusal.message());
        })?;
        remote.is_member.get_or_init(|| ());
        Ok(())
    }

    pub(crate) async fn find(&self, certificate: &[u8], lists: Lists) -> Result<(), Status> {
        let tls = &self.links.tls.peers;
        if tls.is_declared(certificate) {
            return Ok(());
        }
        let addresses = self.listed().await;
        if addresses.iter().any(|address| tls.was_presented_at(address, certificate)) {
            return Ok(());
        }
        let mut answers: FuturesUnordered<_> = addresses.iter().map(|it| self.ask(it, certificate, lists)).collect();
        let mut code = Code::PermissionDenied;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(()) => return Ok(()),
                Err(refusal) if refusal.code() == Code::PermissionDenied => {}
                // The caller may be that member.
                Err(_) => code = Code::Unavailable,
            }
        }
        let name = user_name(certificate).unwrap_or_default();
        let text = format!(
            "no listed peer address presents the certificate {name:?}; announce a new member with \
             `quorate member add PEER_ADDRESS`. A member with a new address and a new certificate needs allowed-members \
             at the others"
        );
        Err(Status::new(code, text))
    }

    async fn ask(&self, address: &str, certificate: &[u8], lists: Lists) -> Result<(), Status> {
        let greeted = self.links.hello(address).await;
        if self.links.tls.peers.was_presented_at(address, certificate) {
            return Ok(());
        }
        greeted?;
        if lists == Lists::Own {
            return Err(Status::permission_denied(""));
        }
        let question = Frame { body: Bytes::copy_from_slice(certificate), vitals: None };
        match answered(DISTANT_ANSWER_MAX, self.links.connect(address)?.vouch(question)).await {
            // During an upgrade: release 0.6.0 takes each certificate of its CA for a member's.
            Err(refusal) if refusal.code() == Code::Unimplemented => Ok(()),
            answer => answer.map(drop),
        }
    }

    async fn listed(&self) -> BTreeSet<String> {
        let known = self.links.local.metrics().map(|metrics| metrics.membership_config);
        let nodes = known.iter().flat_map(|known| known.membership().nodes());
        let mut addresses: BTreeSet<_> = nodes.map(|(_, node)| node.peer_address.clone()).collect();
        if let (Start::Join(address), true) = (&self.start, addresses.is_empty()) {
            addresses.insert(self.peer_address_behind(address).await.unwrap_or_else(|| address.clone()));
        }
        addresses.extend(self.start.listed().iter().map(|(_, address)| address.clone()));
        addresses
    }

    /// `None`: the address of `--join` may be a peer port itself.
    async fn peer_address_behind(&self, client_address: &str) -> Option<String> {
        let mut admin = AdminClient::new(self.links.tls.clients.channel(&endpoint(client_address).ok()?, ANSWER_MAX));
        Some(answered(DISTANT_ANSWER_MAX, admin.status(StatusRequest {})).await.ok()?.member?.peer_address)
    }
}
