//! The process of one member or agent.
//!
//! Invariants:
//! - The process is killed when its handle is dropped.
//! - The process gets no settings of its system or of Java from the environment, so that only its arguments configure it.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use crate::failure::{Result, io, wrong};

const JAVA_OPTIONS: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];

/// Raises the limit of open files for this process.
pub fn allow_connections(connections: usize) -> Result<()> {
    /// Files besides the connections.
    const OTHERS: u64 = 500;
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Some(files) = maximum.filter(|files| *files < connections as u64 + OTHERS) {
        return wrong(format!("{connections} connections need more than {files} open files; raise ulimit -Hn"));
    }
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    raised.map_err(|error| io("cannot raise the limit of open files")(error.into()))
}

/// A command that gets no settings of a system or of Java from the environment.
pub fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["ETCD_", "ETCDCTL_", "CONSUL_", "QUORATE_"].iter().any(|prefix| text.starts_with(prefix))
            || JAVA_OPTIONS.contains(&&*text)
        {
            command.env_remove(&name);
        }
    }
    command
}

pub struct Process(Child);

impl Process {
    /// Starts `program`, and appends its output to the file `output`.
    pub fn start(program: &Path, arguments: &[String], output: &Path) -> Result<Self> {
        let shown = program.display();
        let file = File::options().create(true).append(true).open(output).map_err(io("cannot open the output file"))?;
        let mut command = without_settings(program);
        let errors = file.try_clone().map_err(io("cannot share the output file"))?;
        command.args(arguments).stdin(Stdio::null()).stdout(file).stderr(errors);
        Ok(Self(command.spawn().map_err(io(format!("cannot start {shown}")))?))
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        self.0.kill().map_err(io("cannot kill a member"))?;
        self.0.wait().map_err(io("cannot wait for a member"))?;
        Ok(())
    }

    /// Stops the process with SIGTERM, and waits for its end.
    pub fn stop(&mut self) -> Result<()> {
        let signalled = kill_process(Pid::from_child(&self.0), Signal::TERM);
        signalled.map_err(|error| io("cannot signal a member")(error.into()))?;
        self.0.wait().map_err(io("cannot wait for a member"))?;
        Ok(())
    }

    /// Fails if the process has ended by itself.
    pub fn check(&mut self) -> Result<()> {
        match self.0.try_wait().map_err(io("cannot look at a member"))? {
            None => Ok(()),
            Some(status) => wrong(format!("a process ended by itself: {status}")),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This fails if the process has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
