//! Members on x86-64 and on arm64 in one cluster. `make stage NAME=arm64` builds the program for arm64, and runs it under qemu.

use std::path::{Path, PathBuf};

use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::turn;

use super::{PATIENCE, assert_same_scrubs, end, is_restored_by, lead, restart};
use crate::histories::start;

/// The values of `e_machine` in the header of an ELF file.
const X86_64: u8 = 62;
const ARM64: u8 = 183;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs the program for arm64"]
async fn a_cluster_mixes_x86_64_with_the_arm64_program() {
    turn::half();
    let arm64 = PathBuf::from(std::env::var_os("TEST_ARM64").expect("set TEST_ARM64, or run `make stage NAME=arm64`"));
    assert_eq!([architecture(&binary()), architecture(&arm64)], [X86_64, ARM64]);
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.places[0].program.clone_from(&arm64);
    cluster.run_all().await;
    let run = start(&cluster, PATIENCE).await;
    // Each architecture leads the other one.
    lead(&run, &cluster, 0).await;
    lead(&run, &cluster, 1).await;

    // Each opens the directory of the other one: first after a stop, and then after a kill, with a log to replay.
    for (member, program) in [(1, arm64.clone()), (0, binary())] {
        cluster.places[member].program = program;
        restart(&run, &mut cluster, member).await;
    }
    for (member, program) in [(1, binary()), (2, arm64.clone())] {
        let fault = run.load.recorder().fault(format!("{member} is killed, and changes its architecture"));
        cluster.kill(member);
        cluster.places[member].program = program;
        cluster.run(member);
        run.healed(fault, &cluster).await;
        lead(&run, &cluster, member).await;
    }
    end(run, &cluster).await;
    cluster.assert_same_digests().await;
    assert_same_scrubs(&cluster).await;

    // Each restores a snapshot of the other one, as a copy beside the running cluster.
    for (member, program) in [(0, &arm64), (2, &binary())] {
        is_restored_by(program, &["--copy"], &cluster, member).await;
    }
}

fn architecture(program: &Path) -> u8 {
    std::fs::read(program).unwrap()[18]
}
