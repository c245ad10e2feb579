//! More clients than a member may have open files.

use std::io::Read as _;
use std::net::TcpStream;
use std::time::Duration;

use quorate::{Client, ClientBuilder};
use quorate_server::open_files::raise_limit;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::Process;
use quorate_tests::wait::until;

const FILES: u32 = 1_024;
const CLIENTS: usize = 2_000;

fn of(endpoints: &[String]) -> Client {
    ClientBuilder::default().endpoints(endpoints).deadline(Duration::from_secs(5)).build().unwrap()
}

/// Idle clients once took all files of a member. `RocksDB` could not open its next file, the member ended, and the
/// clients moved to the next member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_refuses_clients_before_it_runs_out_of_files() {
    raise_limit();
    // Frequent snapshots need new files.
    let mut cluster = Cluster::prepare(3, &["--snapshot-log-bytes", "1048576"]).await;
    for i in 0..3 {
        let output = cluster.dir().join(format!("{}.log", cluster.places[i].name));
        // A member that does not raise its soft limit serves too few clients.
        cluster.processes[i] = Some(Process::start_with_files([FILES / 4, FILES], &cluster.arguments(i), &output));
    }
    cluster.wait_for_leader().await;
    let full = &cluster.endpoints()[..1];
    let before = of(full);
    before.put("/a", "before").await.unwrap();

    let clients: Vec<_> = (0..CLIENTS).map(|_| TcpStream::connect(&cluster.places[0].client).unwrap()).collect();
    let refused = |mut client: &TcpStream| {
        client.set_nonblocking(true).unwrap();
        client.read(&mut [0; 256]).is_ok()
    };
    let served = until("the member to refuse clients", || async {
        let served = clients.iter().filter(|client| !refused(client)).count();
        if served <= FILES as usize / 2 { Ok(served) } else { Err(served) }
    })
    .await;
    assert!(served > FILES as usize / 4, "only {served} clients are served");

    let error = of(full).get("/a").await.unwrap_err().to_string();
    assert!(error.contains("use another member"), "{error}");
    let after = of(&cluster.endpoints());
    for n in 0..40 {
        before.put(format!("/b/{n}"), vec![7; 1 << 20]).await.unwrap();
        after.put("/a", n.to_string()).await.unwrap();
    }
    drop(clients);
    until("the member to accept clients again", || async {
        of(full).get("/a").await.map_err(|error| error.to_string())
    })
    .await;
    for i in 0..3 {
        cluster.stop(i);
    }
}
