//! Debian's etcd as a process, for comparison with Quorate's etcd API.
//!
//! Invariants:
//! - Each instance has its own directory and loopback addresses. Both are released on drop.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_proto::etcd::etcdserverpb::StatusRequest;
use quorate_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::address::{at, loopback};
use crate::wait::until;

/// The free memory that etcd needs in `/dev/shm`: it reserves 64 MiB for each file of its log.
const MEMORY_FREE_BYTES: u64 = 1 << 30;

/// A running etcd with a single member.
pub struct Etcd {
    child: Child,
    endpoint: String,
    version: String,
    output: PathBuf,
    _dir: TempDir,
}

impl Etcd {
    /// Starts etcd with its default settings and waits until it serves.
    pub async fn start() -> Self {
        crate::turn::for_members(1);
        let dir = quick_dir();
        let address = loopback();
        let (client, peer) = (format!("http://{}", at(address, 2379)), format!("http://{}", at(address, 2380)));
        let output = dir.path().join("output");
        let file = File::create(&output).expect("make the output file");
        let mut command = Command::new(crate::foreign::program("etcd"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
            command.env_remove(name);
        }
        let child = command
            .args(["--name", "n1", "--logger", "zap", "--data-dir"])
            .arg(dir.path().join("data"))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("n1={peer}")])
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("clone the output file"))
            .stderr(file)
            .spawn()
            .expect("start etcd: `scripts/setup tests` installs it");
        let mut etcd = Self { child, endpoint: client, version: String::new(), output, _dir: dir };
        etcd.version = etcd.wait().await;
        etcd
    }

    async fn wait(&self) -> String {
        until("etcd to serve", || async {
            let channel = channel(&self.endpoint).await?;
            let answer = MaintenanceClient::new(channel).status(StatusRequest {}).await;
            let status = answer.map_err(|status| status.to_string())?.into_inner();
            if status.leader == 0 { Err("no leader".to_owned()) } else { Ok(status.version) }
        })
        .await
    }

    /// `http://address:port` for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The version, such as `3.4.23`.
    pub fn version(&self) -> &str {
        &self.version
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let text = std::fs::read_to_string(&self.output).unwrap_or_default();
            let mut lines = text.lines().skip_while(|line| !line.starts_with("panic")).take(20).peekable();
            if lines.peek().is_some() {
                eprintln!("--- etcd panicked ---\n{}", lines.collect::<Vec<_>>().join("\n"));
            }
        }
    }
}

/// Connects to a server of etcd's API.
pub async fn channel(endpoint: &str) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(endpoint.to_owned()).map_err(|error| error.to_string())?;
    endpoint.connect_timeout(Duration::from_secs(5)).connect().await.map_err(|error| error.to_string())
}

/// A directory in memory if there is enough space. The tests compare responses, not disks.
fn quick_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let free = rustix::fs::statvfs(memory).map_or(0, |stat| stat.f_bavail * stat.f_frsize);
    if free >= MEMORY_FREE_BYTES
        && let Ok(dir) = tempfile::tempdir_in(memory)
    {
        return dir;
    }
    tempfile::tempdir().expect("make a directory")
}
