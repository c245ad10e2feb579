//! The early detection of a dead leader. A leader whose process has ended is replaced at once. A live leader keeps its
//! leadership, even if it is cut off.
//!
//! The election timeouts are so long here that none passes during a test. Each election is therefore the result of this
//! detection. The tests wait for its verdicts, so they do not depend on the speed of the machine.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use quorate_consensus::Leadership;
use quorate_consensus::peers::leader_end::Verdicts;
use quorate_server::config::{Config, Timing};
use quorate_tests::chaos::Forwarder;
use tokio::time::Instant;

use crate::harness::*;

/// Only the heartbeat is short. It is three times as long as by default.
const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(250),
    election_min: Duration::from_mins(2),
    election_max: Duration::from_mins(4),
};

/// An election without a winner after this time counts as a split vote.
const SPLIT_VOTE_PATIENCE: Duration = Duration::from_secs(3);

/// Three members, with or without proxies, and a leader that was asked to campaign.
struct PeerCluster {
    peers: TestCluster,
    proxies: BTreeMap<u64, Forwarder>,
    leader: u64,
    term: u64,
}

impl PeerCluster {
    async fn start(behind_proxies: bool) -> Self {
        let config = Config { timing: TIMING, ..test_config() };
        let mut peers = TestCluster::plan(Options { config, ..Options::sockets(3) });
        let mut proxies = BTreeMap::new();
        for number in (1..=3).filter(|_| behind_proxies) {
            proxies.insert(number, peers.forwarder_to(number).await);
        }
        peers.start_all().await;
        for peer in peers.members.values() {
            peer.joined_cluster().await.unwrap();
        }
        first_election(&peers).await;
        peers.until_formed().await;
        let leader = peers.leader().await;
        let term = peers[leader].consensus.term();
        let cluster = Self { peers, proxies, leader, term };
        cluster.write_everywhere().await;
        cluster
    }

    fn followers(&self) -> Vec<u64> {
        self.peers.others(self.leader)
    }

    fn proxy(&mut self, number: u64) -> &mut Forwarder {
        self.proxies.get_mut(&number).unwrap()
    }

    /// Writes through each running member. This opens the stream to the leader whose end the member will examine. Only
    /// callers on the member's own runtime use that stream.
    async fn write_everywhere(&self) {
        for peer in self.peers.members.values() {
            let consensus = peer.consensus.clone();
            let write = async move { consensus.submit(put("/a", "1", None), soon()).await };
            peer.runtime.handle().spawn(write).await.unwrap().unwrap();
        }
    }

    /// Waits until the survivors have begun an election by themselves, and then for its winner. With a slow disk, both
    /// may vote for themselves. A real member then campaigns again after an election timeout, which never passes here.
    async fn next_leader(&self) -> u64 {
        let survivor = self.peers[self.followers()[0]].consensus.raft();
        let mut metrics = survivor.metrics();
        let election = async {
            while metrics.borrow_and_update().current_term == self.term {
                metrics.changed().await.unwrap();
            }
        };
        tokio::time::timeout_at(soon(), election).await.expect("the survivors begin an election");
        let deadline = soon();
        loop {
            match tokio::time::timeout(SPLIT_VOTE_PATIENCE, self.peers.leader()).await {
                Ok(leader) => return leader,
                Err(_) => survivor.trigger().elect(true).await.unwrap(),
            }
            assert!(Instant::now() < deadline, "no member is elected");
        }
    }

    /// Waits until both followers have a verdict about one more stream to the leader that has ended.
    async fn until_decided(&self, before: &[Verdicts]) {
        for (i, before) in self.followers().into_iter().zip(before) {
            until_true("the member reaches a verdict", || self.peers[i].verdicts() != *before).await;
        }
    }

    fn verdicts(&self) -> Vec<Verdicts> {
        self.followers().into_iter().map(|i| self.peers[i].verdicts()).collect()
    }

    /// Checks that no member abandoned the leader, that no election took place, and that the leader still has its
    /// quorum.
    async fn assert_undisturbed(&self) {
        self.peers[self.leader].put("/a", "2", soon()).await.unwrap();
        for (number, peer) in &self.peers.members {
            assert_eq!(peer.verdicts().let_go, 0, "{number} abandoned a live leader");
            assert_eq!(peer.consensus.term(), self.term, "{number} saw an election");
        }
        let leads = self.peers[self.leader].consensus.leadership();
        assert_eq!(*leads.borrow(), Leadership::Leading { term: self.term });
    }
}

/// Asks the members in turn to campaign until one leads. At first only the member that formed the cluster knows the
/// voters.
async fn first_election(peers: &TestCluster) {
    let deadline = soon();
    for peer in peers.members.values().cycle() {
        assert!(Instant::now() < deadline, "no member is elected");
        peer.consensus.raft().trigger().elect(true).await.unwrap();
        let mut leads = peer.consensus.leadership();
        let leads = leads.wait_for(|now| *now != Leadership::Following { leader: None });
        if tokio::time::timeout(Duration::from_millis(500), leads).await.is_ok() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_before_any_election_timeout() {
    let mut cluster = PeerCluster::start(false).await;
    for round in 1..=3 {
        let killed = cluster.leader;
        let began = Instant::now();
        cluster.peers.kill(killed).await;
        cluster.leader = cluster.next_leader().await;
        println!(
            "new leader {:?} after the kill; a leader counts as silent after {:?}",
            began.elapsed(),
            TIMING.heartbeat * 2
        );
        let term = cluster.peers[cluster.leader].consensus.term();
        assert!(term > cluster.term, "a new leader has a new term");
        cluster.term = term;
        let follower = 6 - killed - cluster.leader;
        for survivor in [cluster.leader, follower] {
            assert!(
                cluster.peers[survivor].verdicts().let_go > 0,
                "each survivor detected the end by itself, round {round}"
            );
        }
        cluster.peers.start_member(killed).await;
        assert_eq!(cluster.peers.leader().await, cluster.leader);
        cluster.write_everywhere().await;
        assert_eq!(cluster.peers[killed].consensus.term(), cluster.term, "the restarted member causes no election");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_leader_whose_port_refuses_connections_keeps_leading() {
    let mut cluster = PeerCluster::start(true).await;
    let leader = cluster.leader;
    for _ in 0..3 {
        let before = cluster.verdicts();
        cluster.proxy(leader).refuse().await;
        cluster.proxy(leader).reset().await;
        cluster.until_decided(&before).await;
        cluster.assert_undisturbed().await;
        cluster.proxy(leader).heal().await.unwrap();
        cluster.write_everywhere().await;
    }
}

/// The leader's heartbeats are delayed as well, but its connections are open. A process that has ended has no open
/// connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_keeps_leading_while_its_own_connections_are_open() {
    let mut cluster = PeerCluster::start(true).await;
    let leader = cluster.leader;
    for i in cluster.followers() {
        cluster.proxy(i).stall();
    }
    let before = cluster.verdicts();
    cluster.proxy(leader).refuse().await;
    cluster.proxy(leader).reset().await;
    cluster.until_decided(&before).await;
    for proxy in cluster.proxies.values_mut() {
        proxy.heal().await.unwrap();
    }
    cluster.write_everywhere().await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_leader_reconnects_in_time_after_all_its_connections_were_reset() {
    let mut cluster = PeerCluster::start(true).await;
    let leader = cluster.leader;
    for _ in 0..3 {
        let before = cluster.verdicts();
        cluster.proxy(leader).refuse().await;
        for proxy in cluster.proxies.values() {
            proxy.reset().await;
        }
        cluster.until_decided(&before).await;
        cluster.assert_undisturbed().await;
        cluster.proxy(leader).heal().await.unwrap();
        cluster.write_everywhere().await;
    }
}

/// The live leader looks like a dead one, except for an occasional message on a stream that breaks again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_message_proves_that_the_leader_lives_and_without_one_it_counts_as_dead() {
    let mut cluster = PeerCluster::start(true).await;
    let (leader, followers) = (cluster.leader, cluster.followers());
    let id = cluster.peers[leader].id();
    for words in [true, false] {
        let before = cluster.verdicts();
        for proxy in cluster.proxies.values_mut() {
            proxy.hang().await.unwrap();
            proxy.reset().await;
        }
        cluster.proxy(leader).refuse().await;
        let contacts: Vec<_> = followers.iter().map(|i| cluster.peers[*i].consensus.contacts().clone()).collect();
        let speak = async {
            loop {
                for contacts in contacts.iter().filter(|_| words) {
                    contacts.open(id).arrived();
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = speak => {}
            () = cluster.until_decided(&before) => {}
        }
        for (now, before) in cluster.verdicts().iter().zip(&before) {
            assert_eq!((now.let_go - before.let_go, now.kept - before.kept), if words { (0, 1) } else { (1, 0) });
        }
        for proxy in cluster.proxies.values_mut() {
            proxy.heal().await.unwrap();
        }
        if words {
            cluster.write_everywhere().await;
            cluster.assert_undisturbed().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_counts_as_alive_while_its_port_accepts_connections() {
    let cluster = PeerCluster::start(true).await;
    for _ in 0..3 {
        let before = cluster.verdicts();
        for proxy in cluster.proxies.values() {
            proxy.reset().await;
        }
        cluster.until_decided(&before).await;
        cluster.assert_undisturbed().await;
        cluster.write_everywhere().await;
    }
}

/// No message of the leader arrives, and new connections to it are neither accepted nor refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_behind_a_partition_does_not_count_as_dead() {
    let mut cluster = PeerCluster::start(true).await;
    let before = cluster.verdicts();
    for proxy in cluster.proxies.values_mut() {
        proxy.hang().await.unwrap();
        proxy.reset().await;
    }
    cluster.until_decided(&before).await;
    for proxy in cluster.proxies.values_mut() {
        proxy.heal().await.unwrap();
    }
    cluster.write_everywhere().await;
    cluster.assert_undisturbed().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_follower_causes_no_election() {
    let mut cluster = PeerCluster::start(false).await;
    let killed = cluster.followers()[0];
    cluster.peers.kill(killed).await;
    cluster.write_everywhere().await;
    cluster.peers.start_member(killed).await;
    cluster.peers.leader().await;
    cluster.write_everywhere().await;
    cluster.assert_undisturbed().await;
    let ends: Vec<_> = cluster.peers.members.values().map(TestServer::verdicts).collect();
    assert_eq!(ends, [Verdicts::default(); 3], "no stream to a leader has ended");
}

/// If a single voter is wrong about the leader's end, the leader and the other voters refuse its pre-votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_voter_that_abandons_the_leader_wins_no_election() {
    let cluster = PeerCluster::start(false).await;
    let raft = cluster.peers[cluster.followers()[0]].consensus.raft();
    let vote = raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();
    let leader = cluster.peers[cluster.leader].id().get();
    raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await.unwrap().unwrap();
    for _ in 0..20 {
        raft.trigger().elect(true).await.unwrap();
        cluster.write_everywhere().await;
    }
    cluster.assert_undisturbed().await;
}
