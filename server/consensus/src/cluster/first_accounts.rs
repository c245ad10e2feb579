//! Access control from the first moment of a cluster. The founder enables it while it is the only member.
//!
//! Invariants:
//! - Until then, its directory has [`Mark::Unsecured`]. With that mark, it serves no client and admits no member, also
//!   after a crash.

use quorate_state::accounts::{AccountChange, ROOT, SecretHash};
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::versions::FLOOR;
use tokio::time::{Instant, sleep};

use crate::cluster::bootstrap::{ATTEMPT, Bootstrap, BootstrapError, PAUSE, refused};
use crate::data_dir::Mark;

/// The first commands of a secured cluster. Accounts need a state version, and a new cluster may have the newest one.
pub fn first_commands(state_version: u32, password: SecretHash) -> Vec<Envelope> {
    let changes = [
        AccountChange::UserAdd { name: ROOT.to_owned(), password: Some(password) },
        AccountChange::UserGrantRole { name: ROOT.to_owned(), role: ROOT.to_owned() },
        AccountChange::Enable,
    ];
    let commands = [Command::SetStateVersion(state_version)].into_iter().chain(changes.map(Command::Accounts));
    commands.map(|command| Envelope::new(None, Principal::Cluster, command)).collect()
}

impl Bootstrap {
    /// Does nothing unless this member has begun a secured cluster, and has not finished that.
    pub(super) async fn secure(&self) -> Result<(), BootstrapError> {
        if !self.data_dir.has(Mark::Unsecured) {
            return Ok(());
        }
        if !self.is_founder() {
            // It ended before it had begun a cluster, and has joined another one since.
            return Ok(Mark::Unsecured.clear(self.data_dir.path())?);
        }
        let Some(password) = self.root_password.clone() else {
            return refused(
                "the first start of this member is not over; start it with root-password-file again".into(),
            );
        };
        self.enable(first_commands(self.local().versions.max, password)).await?;
        Ok(Mark::Unsecured.clear(self.data_dir.path())?)
    }

    /// A restore begins a cluster too. Call it while the directory has [`Mark::Restored`], which keeps all callers out.
    pub(super) async fn secure_restored(&self) -> Result<(), BootstrapError> {
        let Some(password) = self.root_password.clone() else { return Ok(()) };
        self.consensus.read_barrier(Instant::now() + ATTEMPT).await?;
        if self.consensus.applied_now().auth.enabled {
            return Ok(());
        }
        // A snapshot of the previous release keeps its state version, so that that release can still come back.
        let mut commands = first_commands(self.consensus.applied_now().state_version.max(FLOOR), password.clone());
        if password != SecretHash::UNUSABLE {
            let change = AccountChange::UserPassword { name: ROOT.to_owned(), password: Some(password) };
            commands.insert(commands.len() - 1, Envelope::new(None, Principal::Cluster, Command::Accounts(change)));
        }
        self.enable(commands).await
    }

    async fn enable(&self, commands: Vec<Envelope>) -> Result<(), BootstrapError> {
        for envelope in commands {
            // A second attempt of a command is rejected, or changes nothing.
            while let Err(error) = self.consensus.submit(envelope.clone(), Instant::now() + ATTEMPT).await {
                tracing::info!(%error, "access control is not enabled yet");
                sleep(PAUSE).await;
            }
        }
        self.consensus.read_barrier(Instant::now() + ATTEMPT).await?;
        if !self.consensus.applied_now().auth.enabled {
            return refused("access control could not be enabled; start this member with a new directory".into());
        }
        tracing::info!("the new cluster has access control, and the user root");
        Ok(())
    }
}
