//! Members of ZooKeeper: their configuration, their Java arguments, and what they report.
//!
//! Invariants:
//! - The settings are those of ZooKeeper's `zoo_sample.cfg` and `zkServer.sh`, so every write is synced. Only the limit of
//!   connections per host and the admin server are off.

use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Member;
use crate::failure::{Failure, Result, io, wrong};
use crate::load::with_timeout;
use crate::plan::ZOOKEEPER_HEAP_MIB;

pub const JAVA: &str = "java";
const ELECTION_PORT: u16 = 3888;

/// What a serving member reports about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Role {
    pub is_leader: bool,
    /// Grows with each election, like a Raft term.
    pub epoch: u64,
}

/// Creates the data directory of member `i`, with its id and its configuration.
pub fn configure(members: &[Member], i: usize) -> Result<()> {
    let member = &members[i];
    let client = member.zookeeper_address();
    let mut lines = vec![
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false".to_owned(),
        format!("dataDir={}", member.data.display()),
        format!("clientPortAddress={}\nclientPort={}", client.ip(), client.port()),
    ];
    lines.extend((1..).zip(members).map(|(id, one)| format!("server.{id}={}:{ELECTION_PORT}", one.peer_address())));
    std::fs::create_dir(&member.data)
        .and_then(|()| std::fs::write(member.data.join("myid"), (i + 1).to_string()))
        .and_then(|()| std::fs::write(member.data.join("zoo.cfg"), lines.join("\n")))
        .map_err(io(format!("cannot configure ZooKeeper in {}", member.data.display())))
}

/// The arguments of `java` for a member.
pub fn arguments(jars: &Path, member: &Member) -> Vec<String> {
    vec![
        format!("-Xmx{ZOOKEEPER_HEAP_MIB}m"),
        "-XX:+ExitOnOutOfMemoryError".to_owned(),
        // ZooKeeper looks up the names of its peers' addresses. A slow DNS server must not delay its elections.
        "-Djdk.net.hosts.file=/etc/hosts".to_owned(),
        class_path(jars),
        "org.apache.zookeeper.server.quorum.QuorumPeerMain".to_owned(),
        member.data.join("zoo.cfg").display().to_string(),
    ]
}

fn class_path(jars: &Path) -> String {
    format!("--class-path={}/*", jars.display())
}

/// The versions of ZooKeeper and Java, and the heap.
pub fn version(jars: &Path) -> Result<String> {
    let zookeeper = output_of(JAVA, &[&class_path(jars), "org.apache.zookeeper.version.VersionInfoMain"])?;
    let number = zookeeper.split_whitespace().skip_while(|word| *word != "version").nth(1).unwrap_or_default();
    let java = java_version()?;
    Ok(format!("ZooKeeper {number} ({java}, -Xmx{ZOOKEEPER_HEAP_MIB}m)"))
}

pub fn java_version() -> Result<String> {
    Ok(output_of(JAVA, &["--version"])?.split_whitespace().take(2).collect::<Vec<_>>().join(" "))
}

/// The bytes of all reachable objects. This forces a full garbage collection, and needs `jcmd` of the JDK.
pub fn live_heap_bytes(pid: u32) -> Result<u64> {
    let histogram = output_of("jcmd", &[&pid.to_string(), "GC.class_histogram"])?;
    let total = histogram.lines().find_map(|line| line.strip_prefix("Total"));
    let bytes = total.and_then(|total| total.split_whitespace().nth(1)?.parse().ok());
    bytes.ok_or_else(|| Failure("the histogram of jcmd has no total".to_owned()))
}

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().map_err(io(format!("cannot run {program}")))?;
    if !output.status.success() {
        return wrong(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Asks a member with the four-letter word `srvr`. Fails while the member does not serve.
pub async fn role(address: SocketAddrV4) -> Result<Role> {
    let ask = async {
        let (mut stream, mut answer) = (TcpStream::connect(address).await?, String::new());
        stream.write_all(b"srvr").await?;
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    let answer = with_timeout(async { ask.await.map_err(io(format!("cannot ask {address}"))) }).await?;
    role_in(&answer).ok_or_else(|| Failure(format!("{address} answered {:?}", answer.trim())))
}

fn role_in(answer: &str) -> Option<Role> {
    let field = |name| answer.lines().find_map(|line| line.strip_prefix(name));
    let zxid = u64::from_str_radix(field("Zxid: 0x")?, 16).ok()?;
    Some(Role { is_leader: field("Mode: ")? == "leader", epoch: zxid >> 32 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_serving_member_has_a_role() {
        let leader = "Outstanding: 0\nZxid: 0x30000001a\nMode: leader\nNode count: 5\n";
        assert_eq!(role_in(leader), Some(Role { is_leader: true, epoch: 3 }));
        assert_eq!(role_in("Zxid: 0x0\nMode: follower\n"), Some(Role { is_leader: false, epoch: 0 }));
        assert_eq!(role_in("This ZooKeeper instance is not currently serving requests\n"), None);
    }
}
