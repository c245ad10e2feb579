//! The order in which the connections of one endpoint try the addresses of its name.
//!
//! Invariants:
//! - Each connection looks the name up, and begins after the address of the connection before it. So a client leaves a
//!   member that accepts connections but cannot serve.
//! - The order does not depend on that of the resolver, which may shuffle its answers.
//! - If a lookup fails or is late, the last addresses count.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use tower::Service;

/// A connection that has earlier addresses waits this long for a lookup. The system's resolver waits 5 s for a lost answer.
const LOOKUP_WITHIN: Duration = Duration::from_millis(500);

/// The resolver of one endpoint. Its clones share their position.
#[derive(Clone, Default)]
pub(crate) struct Addresses {
    known: Arc<Mutex<Vec<SocketAddr>>>,
    /// The address of the latest connection.
    last: Arc<Mutex<Option<IpAddr>>>,
}

impl Addresses {
    /// The resolver for the endpoint that replaces this one. Calls that remain on the old channel do not move it on.
    pub(crate) fn successor(&self) -> Self {
        Self { known: Arc::clone(&self.known), last: Arc::new(Mutex::new(*self.last.lock())) }
    }

    /// The number of known addresses. An endpoint without a name has one.
    pub(crate) fn count(&self) -> usize {
        self.known.lock().len().max(1)
    }

    pub(crate) fn last(&self) -> Option<IpAddr> {
        *self.last.lock()
    }

    pub(super) fn connected_to(&self, address: Option<SocketAddr>) {
        *self.last.lock() = address.map(|address| address.ip());
    }
}

impl Service<Name> for Addresses {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let (known, last) = (Arc::clone(&self.known), *self.last.lock());
        let (is_first, of_lookup) = (known.lock().is_empty(), Arc::clone(&known));
        // A late answer still serves the next connection.
        let lookup = tokio::task::spawn_blocking(move || {
            let found = (name.as_str(), 0).to_socket_addrs()?.collect();
            *of_lookup.lock() = found;
            io::Result::Ok(())
        });
        Box::pin(async move {
            if is_first {
                lookup.await??;
            } else {
                let _ = tokio::time::timeout(LOOKUP_WITHIN, lookup).await;
            }
            Ok(in_turn(known.lock().clone(), last).into_iter())
        })
    }
}

/// Sorts the resolver's first family before the other one, so that two addresses of one member are rarely neighbours. The
/// first connection begins at a random address of that family, which spreads the clients over the members.
fn in_turn(mut addresses: Vec<SocketAddr>, last: Option<IpAddr>) -> Vec<SocketAddr> {
    let Some(prefers_ipv6) = addresses.first().map(SocketAddr::is_ipv6) else { return addresses };
    let rank = |address: IpAddr| (address.is_ipv6() != prefers_ipv6, address);
    addresses.sort_by_key(|address| rank(address.ip()));
    let first = match last {
        Some(last) => addresses.partition_point(|address| rank(address.ip()) <= rank(last)),
        None => rand::random_range(0..addresses.partition_point(|address| address.is_ipv6() == prefers_ipv6)),
    };
    addresses.rotate_left(first);
    addresses
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::seq::SliceRandom as _;

    use super::*;

    fn addresses(all: &[&str]) -> Vec<SocketAddr> {
        all.iter().map(|address| SocketAddr::new(address.parse().unwrap(), 0)).collect()
    }

    #[test]
    fn connections_visit_each_address_in_any_order_of_the_resolver() {
        let mut all = addresses(&["10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1", "fd00::2"]);
        for _ in 0..100 {
            all.shuffle(&mut rand::rng());
            let mut last = None;
            let mut next = || {
                all[1..].shuffle(&mut rand::rng());
                *last.insert(in_turn(all.clone(), last)[0].ip())
            };
            let visited: Vec<IpAddr> = (0..5).map(|_| next()).collect();
            assert_eq!(visited[0].is_ipv6(), all[0].is_ipv6());
            assert_eq!(BTreeSet::from_iter(visited).len(), 5);
        }
    }

    #[tokio::test]
    async fn a_wrong_certificate_is_final_only_after_each_address_of_the_name() {
        let client = crate::Client::builder().endpoints(["members.invalid"]).build().unwrap();
        let endpoints = &client.state().endpoints;
        *endpoints.pick().addresses.known.lock() = addresses(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
        let refusal = tonic::Status::from_error(crate::tls::TlsFault::tls_required().into());
        let error = endpoints.pick().error(&refusal);
        let is_final = [(); 3].map(|()| {
            endpoints.failed(&endpoints.pick(), &error);
            endpoints.is_final(&error)
        });
        assert_eq!(is_final, [false, false, true], "{error:?}");
    }

    #[test]
    fn the_turn_goes_on_after_an_address_that_is_gone() {
        let now = addresses(&["10.0.0.9", "10.0.0.1", "10.0.0.5"]);
        assert_eq!(in_turn(now, "10.0.0.2".parse().ok()), addresses(&["10.0.0.5", "10.0.0.9", "10.0.0.1"]));
        assert_eq!(in_turn(Vec::new(), None), []);
    }
}
