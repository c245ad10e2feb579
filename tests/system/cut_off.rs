//! `quorate lock`, `once` and `elect` on a link that is cut or slow.
//!
//! Invariants:
//! - Only the holder's link is disturbed. No process is paused.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate::Client;
use quorate_chaos::{Forwarder, Route};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;
use quorate_tests::{address, turn};
use tokio::time::{Instant, sleep};

/// The session is renewed every 2 s.
const TTL: Duration = Duration::from_secs(6);
/// A lease that is renewed by its own time to live, the sum of both, would be up to 4 s behind the session.
const GRACE: Duration = Duration::from_secs(9);
/// The member gets the keep-alives of one renewal a moment apart. This is the margin of the client.
const MARGIN: Duration = Duration::from_millis(600);

/// The holder's command locks the file `$0`, and needs most of its grace to end.
const SLOW_TO_END: &str = r#"exec 9> "$0"; flock 9; trap 'sleep 7.5; exit' TERM; echo begun; sleep 600 & wait"#;
const NEXT: &str = r#"flock --nonblock "$0" echo begun alone || echo begun beside"#;

#[derive(Debug, Clone, Copy)]
struct Case {
    verb: &'static str,
    /// The holder gets its grant after a wait, in which the member has renewed the lease of the delay.
    waits: bool,
    /// The time from the start of the command to the cut.
    cut_after_ms: u64,
}

impl Case {
    fn name(self) -> String {
        format!("{}-{}-{}", self.verb, self.waits, self.cut_after_ms)
    }

    fn start(self, cluster: &Cluster, endpoint: &str, role: &str, script: &str) -> Process {
        let (name, ttl, grace) = (self.name(), TTL.as_secs(), GRACE.as_secs());
        let more = match self.verb {
            "once" => "--per 1h --at-least-once",
            "elect" => role,
            _ => "",
        };
        let line = format!("--endpoints {endpoint} {} {name} {more} --ttl {ttl}s --grace {grace}s -- sh -c", self.verb);
        let mut arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        arguments.extend([script.to_owned(), cluster.dir().join(&name).display().to_string()]);
        Process::start_program(&binary(), &arguments, &cluster.dir().join(format!("{name}.{role}")))
    }

    /// Returns the broken promises.
    async fn run(self, cluster: &Cluster, client: &Client) -> Vec<String> {
        let (name, member) = (self.name(), &cluster.places[0].client);
        let mut link = Forwarder::direct(address::free().into(), member.parse().unwrap()).await.unwrap();
        let earlier = if self.waits { Some(client.lock(&name).acquire().await.unwrap()) } else { None };
        let mut holder = self.start(cluster, &link.address().to_string(), "holder", SLOW_TO_END);
        if let Some(earlier) = earlier {
            let waiting = async || client.lock_info(&name).await.unwrap().waiting;
            until("a waiter", || async { (waiting().await > 0).then_some(()).ok_or(self) }).await;
            sleep(TTL / 2).await;
            earlier.release().await.unwrap();
        }
        until_begun(&holder).await;
        let session = client.lock_info(&name).await.unwrap().holders[0].lease.unwrap();
        sleep(Duration::from_millis(self.cut_after_ms)).await;
        link.stall();

        // A slow answer, or a keep-alive that is still on its way, can only make this moment too early.
        let asked = Instant::now();
        let left = client.lease_time_to_live(session).await.unwrap();
        let earliest = asked + left.remaining.unwrap() + TTL + GRACE - left.granted - MARGIN;
        let mut next = self.start(cluster, member, "next", NEXT);
        let said = until_begun(&next).await;
        let early = earliest.saturating_duration_since(Instant::now());

        link.heal().await.unwrap();
        assert_eq!((exit_code(&mut holder).await, exit_code(&mut next).await), (Some(8), Some(0)), "{self:?}");
        let within_delay = (!early.is_zero()).then(|| format!("{self:?}: the next command began {early:?} early"));
        let beside = said.contains("begun beside").then(|| format!("{self:?}: two commands ran together"));
        within_delay.into_iter().chain(beside).collect()
    }
}

async fn until_begun(process: &Process) -> String {
    until("the command to begin", || async {
        let said = process.output();
        if said.lines().any(|line| line.starts_with("begun")) { Ok(said) } else { Err(said) }
    })
    .await
}

async fn exit_code(process: &mut Process) -> Option<i32> {
    until("the end of quorate", || std::future::ready(process.ended().ok_or("it runs"))).await.code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_command_waits_for_the_grace_of_a_holder_that_is_cut_off_at_any_phase() {
    turn::half();
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // Before the first renewal, on both sides of it, and after the second.
    let phases = [(false, 0), (false, 1_700), (false, 2_300), (false, 4_300), (true, 0), (true, 2_300)];
    let of_verb = |verb| phases.map(|(waits, cut_after_ms)| Case { verb, waits, cut_after_ms });
    let cases = ["lock", "once", "elect"].into_iter().flat_map(of_verb);
    let broken = join_all(cases.map(|case| case.run(&cluster, &client))).await.concat();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_without_a_rival_does_not_say_that_it_waits() {
    let cluster = Cluster::start(1).await;
    let to = cluster.places[0].client.parse().unwrap();
    // The lock needs two round trips. So the answer to the question for its holder, which is asked after 1 s, comes first.
    let route = move |_| Route { to, delay: Arc::new(|_| Duration::from_millis(650)) };
    let link = Forwarder::open(address::free().into(), route).await.unwrap();
    let typed = format!("--endpoints {} --timeout 1m lock jobs --ttl 1m -- echo begun", link.address());
    let arguments: Vec<String> = typed.split(' ').map(str::to_owned).collect();
    let mut holder = Process::start_program(&binary(), &arguments, &cluster.dir().join("holder"));
    assert_eq!(exit_code(&mut holder).await, Some(0));
    assert!(!holder.output().contains("waiting for the lock"), "{}", holder.output());
}
