//! A new cluster of three local processes under test, with access control. Its faults kill, pause and stop members,
//! transfer leadership, disturb the links between members, and add a noisy neighbour.
//!
//! Invariants:
//! - After `heal`, all members run and know the same leader.

use std::path::PathBuf;
use std::time::Duration;

use quorate::Client;
use quorate_chaos::{Disturbance, Forwarder, Neighbour, Noise, Rng};
use quorate_verbs::failure::Failure;
use quorate_verbs::for_chaos::{Members, ROOT, common_leader};
use rustix::process::Signal;

const MEMBERS: usize = 3;
const NEIGHBOUR: &str = "neighbour";

pub struct LocalCluster {
    members: Members,
    /// The way to the peer port of each member.
    links: Vec<Forwarder>,
    disturbance: Option<Disturbance>,
    /// The password of the administrator, and of the neighbour.
    password: String,
}

/// The program `quorate` beside this one, or else that of the `PATH`.
fn quorate_program() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name("quorate"));
    beside.ok().filter(|program| program.is_file()).unwrap_or_else(|| "quorate".into())
}

impl LocalCluster {
    pub async fn start() -> Result<Self, Failure> {
        let mut members = Members::prepare(quorate_program(), "quorate-chaos-", MEMBERS)?;
        let mut links = Vec::new();
        for member in &mut members.all {
            let (address, target) = member.put_behind_forwarder();
            links.push(
                Forwarder::direct(address, target).await.map_err(|error| Failure::io("cannot open a link", &error))?,
            );
        }
        for index in 0..MEMBERS {
            members.start(index)?;
        }
        Ok(Self { members, links, disturbance: None, password: format!("{:032x}", rand::random::<u128>()) })
    }

    /// Waits for a leader, and enables access control. Returns the endpoints, and the name and password of the
    /// administrator.
    pub async fn ready(&mut self) -> Result<(Vec<String>, (String, String)), Failure> {
        self.leader().await?;
        let (client, password) = (self.client()?, &self.password);
        let auth = client.auth();
        auth.user_add(ROOT, password).await?;
        auth.grant_role(ROOT, ROOT).await?;
        auth.user_add(NEIGHBOUR, password).await?;
        auth.grant_role(NEIGHBOUR, ROOT).await?;
        auth.enable().await?;
        Ok((self.members.endpoints(), (ROOT.to_owned(), password.clone())))
    }

    fn client(&self) -> Result<Client, Failure> {
        Ok(Client::builder().endpoints(self.members.endpoints()).user(ROOT, &self.password).build()?)
    }

    /// Waits until all members know the same leader, and returns its index.
    async fn leader(&mut self) -> Result<usize, Failure> {
        let endpoints = self.members.endpoints();
        let leader = common_leader(&mut self.members, &endpoints).await?;
        endpoints
            .iter()
            .position(|endpoint| *endpoint == leader.member.client_address)
            .ok_or_else(|| Failure::Failed(format!("{} is not one of the members", leader.member.client_address)))
    }

    /// Starts one or more random faults: of a member, of a link, and a neighbour. Returns their description.
    pub async fn strike(&mut self, rng: &mut Rng) -> Result<String, Failure> {
        let (leader, mut faults) = (self.leader().await?, Vec::new());
        while faults.is_empty() {
            if rng.happens(650) {
                faults.push(self.strike_member(leader, rng).await?);
            }
            if rng.happens(400) {
                faults.push(self.strike_link(rng));
            }
            if rng.happens(250) {
                faults.push(self.add_neighbour(*rng.choose(&Noise::ALL)));
            }
        }
        Ok(faults.join(", and "))
    }

    fn add_neighbour(&mut self, noise: Noise) -> String {
        let neighbour = Neighbour::small(self.members.endpoints(), (NEIGHBOUR.to_owned(), self.password.clone()));
        self.disturbance = Some(neighbour.disturb(noise));
        format!("a neighbour who {noise:?} without restraint").to_lowercase()
    }

    fn strike_link(&self, rng: &mut Rng) -> String {
        let index = rng.below(MEMBERS);
        let link = &self.links[index];
        let fault = match rng.below(3) {
            0 => {
                link.slow_down();
                "a thin link to"
            }
            1 => {
                // Each key has this byte.
                link.damage("/");
                "a changed byte on the link to"
            }
            _ => {
                link.stall();
                "connections only from, and none to"
            }
        };
        format!("{fault} n{}", index + 1)
    }

    /// The port of an ended process refuses connections, which makes the others elect at once.
    async fn kill(&mut self, index: usize) -> Result<(), Failure> {
        self.links[index].refuse().await;
        self.members.kill(index).await
    }

    async fn strike_member(&mut self, leader: usize, rng: &mut Rng) -> Result<String, Failure> {
        let other = (leader + 1 + rng.below(MEMBERS - 1)) % MEMBERS;
        let name = |index: usize| format!("n{}", index + 1);
        match rng.below(10) {
            0..3 => {
                self.kill(leader).await?;
                Ok(format!("kill -9 of {}, the leader", name(leader)))
            }
            3 => {
                self.kill(other).await?;
                Ok(format!("kill -9 of {}", name(other)))
            }
            4 => {
                // If the leader survives, it keeps its term through the outage.
                let next = (other + 1) % MEMBERS;
                self.kill(other).await?;
                self.kill(next).await?;
                Ok(format!("kill -9 of {} and {}, a majority", name(other), name(next)))
            }
            5..7 => {
                self.members.signal(leader, Signal::STOP);
                Ok(format!("pause of {}, the leader", name(leader)))
            }
            7 => {
                self.members.signal(other, Signal::STOP);
                Ok(format!("pause of {}", name(other)))
            }
            8 => {
                self.members.stop_one(leader).await?;
                Ok(format!("stop of {}, the leader", name(leader)))
            }
            _ => {
                let answer = match self.client()?.transfer_leader(None).await {
                    Ok(_) => String::new(),
                    Err(error) => format!(" (answered: {error})"),
                };
                Ok(format!("transfer of leadership from {}{answer}", name(leader)))
            }
        }
    }

    /// Continues paused members. Running ones ignore the signal.
    pub fn resume(&self) {
        for index in 0..MEMBERS {
            self.members.signal(index, Signal::CONT);
        }
    }

    /// Ends all faults, and waits for a leader.
    pub async fn heal(&mut self) -> Result<(), Failure> {
        self.resume();
        self.disturbance = None;
        for index in 0..MEMBERS {
            self.links[index].heal().await.map_err(|error| Failure::io("cannot repair a link", &error))?;
            if self.members.all[index].process_id().is_none() {
                self.members.start(index)?;
            }
        }
        tokio::time::timeout(Duration::from_mins(1), self.leader())
            .await
            .map_err(|_| Failure::Violated("a minute after the end of all faults there is no leader".to_owned()))??;
        Ok(())
    }

    /// Stops all members and removes their directory.
    pub async fn stop(self) -> Result<(), Failure> {
        self.members.stop().await
    }
}
