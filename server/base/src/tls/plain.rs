//! Connections without TLS: who still opens them while a cluster changes to TLS, and ports that other machines reach.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The connections without TLS to a port that accepts both kinds. An operator may turn them off once nobody needs them.
#[derive(Default)]
pub struct PlainConnections(Mutex<SeenPlain>);

#[derive(Default)]
struct SeenPlain {
    open: usize,
    /// The sender of the newest one, and when it came or ended.
    last: Option<(IpAddr, Instant)>,
}

/// Counts one connection until it is dropped.
pub struct Counted {
    all: Arc<PlainConnections>,
    from: IpAddr,
}

impl PlainConnections {
    pub fn count(self: &Arc<Self>, from: IpAddr) -> Counted {
        let mut seen = self.0.lock();
        seen.open += 1;
        seen.last = Some((from, Instant::now()));
        Counted { all: Arc::clone(self), from }
    }

    /// Says whether somebody still needs such connections. Continues a sentence that begins with the port.
    pub fn report(&self) -> String {
        let seen = self.0.lock();
        let who = match (seen.open, seen.last) {
            (0, Some((from, at))) => {
                format!("the last one, from {from}, ended {} min ago", at.elapsed().as_secs() / 60)
            }
            (_, None) => "none came since this member started".to_owned(),
            (open, Some((from, _))) => format!("open now: {open}, the newest from {from}"),
        };
        format!("accepts connections without TLS (tls = optional); {who}")
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut seen = self.all.0.lock();
        seen.open -= 1;
        seen.last = Some((self.from, Instant::now()));
    }
}

/// Whether other machines reach a port at this address.
pub fn is_reachable(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// The warning if other machines reach ports that have no TLS.
pub fn exposure(without_tls: &[SocketAddr]) -> Option<String> {
    let reachable = without_tls.iter().filter(|address| is_reachable(address));
    let ports: Vec<String> = reachable.map(ToString::to_string).collect();
    (!ports.is_empty()).then(|| {
        format!(
            "other machines can connect to {} without TLS, so others in the network can read and change the data; \
             `quorate cert` makes certificates for tls-dir",
            ports.join(" and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_names_the_last_client_without_tls() {
        let all = Arc::<PlainConnections>::default();
        assert!(all.report().ends_with("none came since this member started"));
        let (first, second) = (all.count([10, 0, 0, 8].into()), all.count([10, 0, 0, 9].into()));
        assert!(all.report().ends_with("open now: 2, the newest from 10.0.0.9"), "{}", all.report());
        drop((second, first));
        tokio::time::advance(Duration::from_secs(125)).await;
        assert!(all.report().ends_with("the last one, from 10.0.0.8, ended 2 min ago"), "{}", all.report());
    }

    #[test]
    fn only_ports_that_other_machines_reach_are_a_risk() {
        let warning = |ports: &[&str]| exposure(&ports.iter().map(|port| port.parse().unwrap()).collect::<Vec<_>>());
        assert_eq!(warning(&["127.0.0.1:2379", "[::1]:2380", "[::ffff:127.0.0.1]:1"]), None);
        let both = warning(&["0.0.0.0:2379", "127.0.0.1:1", "10.0.0.7:2380"]).unwrap();
        assert!(both.contains("connect to 0.0.0.0:2379 and 10.0.0.7:2380 without TLS"), "{both}");
    }
}
