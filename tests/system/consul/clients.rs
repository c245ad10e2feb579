//! Consul's unmodified clients: the `consul` command, Prometheus, Go's `api` package, py-consul and node-consul.
//! tests/conformance/consul has their programs.
//!
//! Invariants:
//! - The configurations of the balancer and of Prometheus are those of docs/move/consul.md, with other addresses.

mod dns;
mod faults;
mod secured;
mod servers;

use std::path::Path;

use quorate_tests::{consul, foreign, turn};

use crate::documents::{CONSUL, root, run, three_members};

fn manual() -> String {
    std::fs::read_to_string(root().join(CONSUL)).unwrap()
}

#[tokio::test]
#[ignore = "slow: needs Consul and HAProxy"]
async fn each_command_of_the_manual_works_as_it_stands() {
    foreign::install().await;
    turn::half();
    run_guide(&root()).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Runs the guide for Consul's users. `manual` is the folder above `docs/`.
pub fn run_guide(manual: &Path) -> Result<(), String> {
    let program = consul::program();
    let programs = format!("PATH={}:$PATH:/usr/sbin", program.parent().unwrap().display());
    // The last job ends a manual that hangs.
    let prelude = format!(
        "{programs}\nunset ${{!CONSUL_@}}\nexport CHECKPOINT_DISABLE=1\n{}\n{{ sleep 120; kill $$; }} &",
        three_members(manual)
    );
    let document = manual.join(CONSUL);
    run(&document, &std::fs::read_to_string(&document).unwrap(), &prelude)
}
