//! A leader is paused while it replicates a write. Meanwhile the other members elect a new leader, which acknowledges
//! another write. When the old leader continues, it receives responses of its followers from before the pause. They do
//! not prove that it still leads, so it must not answer the reads that wait for it.
//!
//! Invariants:
//! - There is one write at a time. Under load, further writes of the old leader would hide the error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate::Client;
use quorate_chaos::Rng;

use crate::cluster::Cluster;
use crate::findings::Findings;

/// The number of reads through each API that wait for the old leader.
const READS: usize = 4;
/// The deadline of calls to running members. It is longer than an election.
const PATIENCE: Duration = Duration::from_secs(20);
/// The deadline of the reads. The old leader continues before that.
const READ_PATIENCE: Duration = Duration::from_secs(2);

/// Pauses one leader after the other for `time` in total.
pub async fn trial(cluster: &mut Cluster, rng: &Rng, time: Duration, key: &str) -> Findings {
    let ends = Instant::now() + time;
    let mut findings = Findings::default();
    let mut clients = Vec::new();
    for place in &cluster.places {
        let etcd = etcd_client::Client::connect([&place.client], None).await.expect("make a client of etcd's API");
        let native = Client::builder().endpoints([&place.client]).deadline(PATIENCE).build().expect("make a client");
        clients.push((native, etcd));
    }
    while Instant::now() < ends {
        let leader = cluster.wait_for_leader().await;
        let (native, etcd) = &clients[leader];
        let paused = Arc::new(AtomicBool::new(false));
        let writer = tokio::spawn({
            let (native, key, paused) = (native.clone(), key.to_owned(), paused.clone());
            async move {
                while !paused.load(Ordering::SeqCst) {
                    // The outcome of the last write does not matter.
                    let _ = native.put(key.clone(), "old").deadline(READ_PATIENCE).await;
                }
            }
        });
        // The pause starts at a random moment of a write.
        tokio::time::sleep(rng.between_ms(5, 20)).await;
        cluster.process(leader).pause();
        paused.store(true, Ordering::SeqCst);
        findings.pauses += 1;
        let put = clients[(leader + 1) % clients.len()].0.put(key.to_owned(), "new").await;
        let acknowledged = put.expect("the others elect a leader").header.revision.get();

        let native = (0..READS).map(|_| read(native.clone(), key));
        let etcd = (0..READS).map(|_| read_by_etcd(etcd.clone(), key));
        let resumed = async {
            // All reads have been sent by then.
            tokio::time::sleep(rng.between_ms(5, 50)).await;
            cluster.process(leader).resume();
        };
        let (native, etcd, ()) = tokio::join!(join_all(native), join_all(etcd), resumed);
        for (reader, found) in [("native read", native), ("read by the crate etcd-client", etcd)] {
            for found in found {
                findings.count(&format!("{reader} at a deposed leader"), found.is_some());
                if let Some(found) = found.filter(|found| *found < acknowledged) {
                    findings.missed(reader, key, acknowledged, found);
                }
            }
        }
        writer.await.expect("the writer does not panic");
    }
    findings
}

/// The mod revision of the key; `None`: the read failed.
async fn read(client: Client, key: &str) -> Option<i64> {
    let got = client.get(key.to_owned()).deadline(READ_PATIENCE).await.ok()?;
    Some(got.kv.map_or(0, |kv| kv.mod_revision.get()))
}

async fn read_by_etcd(mut client: etcd_client::Client, key: &str) -> Option<i64> {
    let got = tokio::time::timeout(READ_PATIENCE, client.get(key, None)).await.ok()?.ok()?;
    Some(got.kvs().first().map_or(0, etcd_client::KeyValue::mod_revision))
}
