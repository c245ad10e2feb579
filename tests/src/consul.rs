//! Consul 1.7.3 as a process, for comparison with Quorate's Consul port, and its command line for either.
//!
//! Invariants:
//! - Each instance has its own directory and loopback address. Dropping it kills the process and removes the directory.
//! - Consul talks only to addresses that the test gives it. It does not check for updates.

use std::path::PathBuf;

use tempfile::TempDir;
use tokio::process::Command;

use crate::address::{at, loopback};
use crate::foreign::installed;
use crate::process::Process;
use crate::wait::until;
use crate::web::Web;

/// The name of the node that is Consul's server.
pub const NODE: &str = "n1";

const SETTINGS: &str = "disable_update_check=true ports{grpc=-1 serf_wan=-1 dns=-1} connect{enabled=false}";

/// A running Consul agent. Its data is in memory.
pub struct Reference {
    // The process ends before its directory is removed.
    _process: Process,
    address: String,
    _dir: TempDir,
}

impl Reference {
    /// Installs Consul if it is missing, starts it, and waits until it can create sessions.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// The same with more flags for `consul agent`, such as `-hcl` and a text.
    pub async fn start_with(flags: &[&str]) -> Self {
        install().await;
        crate::turn::for_members(1);
        Self::launch(NODE, flags).await
    }

    /// Starts the agent of another node, as a client of this server.
    pub async fn add_node(&self, name: &str, flags: &[&str]) -> Self {
        let (server, _) = self.address.rsplit_once(':').expect("a port");
        Self::launch(name, &[&["-server=false", "-join", server], flags].concat()).await
    }

    async fn launch(node: &str, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("make a directory");
        let ip = loopback();
        let (host, address) = (ip.to_string(), at(ip, 8500));
        let agent = ["agent", "-dev", "-log-level", "warn", "-node", node, "-bind", &host, "-client", &host];
        let mut arguments: Vec<String> =
            [&agent[..], &["-hcl", SETTINGS], flags].concat().into_iter().map(str::to_owned).collect();
        // Only a server runs without a directory.
        arguments.extend((node != NODE).then(|| format!("-data-dir={}", dir.path().join("data").display())));
        let mut process = Process::start_program(&program(), &arguments, &dir.path().join("consul.log"));
        let web = Web::new(&address);
        // A session needs the check `serfHealth`, which the leader registers after its election.
        until("Consul to register its node", || {
            assert_eq!(process.ended(), None, "Consul has ended:\n{}", process.output());
            async {
                let said = web.send(&format!("GET /v1/health/node/{node}"), "").await?.rest().await?;
                if said.contains("serfHealth") { Ok(()) } else { Err(said) }
            }
        })
        .await;
        Self { _process: process, address, _dir: dir }
    }

    /// `host:port` of the HTTP API.
    pub fn address(&self) -> &str {
        &self.address
    }
}

/// Installs Consul, unless it is there.
pub async fn install() {
    crate::foreign::install_only("consul").await;
}

/// The installed `consul` program.
pub fn program() -> PathBuf {
    installed().join("consul/bin/consul")
}

/// The `consul` command for the API at `address`, without the Consul settings of the person who runs the tests.
pub fn command(address: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program());
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CONSUL_")) {
        command.env_remove(name);
    }
    command.args(arguments).env("CONSUL_HTTP_ADDR", address).env("CHECKPOINT_DISABLE", "1");
    command
}
