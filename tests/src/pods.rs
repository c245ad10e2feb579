//! A world like Kubernetes: each member is a pod in a network namespace, and the others know it only by its name.
//!
//! A pod runs in a slot, which is a namespace with an address. A DNS server gives the name of a pod the address of a
//! forwarder to its slot. The forwarders delay the traffic between pods. Another forwarder is the Service of the clients.
//!
//! Invariants:
//! - DNS follows a pod that has moved only when the test says so.
//! - Pods ask no other DNS server. Everything ends on drop. Declare the pods before their cluster.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;
use quorate_chaos::{Forwarder, Rng, Route};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, DEFAULT_ELECTIONS};
use crate::netns::Network;
use crate::process::binary;

pub const PODS: usize = 3;
/// The domain of the pods' names.
const DOMAIN: &str = "pods.test";
/// The forwarder to slot `i` has this host number plus `i`.
const FORWARDERS: usize = 101;
/// The host number of the DNS server and the Service.
const SERVICES: usize = 100;

pub struct Pods {
    conditions: Arc<Mutex<Conditions>>,
    /// The slot of each pod.
    slots: [usize; PODS],
    _forwarders: Vec<Forwarder>,
    _dns: JoinSet<()>,
    network: Network,
}

#[derive(Default)]
struct Conditions {
    /// By slot. A link between two slots takes the longer of their round trips.
    round_trips: [Duration; PODS],
    /// Each message is late by a random part of this.
    jitter: Duration,
    /// The slot that is cut off from the other pods, but not from clients.
    isolated: Option<usize>,
    /// The slot of the Service's next connection.
    next_backend: AtomicUsize,
    names: BTreeMap<String, Ipv4Addr>,
    dns_delay: Duration,
}

impl Pods {
    /// Builds the network. Pod `i` has slot `i`, and all links are instant.
    pub async fn new() -> Self {
        let (network, conditions) = (Network::new(PODS), Arc::<Mutex<Conditions>>::default());
        let hosts: Vec<IpAddr> = (0..PODS).map(|slot| network.address(slot).parse().expect("an address")).collect();
        let (mut forwarders, rng) = (Vec::new(), Rng::from_environment());
        for slot in 0..PODS {
            let address = SocketAddr::from((network.add_own_address(FORWARDERS + slot), 2380));
            let (conditions, hosts, rng) = (conditions.clone(), hosts.clone(), rng.clone());
            let route = move |caller: SocketAddr| {
                let from = hosts.iter().position(|host| *host == caller.ip()).unwrap_or(slot);
                let (conditions, rng) = (conditions.clone(), rng.clone());
                let delay = Arc::new(move |_: &[u8]| conditions.lock().delay(from, slot, &rng));
                Route { to: SocketAddr::new(hosts[slot], 2380), delay }
            };
            forwarders.push(Forwarder::open(address, route).await.expect("listen for a pod"));
        }
        let (services, seen) = (network.add_own_address(SERVICES), conditions.clone());
        let in_turn = move |_| {
            let slot = seen.lock().next_backend.fetch_add(1, Ordering::Relaxed) % PODS;
            Route { to: SocketAddr::new(hosts[slot], 2379), delay: Arc::new(|_| Duration::ZERO) }
        };
        forwarders.push(Forwarder::open((services, 2379).into(), in_turn).await.expect("listen for clients"));
        let mut dns = JoinSet::new();
        dns.spawn(serve_dns(UdpSocket::bind((services, 53)).await.expect("listen for DNS"), conditions.clone()));
        let pods =
            Self { conditions, slots: std::array::from_fn(|pod| pod), _forwarders: forwarders, _dns: dns, network };
        pods.update_dns();
        pods
    }

    /// A cluster of these pods, which do not run yet. The pods differ only in their names.
    pub fn cluster(&self, extra: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(PODS, &[extra, &DEFAULT_ELECTIONS].concat());
        let (resolver, program) = (cluster.dir().join("resolv.conf"), cluster.dir().join("pod"));
        std::fs::write(&resolver, format!("nameserver {}\n", self.network.host(SERVICES))).expect("write a file");
        // `ip netns exec` gives the process mounts of its own.
        let script = format!(
            "#!/bin/sh\nmount --bind '{}' /etc/resolv.conf && exec '{}' \"$@\"\n",
            resolver.display(),
            binary().display()
        );
        std::fs::write(&program, script).expect("write a file");
        std::fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("make it a program");
        for (pod, place) in cluster.places.iter_mut().enumerate() {
            place.program.clone_from(&program);
            place.peer = format!("{}:2380", Self::name(pod));
            place.peer_listen = Some("0.0.0.0:2380".to_owned());
        }
        self.place(&mut cluster);
        cluster
    }

    /// The host name of a pod.
    pub fn name(pod: usize) -> String {
        format!("n{}.{DOMAIN}", pod + 1)
    }

    /// The address of the Service, which gives each connection to the next pod.
    pub fn service(&self) -> String {
        format!("{}:2379", self.network.host(SERVICES))
    }

    /// The Service gives its next connection to this pod.
    pub fn serve_next_by(&self, pod: usize) {
        self.conditions.lock().next_backend.store(self.slots[pod], Ordering::Relaxed);
    }

    /// Gives two pods each other's addresses from their next start. Neither may run.
    pub fn swap(&mut self, cluster: &mut Cluster, one: usize, other: usize) {
        self.slots.swap(one, other);
        self.place(cluster);
    }

    fn place(&self, cluster: &mut Cluster) {
        for (place, slot) in cluster.places.iter_mut().zip(self.slots) {
            place.client = format!("{}:2379", self.network.address(slot));
            place.namespace = Some(self.network.namespace(slot));
        }
    }

    /// DNS gives the present addresses from now on.
    pub fn update_dns(&self) {
        let record = |(pod, slot)| (Self::name(pod) + ".", self.network.host(FORWARDERS + slot));
        self.conditions.lock().names = self.slots.into_iter().enumerate().map(record).collect();
    }

    pub fn delay_dns(&self, delay: Duration) {
        self.conditions.lock().dns_delay = delay;
    }

    /// Sets the round trip of each pod to the others. Each message is late by up to `jitter` besides.
    pub fn set_round_trips(&self, round_trips: [Duration; PODS], jitter: Duration) {
        let mut conditions = self.conditions.lock();
        conditions.jitter = jitter;
        for (slot, round_trip) in self.slots.into_iter().zip(round_trips) {
            conditions.round_trips[slot] = round_trip;
        }
    }

    /// Cuts a pod off from the other pods, but not from clients.
    pub fn isolate(&self, pod: usize) {
        self.conditions.lock().isolated = Some(self.slots[pod]);
    }
}

impl Conditions {
    fn delay(&self, from: usize, to: usize, rng: &Rng) -> Duration {
        if self.isolated.is_some_and(|slot| slot == from || slot == to) {
            return Duration::from_hours(1);
        }
        let jitter_ms = u64::try_from(self.jitter.as_millis()).expect("a short time");
        self.round_trips[from].max(self.round_trips[to]) / 2 + rng.between_ms(0, jitter_ms)
    }

    fn answer(&self, query: &[u8]) -> Option<Vec<u8>> {
        let query = Message::from_vec(query).ok()?;
        let question = query.queries.first()?.clone();
        let mut answer = Message::response(query.metadata.id, OpCode::Query);
        answer.metadata.recursion_available = true;
        match self.names.get(&question.name().to_ascii()) {
            Some(address) if question.query_type() == RecordType::A => {
                answer.add_answer(Record::from_rdata(question.name().clone(), 0, RData::A((*address).into())));
            }
            Some(_) => {}
            None => answer.metadata.response_code = ResponseCode::NXDomain,
        }
        answer.add_query(question);
        answer.to_vec().ok()
    }
}

async fn serve_dns(socket: UdpSocket, conditions: Arc<Mutex<Conditions>>) {
    let (socket, mut query, mut answering) = (Arc::new(socket), [0; 512], JoinSet::new());
    while let Ok((length, caller)) = socket.recv_from(&mut query).await {
        let Some(answer) = conditions.lock().answer(&query[..length]) else { continue };
        let (socket, delay) = (socket.clone(), conditions.lock().dns_delay);
        while answering.try_join_next().is_some() {}
        answering.spawn(async move {
            tokio::time::sleep(delay).await;
            socket.send_to(&answer, caller).await
        });
    }
}
