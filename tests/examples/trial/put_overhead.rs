//! Compares a put through the Rust library with one through the bare stub, at one member.
//!
//! `target/debug/examples/trial put-overhead [puts]` after a build of the workspace.
//!
//! Invariants:
//! - Both clients take turns, so that a busy machine slows them alike.

use std::time::{Duration, Instant};

use quorate_proto::v1::PutRequest;
use quorate_proto::v1::kv_client::KvClient;
use quorate_tests::cluster::Cluster;

const KEY: &str = "/bench";
const VALUE: &[u8] = &[7; 256];

#[tokio::main]
pub async fn run() {
    let puts = std::env::args().nth(2).map_or(2_000, |puts| puts.parse::<usize>().expect("a number")).max(1);
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut stub = KvClient::connect(format!("http://{}", cluster.places[0].client)).await.expect("a connection");
    let (mut of_library, mut of_stub) = (Vec::new(), Vec::new());
    for _ in 0..puts {
        of_library.push(timed(async { client.put(KEY, VALUE).await.expect("a put of the library") }).await);
        let request = PutRequest { key: KEY.into(), value: VALUE.into(), ..PutRequest::default() };
        of_stub.push(timed(async { stub.put(request).await.expect("a put of the stub") }).await);
    }
    let (library, stub) = (median(of_library), median(of_stub));
    let ratio = library.div_duration_f64(stub);
    println!("median of {puts} puts: library {library:.2?}, stub {stub:.2?}, ratio {ratio:.2}");
}

async fn timed(put: impl Future) -> Duration {
    let began = Instant::now();
    put.await;
    began.elapsed()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
