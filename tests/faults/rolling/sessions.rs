//! One session of each API. Each owns a key, and must outlive all restarts of an upgrade.
//!
//! Invariants:
//! - No session ends by its time, however slow the machine is.

use std::time::Duration;

use quorate::{Client, LockGuard};
use quorate_state::versions::HOLDS;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper;
use quorate_zookeeper_wire::{ConnectRequest, Create, Mode, Request};

const TTL_SECONDS: i64 = 600;
const LOCK: &str = "/sessions/native";
const ETCD_KEY: &str = "/sessions/etcd";
const NODE: &str = "/ephemeral";
const CONSUL_KEY: &str = "/v1/kv/sessions/consul";

pub struct Sessions {
    native: LockGuard,
    etcd: i64,
    /// The sessions of ZooKeeper and of Consul, if the release has these ports.
    others: Option<(ConnectRequest, String)>,
}

impl Sessions {
    pub async fn open(cluster: &Cluster, state_version: u32) -> Self {
        let ttl = Duration::from_secs(TTL_SECONDS.unsigned_abs());
        let native = cluster.client().await.lock(LOCK).ttl(ttl).acquire().await.unwrap();
        let mut client = etcd_client(cluster, 0).await;
        let etcd = client.lease_grant(TTL_SECONDS, None).await.unwrap().id();
        client.put(ETCD_KEY, "", Some(etcd_client::PutOptions::new().with_lease(etcd))).await.unwrap();
        if state_version < HOLDS {
            return Self { native, etcd, others: None };
        }
        let mut connection = zookeeper::session(cluster.zookeeper(0)).await.unwrap();
        connection.call(&Request::Create(Create::new(NODE, None, Mode::Ephemeral))).await.unwrap().result.unwrap();
        let web = Web::new(cluster.consul(0));
        let session = format!(r#"{{"TTL": "{TTL_SECONDS}s", "Behavior": "delete", "LockDelay": "0s"}}"#);
        let consul = web.ok("PUT /v1/session/create", session).await["ID"].as_str().unwrap().to_owned();
        assert_eq!(web.ok(&format!("PUT {CONSUL_KEY}?acquire={consul}"), "").await, true);
        Self { native, etcd, others: Some((connection.resume_request(), consul)) }
    }

    /// Renews each session at each member, and reads its key there.
    pub async fn assert_alive(&self, cluster: &Cluster) {
        self.native.check().unwrap();
        for member in cluster.running() {
            let builder = Client::builder().endpoints([&cluster.places[member].client]).deadline(PATIENCE);
            let client = builder.build().unwrap();
            client.lease_keep_alive(self.native.lease()).await.unwrap();
            let holder = client.get(self.native.key().to_vec()).await.unwrap().kv.unwrap();
            assert_eq!(holder.lease, Some(self.native.lease()));

            let mut client = etcd_client(cluster, member).await;
            // This call sends a keep-alive, and fails if the lease has ended.
            client.lease_keep_alive(self.etcd).await.unwrap();
            assert_eq!(client.get(ETCD_KEY, None).await.unwrap().kvs()[0].lease(), self.etcd);

            let Some((resume, consul)) = &self.others else { continue };
            let exists = Request::Exists { path: NODE.to_owned(), watch: false };
            let node = resumed(cluster, member, resume).await.call(&exists).await.unwrap().result.unwrap();
            assert_eq!(node.stat().unwrap().ephemeral_owner, resume.session_id);

            let web = Web::new(cluster.consul(member));
            web.ok(&format!("PUT /v1/session/renew/{consul}"), "").await;
            assert_eq!(web.ok(&format!("GET {CONSUL_KEY}"), "").await[0]["Session"], **consul);
        }
    }

    /// Ends the sessions, which must still be alive. Their keys must go with them.
    pub async fn close(self, cluster: &Cluster) {
        self.assert_alive(cluster).await;
        self.native.release().await.unwrap();
        etcd_client(cluster, 0).await.lease_revoke(self.etcd).await.unwrap();
        if let Some((resume, consul)) = &self.others {
            resumed(cluster, 0, resume).await.call(&Request::CloseSession).await.unwrap().result.unwrap();
            Web::new(cluster.consul(0)).ok(&format!("PUT /v1/session/destroy/{consul}"), "").await;
        }
        let client = cluster.client().await;
        for path in ["/sessions", NODE] {
            until("the end of the keys of the sessions", || async {
                let stat = client.stat(path).await.unwrap();
                if stat.kv.is_none() && stat.directory.is_none() { Ok(()) } else { Err(stat) }
            })
            .await;
        }
    }
}

async fn etcd_client(cluster: &Cluster, member: usize) -> etcd_client::Client {
    etcd_client::Client::connect([&cluster.places[member].client], None).await.unwrap()
}

/// A member closes the connection while it knows no leader, and ZooKeeper's clients try again.
async fn resumed(cluster: &Cluster, member: usize, resume: &ConnectRequest) -> zookeeper::Connection {
    until("a resumed session", || zookeeper::connect(cluster.zookeeper(member), resume)).await
}
