//! A dropped client leaves no connection at the members, whatever it was used for.
//!
//! The soak test found this: its members had more connections after each minute.

use std::time::Duration;

use futures::StreamExt as _;
use quorate::{Client, ErrorKind, Revision};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;

/// The ways to use a client.
const USES: [&str; 7] = ["reads", "writes", "status", "watch", "lease", "lock", "lock given up"];

async fn use_for(client: Client, what: &str) {
    match what {
        "reads" => drop(client.get("/a").await.unwrap()),
        "writes" => drop(client.put("/a", "1").await.unwrap()),
        "status" => drop(client.status_of_all().await),
        "watch" => {
            let mut stream = client.watch("/").subtree().from(Revision(2)).start().await.unwrap();
            stream.next().await.unwrap().unwrap();
        }
        "lease" => {
            let guard = client.lease(Duration::from_secs(10)).grant().await.unwrap();
            guard.revoke().await.unwrap();
        }
        "lock" => {
            let guard = client.lock("one").acquire().await.unwrap();
            guard.release().await.unwrap();
        }
        _ => {
            let guard = client.lock("two").acquire().await.unwrap();
            let other = client.lock("two").wait(Duration::from_millis(50)).acquire().await;
            assert_eq!(other.unwrap_err().kind(), ErrorKind::Retry, "the lock is taken");
            drop(guard);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_client_leaves_no_connection() {
    let mut cluster = Cluster::start(1).await;
    cluster.client().await.put("/a", "0").await.unwrap();
    for what in USES {
        let before = cluster.process(0).open_files();
        for _ in 0..20 {
            use_for(cluster.client().await, what).await;
        }
        until(&format!("the connections to end of clients that were used for {what}"), || {
            let open = cluster.process(0).open_files();
            async move { if open < before + 10 { Ok(()) } else { Err(format!("{before} open before, {open} after")) } }
        })
        .await;
        println!("{what}: {before} open files before, {} after", cluster.process(0).open_files());
    }
}
