//! The loss of a region, by the steps of `docs/operate/runbook.md`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use quorate::Client;
use quorate_tests::chaos::{Forwarder, Route};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS, Place};
use quorate_tests::load::{Load, progress};
use quorate_tests::netns::Network;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{eureka, turn, zookeeper};
use quorate_zookeeper_wire::{Create, Mode, Request};

const VOTERS: [usize; 3] = [0, 1, 2];
const STANDBY: usize = 3;

struct Regions {
    cluster: Cluster,
    /// The links between the regions end here. Those inside the first region pass by.
    far: Vec<Forwarder>,
    network: Network,
}

impl Regions {
    async fn start(round_trip: Duration) -> Self {
        let (network, mut cluster, mut far) = (Network::new(1), Cluster::prepare(3, &DEFAULT_ELECTIONS), Vec::new());
        let standby: IpAddr = network.address(0).parse().unwrap();
        // Each peer address is a forwarder, which delays all that comes from the standby or goes to it.
        let mut settle = async |place: &mut Place, host: IpAddr, front: IpAddr| {
            let to = SocketAddr::new(host, 2381);
            (place.client, place.peer) = (format!("{host}:2379"), format!("{front}:2380"));
            place.peer_listen = Some(to.to_string());
            place.open_zookeeper_port();
            place.open_consul_port();
            place.open_eureka_port();
            let route = move |caller: SocketAddr| {
                let delay = if caller.ip() == standby || host == standby { round_trip / 2 } else { Duration::ZERO };
                Route { to, delay: Arc::new(move |_| delay) }
            };
            far.push(Forwarder::open(SocketAddr::new(front, 2380), route).await.unwrap());
        };
        for voter in VOTERS {
            let host = network.add_own_address(10 + voter).into();
            settle(&mut cluster.places[voter], host, host).await;
        }
        let mut cluster = cluster.started().await;
        cluster.add_place();
        settle(&mut cluster.places[STANDBY], standby, network.add_own_address(20).into()).await;
        cluster.places[STANDBY].namespace = Some(network.namespace(0));
        cluster.run_joining(STANDBY, 0, &["--observer"]);
        cluster.wait_for_observer(STANDBY).await;
        Self { cluster, far, network }
    }

    /// Cuts the standby off. What is on its way is lost.
    async fn cut(&mut self) {
        self.far[STANDBY].stall();
        for host in [10, 11, 12] {
            self.route("add", host);
        }
        self.far[STANDBY].refuse().await;
        self.far[STANDBY].reset().await;
    }

    async fn mend(&mut self) {
        for host in [10, 11, 12] {
            self.route("del", host);
        }
        self.far[STANDBY].heal().await.unwrap();
    }

    fn route(&self, verb: &str, host: usize) {
        let route = format!("-n {} route {verb} blackhole {}", self.network.namespace(0), self.network.host(host));
        assert!(std::process::Command::new("ip").args(route.split(' ')).status().unwrap().success());
    }

    /// Stops the standby, and starts it with its usual flags and those of the manual.
    fn fail_over(&mut self) {
        self.cluster.stop(STANDBY);
        // Its peer address is that of a forwarder.
        self.cluster.run_joining(STANDBY, 0, &["--observer", "--force-new-cluster", "--yes", "--replace"]);
    }

    async fn assert_replaced(&mut self, voter: usize) {
        let output = self.cluster.ended(voter).await;
        assert!(output.contains("belongs to a cluster that was replaced"), "{output}");
    }
}

/// The time from `began` until a client of each door has written. `native` has been connected all the time.
async fn first_writes(place: &Place, native: &Client, began: Instant) -> [(&'static str, Duration); 5] {
    async fn timed(
        door: &'static str,
        began: Instant,
        write: impl AsyncFn() -> Option<()>,
    ) -> (&'static str, Duration) {
        until(door, || async { write().await.ok_or("no success") }).await;
        (door, began.elapsed())
    }
    let http = async |address: &Option<String>, line: &str, body: String| {
        let web = Web::new(address.as_ref()?).with_header("content-type", "application/json");
        (web.send(line, body).await.ok()?.status < 300).then_some(())
    };
    let instance = serde_json::json!({"instance": eureka::instance("web", "w1")}).to_string();
    tokio::join!(
        timed("native", began, async || native.put("/native", "").await.ok().map(drop)),
        timed("etcd", began, async || {
            etcd_client::Client::connect([&place.client], None).await.ok()?.put("/etcd", "", None).await.ok().map(drop)
        }),
        timed("ZooKeeper", began, async || {
            let create = Request::Create(Create::new("/zk-", None, Mode::Sequential));
            zookeeper::session(place.zookeeper.as_ref()?).await.ok()?.call(&create).await.ok()?.result.ok().map(drop)
        }),
        timed("Consul", began, async || http(&place.consul, "PUT /v1/kv/consul", String::new()).await),
        timed("Eureka", began, async || http(&place.eureka, "POST /eureka/apps/WEB", instance.clone()).await),
    )
    .into()
}

async fn token(client: &Client, name: &str) -> quorate::Token {
    let guard = client.lock(name).acquire().await.unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn the_standby_replaces_a_lost_region_whose_voters_then_stay_down() {
    turn::half();
    let mut regions = Regions::start(Duration::from_millis(100)).await;
    let (everywhere, voters) = (regions.cluster.client().await, regions.cluster.endpoints());
    let near = Client::builder().endpoints(&voters[..3]).deadline(Duration::from_secs(2)).connect().await.unwrap();
    let (load, began) = (Load::start(&near, 4), Instant::now());
    progress(&near, 2_000).await;
    let before = token(&everywhere, "job").await;
    regions.far[STANDBY].stall();
    for voter in VOTERS {
        regions.cluster.kill(voter);
    }
    let (loaded, acknowledged) = (began.elapsed(), load.finish().await.acknowledged);
    regions.cut().await;

    let began = Instant::now();
    regions.fail_over();
    println!("first writes: {:.2?}", first_writes(&regions.cluster.places[STANDBY], &everywhere, began).await);
    let kept: Vec<_> =
        everywhere.list("/load").with_values().stream().map(|child| child.unwrap().kv.unwrap().key).collect().await;
    let lost = acknowledged.keys().filter(|key| kept.binary_search(key).is_err()).count();
    println!("{lost} of {} acknowledged writes in {loaded:.1?} are lost", acknowledged.len());
    assert!(
        acknowledged.keys().take(acknowledged.len() - lost).all(|key| kept.binary_search(key).is_ok()),
        "only the newest"
    );
    // The release of the first lock may be among the lost writes.
    assert!(token(&everywhere, "next job").await > before);

    // The old region comes back whole. Its members open no port for clients.
    regions.mend().await;
    for voter in VOTERS {
        std::fs::write(regions.cluster.dir().join(format!("n{}.log", voter + 1)), "").unwrap();
        regions.cluster.run(voter);
    }
    for voter in VOTERS {
        regions.assert_replaced(voter).await;
        let log = std::fs::read_to_string(regions.cluster.dir().join(format!("n{}.log", voter + 1))).unwrap();
        assert!(!log.contains("serving"), "{log}");
    }
    // They remember it.
    regions.cut().await;
    regions.cluster.run(0);
    regions.assert_replaced(0).await;

    regions.mend().await;
    for voter in [0, 1] {
        regions.cluster.places[voter].data.set_extension("new");
        regions.cluster.run_joining(voter, STANDBY, &[]);
    }
    regions.cluster.wait_for_voters(3).await;
    everywhere.put("/after", "").await.unwrap();
    regions.cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn voters_that_were_only_cut_off_end_when_they_reach_the_forced_standby() {
    // A voter at this distance would raise an alarm within five seconds. These writes take longer.
    let mut regions = Regions::start(Duration::from_millis(300)).await;
    let standby = Web::new(&regions.cluster.places[STANDBY].client);
    for _ in 0..18 {
        standby.ok("PUT /v1/keys/far", "").await;
    }
    for member in [0, STANDBY] {
        assert!(!regions.cluster.status(member).await.unwrap().alarms.concat().contains("round trip"));
    }

    // While they answer, the flag does nothing.
    regions.fail_over();
    regions.cluster.wait_for_observer(STANDBY).await;
    regions.cluster.stop(STANDBY);
    regions.cluster.run_joining(STANDBY, 0, &[]);
    regions.cluster.wait_for_observer(STANDBY).await;

    regions.cut().await;
    regions.fail_over();
    let leads = async || regions.cluster.status(STANDBY).await.ok().filter(|status| status.voters == 1).ok_or(());
    until("the new cluster", leads).await;
    regions.mend().await;
    let began = Instant::now();
    for voter in VOTERS {
        regions.assert_replaced(voter).await;
    }
    println!("the old voters have ended {:.1?} after the link came back", began.elapsed());
    regions.cluster.client().await.put("/after", "").await.unwrap();
}
