//! The networks that health checks may connect to. Without this limit, a client that may register instances could make
//! the cluster connect to any address.
//!
//! Invariants:
//! - The check connects to the very address that was compared, after the DNS lookup.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::config::Networks;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::{Outcome, ProbeFailure};
use crate::check::Check;
use crate::kept::PortState;

/// A registration waits at most this long for DNS.
const LOOKUP_MAX: Duration = Duration::from_secs(1);

/// Stands in for the targets of probes. `None`: the target does not answer.
type SimulatedTargets = Arc<dyn Fn(&Check) -> Option<Outcome> + Send + Sync>;

#[derive(Clone, Default)]
pub struct CheckNetworks(Networks, Option<SimulatedTargets>);

impl CheckNetworks {
    pub fn new(networks: Networks) -> Self {
        Self(networks, None)
    }

    /// For the simulation, whose probes open no socket.
    pub fn simulated(targets: SimulatedTargets) -> Self {
        Self(Networks::default(), Some(targets))
    }

    /// `None`: the networks are real.
    pub(super) async fn simulate(&self, check: &Check) -> Option<Outcome> {
        match self.1.as_ref()?(check) {
            None => std::future::pending().await,
            outcome => outcome,
        }
    }

    /// The allowed addresses of a host. The error says why there are none.
    pub async fn allowed(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, ProbeFailure> {
        let found = lookup_host((host, port)).await;
        let found: Vec<SocketAddr> =
            found.map_err(|error| ProbeFailure::silence(format!("{host} cannot be looked up: {error}")))?.collect();
        let allowed: Vec<SocketAddr> = found.iter().copied().filter(|address| self.0.allow(address.ip())).collect();
        if allowed.is_empty() {
            let refused = found.first().map_or_else(|| host.to_owned(), |address| address.ip().to_string());
            return Err(format!("{refused} is not within check-networks: it is not checked").into());
        }
        Ok(allowed)
    }

    /// Why some of these checks will never be made.
    pub async fn refused(&self, checks: &[Check]) -> Vec<String> {
        let looked = checks.iter().filter_map(Check::address).map(|(host, port)| async move {
            let allowed = timeout(LOOKUP_MAX, self.allowed(&host, port)).await;
            // After a timeout, the note of the first check tells it.
            Some(allowed.ok()?.err()?.reason)
        });
        let mut refused: Vec<String> = join_all(looked).await.into_iter().flatten().collect();
        refused.dedup();
        refused
    }

    /// Connects to the first allowed address of a host that answers.
    pub async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, ProbeFailure> {
        Self::connect_to(self.allowed(host, port).await?).await
    }

    /// Connects to a port, and closes the connection again. The caller limits the time.
    pub async fn port_state(&self, host: &str, port: u16) -> PortState {
        if self.1.is_some() {
            return match self.simulate(&Check { tcp: Some(format!("{host}:{port}")), ..Check::default() }).await {
                Some(Outcome::Fail(_)) => PortState::Refused,
                _ => PortState::Open,
            };
        }
        let Ok(allowed) = self.allowed(host, port).await else { return PortState::Unknown };
        match Self::connect_to(allowed).await {
            Ok(_) => PortState::Open,
            Err(failure) if failure.is_silence || port == 0 => PortState::Unknown,
            Err(_) => PortState::Refused,
        }
    }

    async fn connect_to(allowed: Vec<SocketAddr>) -> Result<TcpStream, ProbeFailure> {
        let mut failed = ProbeFailure::silence(String::new());
        for address in allowed {
            match TcpStream::connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => {
                    failed.is_silence &=
                        !matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset);
                    failed.reason = format!("connecting to {address}: {error}");
                }
            }
        }
        Err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_listed_is_allowed_however_it_is_written() {
        let networks = CheckNetworks::new(Networks(vec!["10.0.0.0/8".parse().unwrap(), "fc00::/7".parse().unwrap()]));
        for allowed in ["10.1.2.3", "::ffff:10.1.2.3", "fd12::1"] {
            assert!(networks.0.allow(allowed.parse().unwrap()), "{allowed}");
        }
        for refused in ["127.0.0.1", "::ffff:127.0.0.1", "::1", "169.254.169.254", "fe80::1", "8.8.8.8", "11.0.0.1"] {
            assert!(!networks.0.allow(refused.parse().unwrap()), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_name_is_looked_up_before_it_is_judged() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let refused = CheckNetworks::new(Networks(vec!["10.0.0.0/8".parse().unwrap()]))
            .connect("localhost", port)
            .await
            .unwrap_err()
            .reason;
        assert!(refused.contains("check-networks"), "{refused}");
        let check = |target: &str| Check { tcp: Some(target.to_owned()), ..Check::default() };
        let checks = [check("10.1.2.3:1"), check("localhost:1"), Check { ttl_ms: Some(1), ..Check::default() }];
        let networks = CheckNetworks::new(Networks(vec!["10.0.0.0/8".parse().unwrap()]));
        assert_eq!(networks.refused(&checks).await, [refused], "what is allowed, and what only waits, is no reason");
        let allowed = CheckNetworks::new(Networks(vec!["127.0.0.0/8".parse().unwrap()]));
        assert!(allowed.connect("localhost", port).await.is_ok());
    }
}
