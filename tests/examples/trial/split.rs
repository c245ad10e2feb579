//! Measures the move of a large subtree to a new cluster: the time, and the memory of the command and of the members.
//! A tenth of the keys moves first, so that the two results show what grows with the size.
//!
//! `make trial NAME=split KEYS=1000000`, or `target/debug/examples/trial split [keys] [members of each cluster]` after a build of
//! the workspace.
//!
//! Invariants:
//! - The source restarts before each move, so its peak of memory is not that of the load.
//! - Numbers are printed. Only correctness is asserted.

use std::time::{Duration, Instant};

use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::restart::{fill, memory};

/// The subtree that [`fill`] writes.
const PATH: &str = "/many";
const VALUE_BYTES: usize = 256;
/// An ended process has no peak of memory, so the trial reads it this often.
const LOOK_PAUSE: Duration = Duration::from_millis(5);

#[tokio::main]
pub async fn run() {
    let mut arguments = std::env::args().skip(2).map(|argument| argument.parse::<u64>().expect("a number"));
    let all_keys = arguments.next().unwrap_or(1_000_000);
    let members = usize::try_from(arguments.next().unwrap_or(1)).expect("a small number");

    let mut source = Cluster::start(members).await;
    for keys in [all_keys / 10, all_keys] {
        fill(&source.client().await, keys, VALUE_BYTES).await;
        (0..members).for_each(|i| source.stop(i));
        source.run_all().await;
        let mut destination = Cluster::start_with(members, &["--revision-above", "0"]).await;
        println!("  source before: {}", memory(&mut source));

        let (close_time, _) = measure(&source, &format!("rule close {PATH}")).await;
        let import = format!("import quorate {PATH} --from {}", source.endpoints().join(","));
        let (import_time, peak_bytes) = measure(&destination, &import).await;
        println!("{keys} keys: close {close_time:.2?}, import {import_time:.2?}");
        println!("  command: at most {} MiB resident", peak_bytes >> 20);
        println!("  source: {}", memory(&mut source));
        println!("  destination: {}", memory(&mut destination));

        assert_eq!(destination.client().await.prefix(PATH).count().await.unwrap(), keys);
        destination.assert_same_digests().await;
        measure(&source, &format!("rule open {PATH} --accept-loss")).await;
    }
}

/// Runs a command that must succeed. Returns its time, and its peak of resident memory in bytes.
async fn measure(cluster: &Cluster, line: &str) -> (Duration, u64) {
    let line = format!("{line} --endpoints {}", cluster.endpoints().join(","));
    let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let (began, mut peak_bytes) = (Instant::now(), 0);
    let mut command = Process::start_program(&binary(), &arguments, &cluster.dir().join("commands.log"));
    loop {
        peak_bytes = command.resident_bytes_max().max(peak_bytes);
        if let Some(status) = command.ended() {
            assert!(status.success(), "`{line}` has ended with {status}");
            return (began.elapsed(), peak_bytes);
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}
