//! `quorate agent` as a process.
//!
//! Invariants:
//! - An agent keeps its address and its directories across restarts. Dropping it kills the process.

use std::future::ready;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::address::loopback;
use crate::process::{Process, binary};
use crate::wait::until;
use crate::web::Web;

pub struct Agent {
    /// The program of its next start.
    pub program: PathBuf,
    // The process ends before its directory is removed.
    process: Option<Process>,
    address: String,
    namespace: Option<String>,
    flags: Vec<String>,
    starts: usize,
    dir: TempDir,
}

impl Agent {
    /// Prepares an agent with its own loopback address, and does not start it.
    pub fn new(name: &str, endpoints: &[String]) -> Self {
        let dir = tempfile::tempdir().expect("make a directory");
        std::fs::create_dir(dir.path().join("config")).expect("make a directory");
        let flags = vec![format!("--name={name}"), format!("--endpoints={}", endpoints.join(","))];
        Self {
            program: binary(),
            process: None,
            address: loopback().to_string(),
            namespace: None,
            flags,
            starts: 0,
            dir,
        }
    }

    /// The agent listens at `address` in a network namespace.
    #[must_use]
    pub fn in_namespace(self, namespace: String, address: &str) -> Self {
        Self { namespace: Some(namespace), address: address.to_owned(), ..self }
    }

    #[must_use]
    pub fn with(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// A path beside the directories `config` and `data`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a service file.
    pub fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path("config").join(file), text).expect("write a service file");
    }

    /// Kills the running process, and starts another one with a new log.
    pub fn spawn(&mut self) {
        self.process = None;
        self.starts += 1;
        let own = [
            "agent".to_owned(),
            format!("--data-dir={}", self.path("data").display()),
            format!("--config-dir={}", self.path("config").display()),
            format!("--address={}", self.address),
            format!("--listen={}", self.http()),
            format!("--dns-listen={}", self.dns()),
        ];
        let (arguments, log) = ([&own[..], &self.flags].concat(), self.path(&format!("agent-{}.log", self.starts)));
        self.process = Some(match &self.namespace {
            Some(namespace) => {
                let enter = ["netns", "exec", namespace, &self.program.to_string_lossy()].map(str::to_owned);
                Process::start_program(Path::new("ip"), &[&enter[..], &arguments].concat(), &log)
            }
            None => Process::start_program(&self.program, &arguments, &log),
        });
    }

    /// The same, and waits until the cluster has the host and its instances.
    pub async fn start(&mut self) {
        self.spawn();
        self.wait_for_log("the agent is ready").await;
    }

    pub async fn wait_for_log(&mut self, text: &str) {
        until(text, || {
            let (ended, log) = (self.process().ended(), self.process().output());
            assert!(ended.is_none() || log.contains(text), "the agent has ended:\n{log}");
            ready(if log.contains(text) { Ok(()) } else { Err(log) })
        })
        .await;
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the agent was started")
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// `host:port` of Consul's API.
    pub fn http(&self) -> String {
        format!("{}:8500", self.address)
    }

    pub fn dns(&self) -> String {
        format!("{}:8600", self.address)
    }

    pub fn web(&self) -> Web {
        Web::new(&self.http())
    }

    /// Sends a request such as `GET /v1/agent/services`. Returns the status and the body.
    pub async fn ask(&self, line: &str, body: &str) -> (u16, String) {
        self.web().text(line, body.to_owned()).await
    }
}
