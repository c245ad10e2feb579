//! Members of the demo and of `quorate-chaos`: child processes, with their data in a temporary directory.
//!
//! Invariants:
//! - No child outlives its `Members`: `stop` sends SIGTERM, and dropping kills.
//! - A member keeps its addresses and its directory when it restarts.
//! - Each child has its own process group. So Ctrl-C reaches only this process, which then stops the children.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout_at};

use crate::failure::Failure;
use crate::stderr;

/// A member that does not stop within this time is killed.
const STOP_WITHIN: Duration = Duration::from_secs(10);

pub struct MemberProcess {
    pub name: String,
    pub client_address: String,
    peer_address: SocketAddr,
    /// Differs from `peer_address` behind a forwarder.
    peer_listen: SocketAddr,
    forwarder_address: SocketAddr,
    data_dir: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl MemberProcess {
    /// The process id, if the member runs.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Lets the other members reach this one through a forwarder. No member may run yet.
    /// Returns the address of the forwarder, and that of its target.
    pub fn put_behind_forwarder(&mut self) -> (SocketAddr, SocketAddr) {
        self.peer_address = self.forwarder_address;
        (self.forwarder_address, self.peer_listen)
    }

    /// The last lines of the log, which show why a member failed.
    fn log_end(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }

    /// Waits for the end of the process, and kills it at the deadline.
    async fn wait_or_kill(&mut self, deadline: Instant) -> Result<(), Failure> {
        if let Some(mut child) = self.child.take()
            && timeout_at(deadline, child.wait()).await.is_err()
        {
            child.kill().await.map_err(|error| Failure::io("cannot kill a member", &error))?;
        }
        Ok(())
    }
}

pub struct Members {
    pub all: Vec<MemberProcess>,
    program: PathBuf,
    dir: TempDir,
}

impl Members {
    /// Chooses addresses and directories for `count` members, but starts none. `program` is `quorate`.
    pub fn prepare(program: PathBuf, dir_prefix: &str, count: usize) -> Result<Self, Failure> {
        let dir = tempfile::Builder::new().prefix(dir_prefix).tempdir();
        let dir = dir.map_err(|error| Failure::io("cannot create a temporary directory", &error))?;
        let addresses = free_addresses(3 * count).map_err(|error| Failure::io("cannot find free ports", &error))?;
        let member = |(index, own): (usize, &[SocketAddr])| {
            let name = format!("n{}", index + 1);
            MemberProcess {
                client_address: own[0].to_string(),
                peer_address: own[1],
                peer_listen: own[1],
                forwarder_address: own[2],
                data_dir: dir.path().join(&name),
                log: dir.path().join(format!("{name}.log")),
                name,
                child: None,
            }
        };
        let all = addresses.chunks_exact(3).enumerate().map(member).collect();
        Ok(Self { all, program, dir })
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The client addresses, in the order of the members.
    pub fn endpoints(&self) -> Vec<String> {
        self.all.iter().map(|member| member.client_address.clone()).collect()
    }

    /// Starts or restarts a member.
    pub fn start(&mut self, index: usize) -> Result<(), Failure> {
        let cluster: Vec<String> = self.all.iter().map(|m| format!("{}={}", m.name, m.peer_address)).collect();
        let member = &mut self.all[index];
        let log = File::options().create(true).append(true).open(&member.log);
        let log = log.map_err(|error| Failure::io("cannot create a log file", &error))?;
        let mut command = Command::new(&self.program);
        // The members must not inherit the user's settings.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(name);
            }
        }
        command.arg("serve").args(["--name", &member.name]).arg("--data-dir").arg(&member.data_dir);
        command.args(["--listen", &member.client_address, "--peer-listen", &member.peer_listen.to_string()]);
        command.args(["--peer-advertise", &member.peer_address.to_string(), "--cluster", &cluster.join(",")]);
        // Users who try out service discovery register programs on this machine.
        command.args(["--check-networks", "127.0.0.0/8,::1/128,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0).kill_on_drop(true);
        let child = command
            .spawn()
            .map_err(|error| Failure::io(&format!("cannot start {}", self.program.display()), &error))?;
        member.child = Some(child);
        Ok(())
    }

    /// Kills a member with SIGKILL, and waits for its end.
    pub async fn kill(&mut self, index: usize) -> Result<(), Failure> {
        if let Some(mut child) = self.all[index].child.take() {
            child.kill().await.map_err(|error| Failure::io("cannot kill a member", &error))?;
        }
        Ok(())
    }

    pub fn signal(&self, index: usize, signal: Signal) {
        if let Some(pid) = self.all[index].process_id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // This fails if the member has ended by itself.
            let _ = kill_process(pid, signal);
        }
    }

    /// Stops a member with SIGTERM.
    pub async fn stop_one(&mut self, index: usize) -> Result<(), Failure> {
        self.signal(index, Signal::TERM);
        self.all[index].wait_or_kill(Instant::now() + STOP_WITHIN).await
    }

    /// Fails if a member has ended by itself.
    pub fn check_alive(&mut self) -> Result<(), Failure> {
        for member in &mut self.all {
            let ended = member.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = ended {
                return Err(Failure::Failed(format!("member {} ended by itself ({status})", member.name)));
            }
        }
        Ok(())
    }

    /// Prints the end of all logs on stderr.
    pub fn print_log_ends(&self) {
        for member in &self.all {
            stderr::print(format_args!("--- {}, last lines of its log ---\n{}\n", member.name, member.log_end()));
        }
    }

    /// Stops all members with SIGTERM, and removes their directory.
    pub async fn stop(mut self) -> Result<(), Failure> {
        for index in 0..self.all.len() {
            self.signal(index, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_WITHIN;
        for member in &mut self.all {
            // If this fails, dropping the process kills it.
            let _ = member.wait_or_kill(deadline).await;
        }
        self.dir.close().map_err(|error| Failure::io("cannot remove the temporary directory", &error))
    }
}

/// Finds free loopback addresses. All listeners stay open until the end, so that the addresses differ.
fn free_addresses(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<std::io::Result<_>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_member_gets_two_addresses_of_its_own() {
        let members = Members::prepare("quorate".into(), "quorate-demo-", 3).unwrap();
        let addresses: BTreeSet<String> = members
            .all
            .iter()
            .flat_map(|member| [member.client_address.clone(), member.peer_address.to_string()])
            .collect();
        assert_eq!(addresses.len(), 6);
        assert_eq!(members.endpoints().len(), 3);
        assert!(members.dir().is_dir());
    }
}
