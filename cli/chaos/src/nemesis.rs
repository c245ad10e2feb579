//! Injects faults into the cluster under test, one after the other.
//!
//! Invariants:
//! - Each fault ends before the next one starts, and before the run ends.

use quorate_chaos::{Recorder, Rng};
use quorate_verbs::failure::Failure;
use quorate_verbs::for_chaos::Narrator;
use tokio::time::{Instant, sleep, sleep_until};

use super::local_cluster::LocalCluster;
use super::user_cluster::UserCluster;

pub enum Nemesis {
    Local(Box<LocalCluster>),
    User(Box<UserCluster>),
}

impl Nemesis {
    /// Waits until the cluster serves. Returns its endpoints, and the name and password with which clients log in.
    pub async fn ready(&mut self) -> Result<(Vec<String>, Option<(String, String)>), Failure> {
        match self {
            Self::Local(local) => local.ready().await.map(|(endpoints, user)| (endpoints, Some(user))),
            Self::User(user) => Ok((user.connection.endpoints.clone(), user.connection.login())),
        }
    }

    /// Injects faults until this time, with pauses in between.
    pub async fn strike_until(
        &mut self,
        until: Instant,
        rng: &mut Rng,
        recorder: &Recorder,
        narrator: Narrator,
    ) -> Result<(), Failure> {
        loop {
            let pause = rng.between_ms(800, 2_500);
            if Instant::now() + pause >= until {
                sleep_until(until).await;
                return Ok(());
            }
            sleep(pause).await;
            let description = match self {
                Self::Local(local) => local.strike(rng).await?,
                Self::User(user) => user.strike(rng).await?,
            };
            let fault = recorder.fault(&description);
            narrator.say(&description)?;
            // Some faults outlast every TTL of the run.
            let time = if rng.happens(100) { rng.between_ms(8_000, 12_000) } else { rng.between_ms(100, 4_000) };
            sleep_until(until.min(Instant::now() + time)).await;
            self.heal().await?;
            recorder.over(fault);
        }
    }

    async fn heal(&mut self) -> Result<(), Failure> {
        match self {
            Self::Local(local) => local.heal().await,
            Self::User(user) => user.heal().await,
        }
    }

    /// Ends the current fault, and stops the members of a local cluster.
    pub async fn end(self, narrator: Narrator) -> Result<(), Failure> {
        match self {
            Self::Local(local) => {
                // Stopped members can stay stopped.
                local.resume();
                local.stop().await?;
                narrator.say("stopped the members, removed their directory")
            }
            Self::User(mut user) => user.heal().await,
        }
    }
}
