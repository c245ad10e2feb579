//! One session of each API. Each owns a key, and must outlive all restarts of an upgrade.
//!
//! Invariants:
//! - No session ends by its time, however slow the machine is.

use std::error::Error;
use std::time::Duration;

use quorate::{Client, LockGuard};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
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
    zookeeper: ConnectRequest,
    consul: String,
}

impl Sessions {
    pub async fn open(cluster: &Cluster) -> Self {
        let ttl = Duration::from_secs(TTL_SECONDS.unsigned_abs());
        let native = cluster.client().await.lock(LOCK).ttl(ttl).acquire().await.unwrap();
        let mut client = etcd_client(cluster, 0).await;
        let etcd = client.lease_grant(TTL_SECONDS, None).await.unwrap().id();
        client.put(ETCD_KEY, "", Some(etcd_client::PutOptions::new().with_lease(etcd))).await.unwrap();
        let mut connection = zookeeper::session(cluster.zookeeper(0)).await.unwrap();
        connection.call(&Request::Create(Create::new(NODE, None, Mode::Ephemeral))).await.unwrap().result.unwrap();
        let web = Web::new(cluster.consul(0));
        let session = format!(r#"{{"TTL": "{TTL_SECONDS}s", "Behavior": "delete", "LockDelay": "0s"}}"#);
        let consul = web.ok("PUT /v1/session/create", session).await["ID"].as_str().unwrap().to_owned();
        assert_eq!(web.ok(&format!("PUT {CONSUL_KEY}?acquire={consul}"), "").await, true);
        Self { native, etcd, zookeeper: connection.resume_request(), consul }
    }

    /// Renews each session at each member. Only the native client repeats a call during an election by itself.
    pub async fn assert_alive(&self, cluster: &Cluster) {
        self.native.check().unwrap();
        for member in cluster.running() {
            until("the renewal of all sessions", || self.renew(cluster, member)).await;
        }
    }

    /// Ends the sessions, which must still be alive. Their keys must go with them.
    pub async fn close(self, cluster: &Cluster) {
        self.assert_alive(cluster).await;
        let (client, Self { native, etcd, zookeeper: resume, consul }) = (cluster.client().await, self);
        native.release().await.unwrap();
        until("the end of the keys of the sessions", || async {
            // These calls fail during an election, and after an earlier attempt has succeeded.
            let _ = etcd_client(cluster, 0).await.lease_revoke(etcd).await;
            if let Ok(mut connection) = zookeeper::connect(cluster.zookeeper(0), &resume).await {
                let _ = connection.call(&Request::CloseSession).await;
            }
            Web::new(cluster.consul(0)).text(&format!("PUT /v1/session/destroy/{consul}"), "").await;
            let left = [client.stat("/sessions").await.unwrap(), client.stat(NODE).await.unwrap()];
            if left.iter().all(|stat| stat.kv.is_none() && stat.directory.is_none()) { Ok(()) } else { Err(left) }
        })
        .await;
    }

    /// Renews each session at one member, and reads its key there.
    async fn renew(&self, cluster: &Cluster, member: usize) -> Result<(), Box<dyn Error>> {
        let client = Client::builder().endpoints([&cluster.places[member].client]).build()?;
        client.lease_keep_alive(self.native.lease()).await?;
        let holder = client.get(self.native.key().to_vec()).await?.kv.unwrap();
        assert_eq!(holder.lease, Some(self.native.lease()));

        let mut client = etcd_client(cluster, member).await;
        // This call sends a keep-alive, and fails if the lease has ended.
        client.lease_keep_alive(self.etcd).await?;
        assert_eq!(client.get(ETCD_KEY, None).await?.kvs()[0].lease(), self.etcd);

        let Self { zookeeper: resume, consul, .. } = self;
        let mut connection = zookeeper::connect(cluster.zookeeper(member), resume).await?;
        let node = connection.call(&Request::Exists { path: NODE.to_owned(), watch: false }).await?.result.unwrap();
        assert_eq!(node.stat().unwrap().ephemeral_owner, resume.session_id);

        // Both answers name the session.
        for request in [format!("PUT /v1/session/renew/{consul}"), format!("GET {CONSUL_KEY}")] {
            let (status, text) = Web::new(cluster.consul(member)).text(&request, "").await;
            if status != 200 || !text.contains(consul) {
                return Err(format!("{request}: {status} {text}").into());
            }
        }
        Ok(())
    }
}

async fn etcd_client(cluster: &Cluster, member: usize) -> etcd_client::Client {
    etcd_client::Client::connect([&cluster.places[member].client], None).await.unwrap()
}
