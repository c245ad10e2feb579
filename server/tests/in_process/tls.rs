//! Members with TLS on both ports: a new cluster, a member that joins, and a cluster that changes to TLS step by step.
//!
//! Invariants:
//! - All members listen on one loopback address, which their certificates name.

use std::net::SocketAddrV4;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::tls::Tls;
use quorate_base::tls::folder::PortKind;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::kv_client::KvClient;
use quorate_server::Server;
use quorate_server::config::{Config, PortTls, Start};
use quorate_tests::address::free;
use quorate_tests::certificates::Authority;
use quorate_tests::wait::until;
use tonic::transport::{Channel, Endpoint};

use crate::harness::with_timeout;

/// How a member uses TLS, on both ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Off,
    Optional,
    Required,
}

/// The addresses and directories of members.
struct Places {
    dir: tempfile::TempDir,
    /// The client address and the peer address of each member.
    addresses: Vec<(SocketAddrV4, SocketAddrV4)>,
}

impl Places {
    fn new(count: usize) -> Self {
        let places =
            Self { dir: tempfile::tempdir().unwrap(), addresses: (0..count).map(|_| (free(), free())).collect() };
        let host = places.addresses[0].0.ip().to_string();
        Authority::new("CA").write_member(&places.dir.path().join("tls"), &[&host]);
        places
    }

    fn tls(&self, mode: Mode) -> Option<PortTls> {
        let (dir, optional) = (self.dir.path().join("tls"), mode == Mode::Optional);
        (mode != Mode::Off).then_some(PortTls { dir, optional, must_authenticate: true })
    }

    async fn start(&self, i: usize, start: Start, mode: Mode) -> Server {
        let (client, peer) = self.addresses[i];
        let config = Config {
            name: format!("n{i}"),
            data_dir: self.dir.path().join(format!("n{i}")),
            listen: client.to_string(),
            peer_listen: peer.to_string(),
            start,
            disk_reserve_bytes: 1 << 20,
            client_tls: self.tls(mode),
            peer_tls: self.tls(mode),
            ..Config::default()
        };
        Server::start(config).await.unwrap()
    }

    /// Starts the first three members as a new cluster.
    async fn start_three(&self, mode: Mode) -> Vec<Server> {
        let listed = self.addresses[..3].iter().enumerate().map(|(i, (_, peer))| (format!("n{i}"), peer.to_string()));
        let start = Start::Cluster(listed.collect());
        join_all((0..3).map(|i| self.start(i, start.clone(), mode))).await
    }

    /// A connection to a member. With TLS, it presents a certificate.
    fn channel(&self, i: usize, mode: Mode) -> Channel {
        let tls = Tls::open(PortKind::Clients, self.tls(mode).as_ref()).unwrap();
        let endpoint = Endpoint::new(format!("http://{}", self.addresses[i].0)).unwrap();
        tls.channel(&endpoint, Duration::from_secs(5))
    }

    async fn put(&self, i: usize, mode: Mode, value: &str) -> Result<(), tonic::Status> {
        let put = v1::PutRequest { key: "/a".into(), value: value.to_owned().into(), ..Default::default() };
        KvClient::new(self.channel(i, mode)).put(with_timeout(put, "20S")).await.map(drop)
    }

    async fn get(&self, i: usize, mode: Mode) -> Result<String, String> {
        let get = with_timeout(v1::GetRequest { key: "/a".into(), ..Default::default() }, "20S");
        let answer = KvClient::new(self.channel(i, mode)).get(get).await.map_err(|status| status.to_string())?;
        Ok(String::from_utf8(answer.into_inner().kv.ok_or("no key")?.value.into()).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_tls_forms_grows_and_serves_clients() {
    let places = Places::new(4);
    let mut servers = places.start_three(Mode::Required).await;
    places.put(0, Mode::Required, "1").await.unwrap();
    places.put(0, Mode::Off, "2").await.unwrap_err();

    let join = Start::Join(places.addresses[0].0.to_string());
    servers.push(places.start(3, join, Mode::Required).await);
    assert_eq!(places.get(3, Mode::Required).await.unwrap(), "1");

    let mut members = pb::cluster_client::ClusterClient::new(places.channel(3, Mode::Required));
    let members = members.member_list(pb::MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    let urls: Vec<String> =
        members.into_iter().flat_map(|member| [member.peer_ur_ls, member.client_ur_ls].concat()).collect();
    assert!(urls.len() == 8 && urls.iter().all(|url| url.starts_with("https://")), "{urls:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_changes_to_tls_member_by_member() {
    let places = Places::new(3);
    let mut servers: Vec<Option<Server>> = places.start_three(Mode::Off).await.into_iter().map(Some).collect();
    let mut modes = [Mode::Off; 3];
    for next in [Mode::Optional, Mode::Required] {
        for changed in 0..3 {
            servers[changed].take().unwrap().stop().await;
            servers[changed] = Some(places.start(changed, Start::Single, next).await);
            modes[changed] = next;
            for (i, mode) in modes.into_iter().enumerate() {
                let value = format!("{next:?} {changed} {i}");
                // A write may have an unknown outcome while the members elect a leader.
                until("a write", || places.put(i, mode, &value)).await;
                assert_eq!(places.get((i + 1) % 3, modes[(i + 1) % 3]).await.unwrap(), value);
            }
        }
    }
}

#[tokio::test]
async fn a_member_without_tls_or_users_warns_if_other_machines_reach_it() {
    for (host, is_reachable) in [("127.0.0.1", false), ("0.0.0.0", true)] {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            data_dir: dir.path().join("n1"),
            listen: format!("{host}:0"),
            advertise: Some("127.0.0.1:2379".to_owned()),
            peer_listen: "127.0.0.1:0".to_owned(),
            disk_reserve_bytes: 1 << 20,
            first_access: quorate_server::config::FirstAccess { root_password_file: None, is_open: true },
            ..Config::default()
        };
        let server = Server::start(config).await.unwrap();
        let address = format!("http://127.0.0.1:{}", server.client_address().port());
        let mut admin = AdminClient::connect(address).await.unwrap();
        let alarms = admin.status(v1::StatusRequest {}).await.unwrap().into_inner().alarms;
        for warning in ["without TLS", "access control is disabled"] {
            assert_eq!(alarms.iter().any(|alarm| alarm.contains(warning)), is_reachable, "{alarms:?}");
        }
        server.stop().await;
    }
}
