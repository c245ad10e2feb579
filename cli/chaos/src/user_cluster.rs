//! A cluster of the user under test: consent, faults and clean-up.
//!
//! Invariants:
//! - Nothing happens to the cluster before its owner has agreed. Keys that already exist are never touched.
//! - `quorate-chaos` never stops or removes a member of this cluster. Only commands of the owner may do that.
//! - If the command that starts a fault was run, the command that ends it runs too, even if the first one failed.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use quorate::Key;
use quorate_chaos::Rng;
use quorate_verbs::connection::Connection;
use quorate_verbs::failure::Failure;
use quorate_verbs::for_chaos::{Deletion, KeySpan, NoteArgs};
use quorate_verbs::input::prefix_below;
use tokio::process::Command;
use tokio::time::timeout;

use super::ChaosArgs;

/// A command of the user may take this long.
const COMMAND_PATIENCE: Duration = Duration::from_mins(1);

/// A fault that the user defines with `--fault-command`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultCommands {
    name: String,
    start: String,
    end: String,
}

/// Parses `NAME=BREAK=MEND`.
pub fn fault_commands(text: &str) -> Result<FaultCommands, String> {
    let parts: Vec<&str> = text.split('=').map(str::trim).collect();
    match parts.as_slice() {
        [name, start, end] if parts.iter().all(|part| !part.is_empty()) => {
            Ok(FaultCommands { name: (*name).to_owned(), start: (*start).to_owned(), end: (*end).to_owned() })
        }
        _ => Err("write NAME=BREAK=MEND; put a command that contains = into a script".to_owned()),
    }
}

pub struct UserCluster {
    pub connection: Connection,
    faults: Vec<FaultCommands>,
    current: Option<FaultCommands>,
}

impl UserCluster {
    /// Refuses a cluster whose owner has not agreed, and a prefix that already has keys.
    pub async fn new(args: &ChaosArgs, connection: &Connection) -> Result<Self, Failure> {
        if !args.yes_this_is_a_test_cluster {
            return Err(Failure::Usage(
                "this injects faults into the cluster of --endpoints; if it is only a test cluster, add \
                 --yes-this-is-a-test-cluster; otherwise use --local, which starts a new cluster"
                    .to_owned(),
            ));
        }
        let client = connection.client()?;
        let below = client.prefix(prefix_below(&args.prefix)).limit(1).await?;
        if let Some(kv) = client.get(&args.prefix).await?.kv.or(below.kvs.into_iter().next()) {
            return Err(Failure::Precondition(format!(
                "{} is not empty: {} exists; delete it, or choose another path with --prefix",
                args.prefix,
                kv.key_text()
            )));
        }
        Ok(Self { connection: connection.clone(), faults: args.fault_commands.clone(), current: None })
    }

    /// Starts a random fault, and returns its description.
    pub async fn strike(&mut self, rng: &mut Rng) -> Result<String, Failure> {
        // If the user has defined faults, three of four faults are among them.
        if self.faults.is_empty() || rng.below(4) == 0 {
            return Ok(match self.connection.client()?.transfer_leader(None).await {
                Ok(_) => "transfer of leadership".to_owned(),
                Err(error) => format!("transfer of leadership, answered: {error}"),
            });
        }
        let fault = self.faults[rng.below(self.faults.len())].clone();
        let FaultCommands { name, start, .. } = self.current.insert(fault);
        shell(start, self.connection.environment())
            .await
            .map_err(|error| Failure::Failed(format!("cannot start the fault {name}: {error}")))?;
        Ok(name.clone())
    }

    pub async fn heal(&mut self) -> Result<(), Failure> {
        let Some(FaultCommands { name, end, .. }) = self.current.take() else { return Ok(()) };
        let ended = shell(&end, self.connection.environment()).await;
        ended.map_err(|error| Failure::Failed(format!("cannot end the fault {name}, please repair it: {error}")))
    }
}

async fn shell(command: &str, environment: Vec<(&'static str, OsString)>) -> Result<(), String> {
    let run = Command::new("sh")
        .args(["-c", command])
        .envs(environment)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .status();
    match timeout(COMMAND_PATIENCE, run).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("{command:?} ended with {status}")),
        Ok(Err(error)) => Err(format!("cannot run {command:?}: {error}")),
        Err(_) => Err(format!("{command:?} took longer than {} s", COMMAND_PATIENCE.as_secs())),
    }
}

/// Deletes the keys of a run.
pub async fn clean_up(prefix: &str, connection: &Connection) -> Result<(), Failure> {
    let client = connection.within(Duration::from_secs(20)).client()?;
    let below = prefix_below(prefix);
    loop {
        let delete = client.delete_range(&below, Key::prefix_end(&below).unwrap_or_default());
        let deletion = Deletion { client: &client, fences: &[], why: &NoteArgs::default(), force: true };
        match deletion.run(delete, &[KeySpan::prefix(&below)]).await {
            // Only this run writes these keys, so a second delete does no harm.
            Err(Failure::OutcomeUnknown(_)) => {}
            done => return done.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_a_name_and_two_commands() {
        let fault = fault_commands("net = ./cut b = ./mend b").unwrap();
        assert_eq!((fault.name.as_str(), fault.start.as_str(), fault.end.as_str()), ("net", "./cut b", "./mend b"));
        for wrong in ["net", "net=cut", "net=cut=", "net=a=b=c", "=a=b"] {
            assert!(fault_commands(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_command_fails_by_its_exit_code() {
        assert_eq!(shell("true", Vec::new()).await, Ok(()));
        assert!(shell("exit 3", Vec::new()).await.unwrap_err().contains("exit status: 3"));
    }
}
