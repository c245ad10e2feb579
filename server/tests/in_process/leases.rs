//! Leases across restarts of a single member.

use std::time::Duration;

use quorate_proto::{LeaseId, v1};
use quorate_server::Server;
use quorate_server::config::{Config, Settings, Source};
use quorate_state::store::Store as _;
use quorate_state::view::View;

use crate::harness::soon;

fn config(dir: &tempfile::TempDir) -> Config {
    let mut settings = Settings::default();
    let data_dir = dir.path().display().to_string();
    for (name, value) in [("data-dir", data_dir.as_str()), ("listen", "127.0.0.1:0"), ("peer-listen", "127.0.0.1:0")] {
        settings.set(name, value, Source::Builder).unwrap();
    }
    settings.resolve().unwrap()
}

async fn leases_of(server: &Server) -> v1::lease_client::LeaseClient<tonic::transport::Channel> {
    v1::lease_client::LeaseClient::connect(format!("http://{}", server.client_address())).await.unwrap()
}

/// Waits until the stored remaining time of the lease is below this limit, and returns it.
async fn noted_below(server: &Server, lease: LeaseId, left_ms: u64) -> u64 {
    let deadline = soon();
    loop {
        let store = server.consensus().store();
        let leases = View::new(store.snapshot()).unwrap().leases(None, 10).unwrap();
        let record =
            leases.iter().find(|(id, _)| *id == lease).map(|(_, record)| record).expect("the lease has not expired");
        if let Some(noted) = record.remaining_ms.filter(|noted| *noted < left_ms) {
            return noted;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "the lease gets its full time again with each start: {record:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A lease of less than a minute got its full time again after each restart. It never expired if its member restarted
/// often enough.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_keeps_its_remaining_time_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::start(config(&dir)).await.unwrap();
    let grant = v1::GrantRequest { lease_id: 7, ttl_ms: 50_000, ..Default::default() };
    leases_of(&server).await.grant(grant).await.unwrap();
    let mut left_ms = 50_000;
    for _ in 0..3 {
        server.stop().await;
        server = Server::start(config(&dir)).await.unwrap();
        let ask = v1::TimeToLiveRequest { lease_id: 7, ..Default::default() };
        let left = leases_of(&server).await.time_to_live(ask).await.unwrap().into_inner();
        assert_eq!(left.granted_ttl_ms, 50_000);
        assert!(left.remaining_ms <= left_ms, "{left:?}, but {left_ms} ms were stored");
        left_ms = noted_below(&server, LeaseId::new(7).unwrap(), left_ms).await;
    }
    server.stop().await;
}
