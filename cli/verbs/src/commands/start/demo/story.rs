//! The chapters of the demo.
//!
//! Invariants:
//! - Each chapter ends with a checked claim, or with an error.

use std::time::{Duration, Instant};

use quorate::{Client, EventKind, Status};

use super::DemoArgs;
use super::members::Members;
use super::narrator::{Narrator, duration_text};
use super::observer::{PATIENCE, PrintedWatch, all_statuses, common_leader, until};
use super::writer::{Account, DIRECTORY};
use crate::drawing::{DrawingOptions, KeyTree};
use crate::failure::Failure;
use crate::input::prefix_below;

const LEASE_TTL: Duration = Duration::from_millis(1500);

const CONFIGURATION: [(&str, &str); 5] = [
    ("/config/db/pool", "20"),
    ("/config/db/url", "postgres://db:5432/orders"),
    ("/config/features/dark-mode", "on"),
    ("/config/name", "orders"),
    ("/config/db/pool", "40"),
];

pub struct Story<'a> {
    members: &'a mut Members,
    narrator: Narrator,
    args: DemoArgs,
}

impl<'a> Story<'a> {
    pub fn new(members: &'a mut Members, narrator: Narrator, args: DemoArgs) -> Self {
        Self { members, narrator, args }
    }

    pub async fn tell(mut self) -> Result<(), Failure> {
        self.members_start().await?;
        let client = Client::builder().endpoints(self.members.endpoints()).deadline(PATIENCE).build()?;
        self.keys_and_a_watch(&client).await?;
        self.a_lease_ends(&client).await?;
        super::rollout::goes_back(&client, self.narrator).await?;
        let killed = self.the_leader_is_killed(&client).await?;
        self.the_member_returns(killed).await?;
        self.digests_are_equal().await?;
        self.narrator.chapter("every claim was checked and holds")
    }

    async fn members_start(&mut self) -> Result<(), Failure> {
        self.narrator.chapter("three members start, each as a process")?;
        for index in 0..self.members.all.len() {
            self.members.start(index)?;
            let member = &self.members.all[index];
            let process_id = member.process_id().unwrap_or_default();
            let (name, address) = (&member.name, &member.client_address);
            self.narrator.say(&format!("{name} is process {process_id}, clients reach it at {address}"))?;
        }
        let leader = self.common_leader(None).await?;
        let (name, term) = (&leader.member.name, leader.header.raft_term);
        self.narrator.proved(&format!("all three answer and agree: {name} leads, in term {term}"))
    }

    /// Waits until all members, except the one that is down, know the same leader.
    async fn common_leader(&mut self, down: Option<usize>) -> Result<Status, Failure> {
        let all = self.members.all.iter().enumerate();
        let endpoints: Vec<String> =
            all.filter(|(index, _)| Some(*index) != down).map(|(_, member)| member.client_address.clone()).collect();
        common_leader(self.members, &endpoints).await
    }

    async fn keys_and_a_watch(&self, client: &Client) -> Result<(), Failure> {
        self.narrator.chapter("keys below /config, and a watch that prints each change")?;
        let mut watch = PrintedWatch::start(client, "/config", self.narrator).await?;
        let mut previous_revision = 0;
        for (key, value) in CONFIGURATION {
            let written = client.put(key, value).await?;
            let event = watch.next().await?;
            let revision = event.kv.mod_revision.get();
            if event.kv.key != key || event.kv.value != value || revision != written.header.revision.get() {
                return Err(Failure::Failed(format!("the watch saw {event:?} where {key} = {value} was put")));
            }
            if revision <= previous_revision {
                return Err(Failure::Failed("the revisions of the watch went backwards".to_owned()));
            }
            previous_revision = revision;
        }
        let count = CONFIGURATION.len();
        self.narrator.proved(&format!("{count} puts, {count} events, each once and in the order of revisions"))?;
        self.draw(client).await
    }

    async fn draw(&self, client: &Client) -> Result<(), Failure> {
        let root = KeyTree::new("/config", client.prefix(prefix_below("/config")).await?.kvs);
        let options = DrawingOptions { depth: usize::MAX, values: true, paint: self.narrator.output().paint };
        self.narrator.drawing(&format!("/config\n{}", root.lines(options).join("\n")))
    }

    async fn a_lease_ends(&self, client: &Client) -> Result<(), Failure> {
        let ttl = duration_text(LEASE_TTL);
        self.narrator.chapter(&format!("a key with a lease of {ttl}, which nobody keeps alive"))?;
        let mut watch = PrintedWatch::start(client, "/workers", self.narrator).await?;
        let requested = Instant::now();
        let lease = client.lease(LEASE_TTL).grant_unattended().await?;
        client.put("/workers/7", "10.0.0.7:80").lease(lease.id).await?;
        watch.next().await?;
        let event = watch.next().await?;
        let lived = requested.elapsed();
        if event.kind != EventKind::Delete || !event.lease_ended || event.kv.key != "/workers/7" {
            return Err(Failure::Failed(format!("the watch saw {event:?} where a lease should have ended")));
        }
        if lived < LEASE_TTL {
            return Err(Failure::Failed(format!("the lease ended early, after {}", duration_text(lived))));
        }
        if client.get("/workers/7").await?.kv.is_some() {
            return Err(Failure::Failed("the key is still there after its lease ended".to_owned()));
        }
        self.narrator
            .proved(&format!("the key was deleted {} after the request for the lease: not early", duration_text(lived)))
    }

    /// Returns the index of the killed member.
    async fn the_leader_is_killed(&mut self, client: &Client) -> Result<usize, Failure> {
        self.narrator.chapter("a client writes one key after the other, and kill -9 ends the leader")?;
        let (mut account, writes) = (Account::default(), self.args.writes);
        account.write(client, writes).await?;
        // The client goes on writing meanwhile, so a write is in flight when the leader ends.
        let (written, killed) = tokio::join!(account.write(client, writes), self.kill_leader());
        written?;
        let killed = killed?;
        let name = &self.members.all[killed].name;
        self.narrator.say(&format!("killed {name}, the leader, after more than {writes} acknowledged writes"))?;
        account.write(client, writes).await?;
        let successor = self.common_leader(Some(killed)).await?;
        let (name, term) = (&successor.member.name, successor.header.raft_term);
        let gap = account.longest_gap().as_millis();
        self.narrator.say(&format!("{name} leads now, in term {term}"))?;
        self.narrator.say(&format!("longest time between two acknowledged writes: {gap} ms"))?;
        self.read_back(client, &account).await?;
        Ok(killed)
    }

    /// Kills the leader, and returns its index.
    async fn kill_leader(&mut self) -> Result<usize, Failure> {
        let leader = self.common_leader(None).await?;
        let leads = |member: &super::members::MemberProcess| member.name == leader.member.name;
        let Some(killed) = self.members.all.iter().position(leads) else {
            return Err(Failure::Failed(format!("the leader {} is not one of the members", leader.member.name)));
        };
        self.members.kill(killed).await?;
        Ok(killed)
    }

    async fn read_back(&self, client: &Client, account: &Account) -> Result<(), Failure> {
        let stored = client.prefix(prefix_below(DIRECTORY)).await?.kvs;
        let (lost, acknowledged) = (account.lost(&stored), account.acknowledged.len());
        if !lost.is_empty() {
            let count = lost.len();
            return Err(Failure::Failed(format!(
                "{count} of {acknowledged} acknowledged writes are lost or replaced: {lost:?}"
            )));
        }
        for (number, error) in &account.failed {
            self.narrator.say(&format!("write {number} was not acknowledged: {error}"))?;
        }
        self.narrator.proved(&format!("{acknowledged} writes acknowledged, all read back and equal, 0 lost"))
    }

    async fn the_member_returns(&mut self, killed: usize) -> Result<(), Failure> {
        let name = self.members.all[killed].name.clone();
        self.narrator.chapter(&format!("{name} restarts"))?;
        let (began, endpoints) = (Instant::now(), self.members.endpoints());
        let others = self.common_leader(Some(killed)).await?;
        let target = others.committed_index;
        self.members.start(killed)?;
        let members = &mut *self.members;
        let reached = until("the restarted member to catch up", async || {
            members.check_alive()?;
            let statuses = all_statuses(&endpoints[killed..=killed]).await;
            Ok(statuses.map(|statuses| statuses[0].applied_index).filter(|applied| *applied >= target))
        })
        .await?;
        let took = duration_text(began.elapsed());
        self.narrator.proved(&format!("{name} has applied index {reached} (the leader was at {target}) after {took}"))
    }

    async fn digests_are_equal(&mut self) -> Result<(), Failure> {
        self.narrator.chapter("the digests of all three members, which are checksums of all writes")?;
        let endpoints = self.members.endpoints();
        let members = &mut *self.members;
        let statuses = until("all members to reach the same applied index", async || {
            members.check_alive()?;
            let statuses = all_statuses(&endpoints).await;
            Ok(statuses.filter(|all| all.iter().all(|one| one.digest_index == all[0].digest_index)))
        })
        .await?;
        for status in &statuses {
            let (name, index, digest) = (&status.member.name, status.digest_index, status.digest);
            self.narrator.say(&format!("{name}: {digest:016x} at applied index {index}"))?;
        }
        if statuses.iter().any(|status| status.digest != statuses[0].digest) {
            return Err(Failure::Failed("the digests differ at the same applied index".to_owned()));
        }
        self.narrator.proved("all three digests are equal, at the same applied index")
    }
}
