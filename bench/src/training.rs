//! A mixed load at all doors. It shows the compiler which code runs often: see `scripts/release-tuned`.
//!
//! Invariants:
//! - Nothing is measured, and the mix is that of no work. So the program is not tuned for the benchmark alone.
//! - The members stop in good order, because only then they write their profiles.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{TryStreamExt as _, future};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::cluster::{Cluster, Paths, System};
use crate::eureka::{DELTA, EurekaClient};
use crate::failure::{Result, io};
use crate::http::HttpClient;
use crate::keys::{Values, key, own_key, path, random};
use crate::load::{until_ok, with_timeout};
use crate::plan::{FILL_TXN_KEYS, KEYS, LEASE_TTL, MEMBERS};
use crate::stage::Subject;
use crate::wire::Connection;
use crate::works::progress;
use crate::zookeeper::session::Session;

/// The callers at each door, and how long they call. A lone caller takes other paths than a crowd.
const PHASES: [(usize, Duration); 3] =
    [(1, Duration::from_secs(8)), (6, Duration::from_secs(8)), (40, Duration::from_secs(14))];
const SERVICE: &str = "training";
/// Asks for the SRV records of `training.service.consul`.
const DNS_QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x08training\x07service\x06consul\0\0\x21\0\x01";

enum TrainedDoor {
    Grpc(Connection),
    ZooKeeper(Box<Session>),
    Consul(HttpClient),
    Eureka(EurekaClient),
    Dns(SocketAddrV4),
}

struct Trainer {
    number: usize,
    random: SmallRng,
    values: Values,
}

pub async fn run(paths: &Paths) -> Result<()> {
    for system in [System::QuorateForAll, System::Secured] {
        progress(&format!("training with {system:?}"));
        let mut cluster = Cluster::start(Subject::QuorateNative, [system; 2], paths, None).await?;
        let first = connect(&cluster, Subject::QuorateSameClient, 0).await?;
        let mut values = Values::new(&mut random(0, 0));
        for start in (0..KEYS).filter(|n| n.is_multiple_of(FILL_TXN_KEYS)) {
            first.fill((start..start + FILL_TXN_KEYS).map(|n| (key(n), values.fresh())).collect()).await?;
        }
        for (phase, (callers, time)) in PHASES.into_iter().enumerate() {
            let doors = try_join_all((0..callers).map(|number| doors(&cluster, system, number))).await?;
            let until = Instant::now() + time;
            let calls = doors.into_iter().flatten().enumerate().map(|(number, door)| {
                let mut random = random(phase, number);
                Trainer { number: phase * 1_000 + number, values: Values::new(&mut random), random }.call(door, until)
            });
            try_join_all(calls).await?;
            first.compact(first.put(key(0), values.fresh(), 0).await?).await?;
        }
        (0..MEMBERS).try_for_each(|i| cluster.stop(i))?;
    }
    Ok(())
}

async fn connect(cluster: &Cluster, subject: Subject, number: usize) -> Result<Connection> {
    Connection::open(subject, cluster.members()[number % MEMBERS].client_address(), cluster.tls.as_ref()).await
}

/// One client for each door of a member.
async fn doors(cluster: &Cluster, system: System, number: usize) -> Result<Vec<TrainedDoor>> {
    let mut doors = Vec::new();
    for subject in [Subject::QuorateSameClient, Subject::QuorateNative] {
        doors.push(TrainedDoor::Grpc(connect(cluster, subject, number).await?));
    }
    if system == System::QuorateForAll {
        let member = &cluster.members()[number % MEMBERS];
        let (mut session, mut consul) =
            (Session::new(member.zookeeper_address()), HttpClient::new(member.consul_address()));
        let mut eureka = EurekaClient::new(member);
        session.repeat(async |session| session.sync().await).await?;
        until_ok(async || consul.get("/v1/catalog/services").await).await?;
        until_ok(async || eureka.change(0).await).await?;
        doors.extend([TrainedDoor::ZooKeeper(Box::new(session)), TrainedDoor::Consul(consul)]);
        doors.extend([TrainedDoor::Eureka(eureka), TrainedDoor::Dns(member.dns_address())]);
    }
    Ok(doors)
}

impl Trainer {
    async fn call(mut self, mut door: TrainedDoor, until: Instant) -> Result<()> {
        let watch = match &door {
            TrainedDoor::Grpc(connection) => Some(connection.watch(key(0), key(200)).await?),
            _ => None,
        };
        let events = futures::stream::iter(watch.map(Ok)).try_flatten().try_for_each(|_| future::ok(()));
        let calls = async {
            while Instant::now() < until {
                with_timeout(self.call_once(&mut door)).await?;
            }
            Ok(())
        };
        tokio::select! {
            Err(failure) = events => Err(failure),
            done = calls => done,
        }
    }

    async fn call_once(&mut self, door: &mut TrainedDoor) -> Result<()> {
        let (choice, n) = (self.random.random_range(0..100), self.random.random_range(0..KEYS));
        let value = self.values.fresh();
        match (door, choice) {
            (TrainedDoor::Grpc(connection), _) => self.call_grpc(connection, choice, n, value).await,
            (TrainedDoor::ZooKeeper(session), ..45) => session.set(path(n), value).await,
            (TrainedDoor::ZooKeeper(session), ..55) => {
                session.create_one(format!("/bench/{:x}", self.random.random::<u64>()), value).await
            }
            (TrainedDoor::ZooKeeper(session), _) => session.get(path(n)).await,
            (TrainedDoor::Consul(http), ..30) => http.put(&format!("/v1/kv{}", path(n)), value).await,
            (TrainedDoor::Consul(http), ..55) => http.get(&format!("/v1/kv{}?consistent", path(n))).await.map(drop),
            (TrainedDoor::Consul(http), ..80) => http.get(&format!("/v1/kv{}?stale", path(n))).await.map(drop),
            (TrainedDoor::Consul(http), _) => http.get(&format!("/v1/health/service/{SERVICE}")).await.map(drop),
            (TrainedDoor::Eureka(eureka), ..10) => eureka.change(self.number).await,
            (TrainedDoor::Eureka(eureka), ..30) => eureka.fetch(DELTA).await.map(drop),
            (TrainedDoor::Eureka(eureka), _) => eureka.heartbeat(0).await,
            (TrainedDoor::Dns(address), _) => ask_dns(*address).await,
        }
    }

    async fn call_grpc(&self, connection: &Connection, choice: u32, n: u64, value: Bytes) -> Result<()> {
        let own = own_key(SERVICE, self.number);
        match choice {
            ..35 => connection.put(key(n), value, 0).await.map(drop),
            35..75 => connection.get(key(n), choice < 45).await,
            75..80 => connection.page(key(n / 2), key(n / 2 + 50), 30, 0, 50).await.map(drop),
            80..85 => {
                let revision = connection.put(own.clone(), value.clone(), connection.grant(LEASE_TTL).await?).await?;
                connection.compare_and_put(own, value, revision).await.map(drop)
            }
            85..90 => connection.lock_once(own_key("lock", self.number % 7)).await,
            90..93 => connection.register_and_deregister(SERVICE, &self.number.to_string()).await,
            _ => connection.resolve(SERVICE).await.map(drop),
        }
    }
}

async fn ask_dns(address: SocketAddrV4) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(io("cannot open a socket for DNS"))?;
    socket.send_to(DNS_QUERY, address).await.map_err(io("cannot ask DNS"))?;
    socket.recv(&mut [0; 1_500]).await.map(drop).map_err(io("cannot hear DNS"))
}
