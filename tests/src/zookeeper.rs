//! ZooKeeper 3.9.5 as a process, for comparison with Quorate's ZooKeeper port, and connections to either.
//!
//! Invariants:
//! - Each instance has its own directory and loopback address. Dropping it kills the process and removes the directory.

use std::path::Path;

use quorate_zookeeper_wire::{Client, ClientError, ConnectRequest};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::address::free;
use crate::foreign::installed;
use crate::process::Process;
use crate::wait::{PATIENCE, until};

/// Flags that make a JVM start quickly and use little CPU and memory. They do not suit a benchmark.
pub const QUICK_JVM: [&str; 5] =
    ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xshare:auto", "-Xmx256m"];

/// The tests compare replies, not disks. TTL nodes are on, and emptied containers go within a fifth of a second.
const PROPERTIES: [&str; 5] = [
    "-Dzookeeper.forceSync=no",
    "-Dzookeeper.preAllocSize=1024",
    "-Dzookeeper.jmx.log4j.disable=true",
    "-Dzookeeper.extendedTypesEnabled=true",
    "-Dznode.container.checkIntervalMs=200",
];

/// The bounds of the session timeout are Quorate's.
const SETTINGS: &str = "tickTime=500\nminSessionTimeout=1000\nmaxSessionTimeout=600000\nmaxClientCnxns=0\n\
                        admin.enableServer=false\n4lw.commands.whitelist=*\n";

/// The longest session timeout. A test that uses it needs no pings.
pub const TIMEOUT_MS: i32 = 600_000;

/// A session on one connection.
pub type Connection = Client<TcpStream>;

/// A running ZooKeeper with a single server.
pub struct Reference {
    // The process ends before its directory is removed.
    _process: Process,
    address: String,
    _dir: TempDir,
}

impl Reference {
    /// Installs ZooKeeper if it is missing, starts it, and waits until it serves.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// The same with more flags for the JVM, such as `-Dzookeeper.…=…`. They override the defaults.
    pub async fn start_with(flags: &[&str]) -> Self {
        install().await;
        crate::turn::for_members(1);
        let dir = tempfile::tempdir().expect("make a directory");
        let (address, data, file) = (free(), dir.path().join("data"), dir.path().join("zoo.cfg"));
        let (host, port) = (address.ip(), address.port());
        let settings = format!("{SETTINGS}dataDir={}\nclientPortAddress={host}\nclientPort={port}\n", data.display());
        std::fs::write(&file, settings).expect("write the settings");
        let main = ["-cp", &class_path(), "org.apache.zookeeper.server.ZooKeeperServerMain", &file.to_string_lossy()];
        let arguments: Vec<String> =
            [&QUICK_JVM[..], &PROPERTIES, flags, &main].concat().into_iter().map(str::to_owned).collect();
        let mut process = Process::start_program(Path::new("java"), &arguments, &dir.path().join("zookeeper.log"));
        let address = address.to_string();
        until("ZooKeeper to serve", || {
            assert_eq!(process.ended(), None, "ZooKeeper has ended");
            async {
                word(&address, "srvr").await.and_then(|said| if said.contains("Mode:") { Ok(()) } else { Err(said) })
            }
        })
        .await;
        Self { _process: process, address, _dir: dir }
    }

    /// `host:port`, which is also the connect string.
    pub fn address(&self) -> &str {
        &self.address
    }
}

/// Installs Java and the jars of ZooKeeper and Curator, unless they are there.
pub async fn install() {
    crate::foreign::install_only("zookeeper").await;
}

/// The installed jars, for `java -cp`.
pub fn class_path() -> String {
    installed().join("zookeeper/lib/*").display().to_string()
}

/// Opens a new session with the longest timeout.
pub async fn session(address: &str) -> Result<Connection, ClientError> {
    connect(address, &ConnectRequest::new_session(TIMEOUT_MS)).await
}

/// Opens or resumes a session.
pub async fn connect(address: &str, request: &ConnectRequest) -> Result<Connection, ClientError> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    tokio::time::timeout(PATIENCE, Client::connect(stream, request)).await.expect("an answer to the handshake")
}

/// Sends a four-letter word, and returns the answer.
pub async fn word(address: &str, word: &str) -> Result<String, String> {
    let ask = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(word.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    // A starting ZooKeeper may accept a connection and never serve it.
    tokio::time::timeout(PATIENCE / 6, ask).await.map_err(|_| "no answer")?.map_err(|error| error.to_string())
}
