//! More clients than a member may have open files.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quorate::{Client, ClientBuilder};
use quorate_base::net::open_files::raise_limit;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::Process;
use quorate_tests::turn;
use quorate_tests::wait::{PATIENCE, until};

const FILES: u32 = 1_024;
const CLIENTS: usize = 2_000;

fn of(endpoints: &[String]) -> Client {
    ClientBuilder::default().endpoints(endpoints).deadline(PATIENCE).build().unwrap()
}

/// A connection that has sent a request. `None`: the member has refused it.
fn served(address: &str) -> Option<TcpStream> {
    ask(TcpStream::connect(address).unwrap())
}

fn ask(mut client: TcpStream) -> Option<TcpStream> {
    let mut status = [0; 12];
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client.write_all(b"GET /version HTTP/1.1\r\n\r\n").ok()?;
    client.read_exact(&mut status).ok()?;
    (&status == b"HTTP/1.1 200").then_some(client)
}

/// Idle clients once took all files of a member. `RocksDB` could not open its next file, the member ended, and the
/// clients moved to the next member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn a_member_refuses_clients_before_it_runs_out_of_files() {
    turn::half();
    raise_limit();
    // Frequent snapshots need new files.
    let mut cluster = Cluster::prepare(3, &["--snapshot-log-bytes", "1048576"]);
    for i in 0..3 {
        let output = cluster.dir().join(format!("{}.log", cluster.places[i].name));
        // A member that does not raise its soft limit serves too few clients.
        cluster.processes[i] = Some(Process::start_with_files([FILES / 4, FILES], &cluster.arguments(i), &output));
    }
    cluster.wait_for_leader().await;
    let full = &cluster.endpoints()[..1];
    let before = of(full);
    before.put("/a", "before").await.unwrap();

    // Connections that send nothing make room for those that do.
    let address = &cluster.places[0].client;
    let silent: Vec<_> = (0..CLIENTS).map(|_| TcpStream::connect(address).unwrap()).collect();
    let clients: Vec<_> = (0..CLIENTS).map_while(|_| served(address)).collect();
    assert!((FILES as usize / 4..=FILES as usize / 2).contains(&clients.len()), "{} are served", clients.len());
    drop(silent);

    // A database may close a file, which leaves room for one more client.
    let clients = std::cell::RefCell::new(clients);
    until("the member to refuse a client", || async {
        clients.borrow_mut().extend(served(address));
        match of(full).get("/a").deadline(Duration::from_secs(2)).await {
            Err(error) if error.to_string().contains("use another member") => Ok(()),
            other => Err(other),
        }
    })
    .await;
    let other_host = tokio::net::TcpSocket::new_v4().unwrap();
    other_host.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let other_host = other_host.connect(address.parse().unwrap()).await.unwrap().into_std().unwrap();
    other_host.set_nonblocking(false).unwrap();
    assert!(ask(other_host).is_some(), "only the address with the most connections is refused");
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
