//! The steps of the model, and the checks after them. The three voters share their settings, as the pods of the chart do.

mod slips;

use std::future::ready;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::{Client, LeaseId, Reason, Token};
use quorate_consensus::data_dir::{DataDir, Mark};
use quorate_tests::address;
use quorate_tests::certificates::Authority;
use quorate_tests::chaos::Forwarder;
use quorate_tests::cluster::Cluster;
use quorate_tests::copy::copy_dir;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::{PATIENCE, until};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

const VOTERS: [usize; 3] = [0, 1, 2];
const STANDBY: usize = 3;
const STAGING: usize = 4;
/// The place of rehearsals and clones.
const SPARE: usize = 5;
const STOPPED: &str = "BROKEN: a cluster that no operator has replaced does not serve";
pub const FORCE: &str = "--force-new-cluster --yes";
/// These keys of 1 kB need several appends, and about a second on the slow link to a standby.
const KEYS: usize = 200;

/// A directory of a replaced cluster, and a copy of it from the time before.
#[derive(Clone)]
struct Retired {
    member: usize,
    dir: PathBuf,
    copy: PathBuf,
}

pub struct Operator {
    cluster: Cluster,
    random: StdRng,
    /// An API token with the role `root`. Empty during the first start.
    secret: String,
    names: usize,
    backups: Vec<PathBuf>,
    /// The directories of each earlier cluster.
    retired: Vec<Vec<Retired>>,
    token: Option<Token>,
    /// A lease that gets its lock at the next check. So a backup can have the lease without the lock.
    idle: Option<LeaseId>,
    holders: Vec<(LeaseId, String)>,
    /// The keys that were written since the last recovery.
    written: Vec<String>,
    staging: Option<slips::Staging>,
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

async fn write_and_recall(client: &Client, key: String, written: &mut Vec<String>) {
    client.put(key.as_str(), "").await.expect(STOPPED);
    written.push(key);
    for key in written {
        assert!(client.get(key.as_str()).await.unwrap().kv.is_some(), "BROKEN: {key} is lost without a recovery");
    }
}

impl Operator {
    pub async fn start(random: StdRng) -> Self {
        let (mut cluster, secret, backups, retired) = (Cluster::prepare(4, &[]), String::new(), Vec::new(), Vec::new());
        assert_eq!([cluster.add_place(), cluster.add_place()], [STAGING, SPARE]);
        let hosts: Vec<_> = cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
        Authority::new("CA").write_member(&cluster.dir().join("tls"), &hosts);
        let mut this = Self {
            cluster,
            random,
            secret,
            names: 0,
            backups,
            retired,
            token: None,
            idle: None,
            holders: Vec::new(),
            written: Vec::new(),
            staging: None,
        };
        for member in VOTERS {
            this.give_new_dir(member);
            this.serve(member, "");
        }
        let client = this.cluster.client().await;
        for key in 1..=KEYS {
            client.put(format!("/data/{key}"), "x".repeat(1_000)).await.unwrap();
        }
        client.auth().user_add("root", "correct horse 17").await.unwrap();
        client.auth().grant_role("root", "root").await.unwrap();
        this.secret = client.auth().token_create("root", None, "").await.unwrap().token;
        client.auth().enable().await.unwrap();
        this.check_voters().await;
        this.back_up().await;
        this.check_voters().await;
        this
    }

    pub async fn back_up(&mut self) {
        let member = self.any_voter();
        self.back_up_at(member).await;
    }

    pub async fn restore_any(&mut self) {
        let backup = self.backups.choose(&mut self.random).unwrap().clone();
        self.restore(&backup).await;
    }

    pub async fn force(&mut self) {
        let survivor = self.any_voter();
        self.retire(&[(survivor + 1) % 3, (survivor + 2) % 3]);
        self.serve_with_kill(survivor, FORCE).await;
        assert!(self.serves(survivor).await, "{}", self.output(survivor));
        self.restart_without_force(survivor).await;
    }

    /// The old voters return while the forced one is down, and take newer writes with their quorum. Then they meet it.
    pub async fn reunite(&mut self) {
        let survivor = self.any_voter();
        let old = [(survivor + 1) % 3, (survivor + 2) % 3];
        self.kill_all();
        self.serve(survivor, FORCE);
        assert!(self.serves(survivor).await, "{}", self.output(survivor));
        self.cluster.kill(survivor);
        for member in old {
            self.serve(member, "");
        }
        self.client(old[0]).put("/newer", "").await.unwrap();
        self.serve(survivor, "");
        for member in old {
            let ended = until("BROKEN: a replaced cluster grants locks beside its successor", || {
                ready(self.cluster.process(member).ended().ok_or("it runs"))
            });
            assert!(!ended.await.success() && self.output(member).contains("was replaced"), "{}", self.output(member));
        }
        self.retire(&old);
        self.restart_without_force(survivor).await;
    }

    /// A start without the flag lets it act again.
    async fn restart_without_force(&mut self, member: usize) {
        self.restart().await;
        let dir = &self.cluster.places[member].data;
        until("the end of the mark", || ready(if Mark::Forced.is_in(dir) { Err(()) } else { Ok(()) })).await;
    }

    /// Forces a new standby. If that succeeds, the old voters come back, and a restore then fails back to their places.
    pub async fn fail_over(&mut self, is_hasty: bool) {
        let (inner, place) = (address::free(), &mut self.cluster.places[STANDBY]);
        place.peer_listen = Some(inner.to_string());
        let mut link = Forwarder::direct(place.peer.parse().unwrap(), inner.into()).await.unwrap();
        self.give_new_dir(STANDBY);
        self.serve(STANDBY, "");
        if is_hasty {
            link.slow_down();
            let dir = &self.cluster.places[STANDBY].data;
            until("the join", || ready(DataDir::identity_in(dir).and_then(|own| own.cluster).ok_or(()))).await;
            self.pause_up_to(1_200).await;
            self.cluster.kill(STANDBY);
        } else {
            self.cluster.wait_for_observer(STANDBY).await;
        }
        // A voter that has missed the join would not know the address of its successor.
        for member in VOTERS {
            self.client(member).get("/data/1").await.unwrap();
        }
        self.kill_all();
        link.heal().await.unwrap();
        self.serve_with_kill(STANDBY, &format!("{FORCE} --replace")).await;
        if self.serves(STANDBY).await {
            self.written.clear();
            self.check(STANDBY).await;
            self.assert_refused(&VOTERS.map(|member| (member, self.cluster.places[member].data.clone()))).await;
            let backup = self.back_up_at(STANDBY).await;
            self.restore(&backup).await;
        } else {
            assert!(is_hasty, "{}", self.output(STANDBY));
            self.kill_all();
            self.resume().await;
            self.remove(STANDBY).await;
        }
        link.refuse().await;
    }

    pub async fn replace_member(&mut self) {
        let member = self.any_voter();
        self.cluster.kill(member);
        self.remove(member).await;
        self.give_new_dir(member);
        self.resume().await;
    }

    pub async fn restart(&mut self) {
        self.kill_all();
        self.resume().await;
    }

    pub async fn roll_back(&mut self) {
        let old = self.any_retired().await;
        self.kill_all();
        self.assert_refused(&old.into_iter().map(|old| (old.member, old.dir)).collect::<Vec<_>>()).await;
        self.resume().await;
    }

    pub async fn return_copies(&mut self) {
        let mut copies = Vec::new();
        for old in self.any_retired().await.iter().take(2) {
            self.cluster.kill(old.member);
            copies.push((old.member, self.copy_elsewhere(&old.copy)));
        }
        self.assert_refused(&copies).await;
        self.resume().await;
    }

    pub async fn check_voters(&mut self) {
        for member in VOTERS {
            assert!(self.serves(member).await, "{STOPPED}: {}", self.output(member));
            until("a vote", || async {
                assert!(!self.output(member).contains("member failed"), "{STOPPED}: {}", self.output(member));
                let own = self.cluster.status(member).await?.member;
                own.filter(|own| own.id != 0 && !own.learner).ok_or_else(|| self.output(member))
            })
            .await;
        }
        for member in VOTERS {
            self.check(member).await;
        }
        self.check_staging().await;
    }

    async fn check(&mut self, member: usize) {
        let (client, name) = (self.client(member), self.name("lock"));
        let stranger = Client::builder().endpoints([&self.cluster.places[member].client]).deadline(PATIENCE).build();
        let refusal = stranger.unwrap().get("/data/1").await.map(drop).expect_err("BROKEN: access control is off");
        assert_eq!(refusal.reason(), Some(Reason::Unauthenticated), "{refusal}");
        assert!(client.get(format!("/data/{KEYS}")).await.unwrap().kv.is_some(), "BROKEN: old data is lost");
        write_and_recall(&client, format!("/{name}"), &mut self.written).await;
        let guard = client.lock(name.as_str()).ttl(PATIENCE).acquire().await.unwrap();
        assert!(self.token.replace(guard.token()) < self.token, "BROKEN: a token has not grown");
        guard.release().await.unwrap();
        let renews = async |lease| match client.lease_keep_alive(lease).await {
            Err(error) if error.reason() == Some(Reason::LeaseNotFound) => false,
            renewed => renewed.map(|_| true).unwrap(),
        };
        if let Some(lease) = self.idle
            && renews(lease).await
        {
            // The lock of an etcd client, which watches only its renewals.
            let key = format!("{name}/{:x}", lease.get());
            client.put(key.as_str(), "").lease(lease).await.unwrap();
            self.holders.push((lease, key));
        }
        for (lease, key) in &self.holders {
            let holds = client.get(key.as_str()).await.unwrap().kv.is_some();
            assert!(holds || !renews(*lease).await, "BROKEN: a holder is not told of its lost lock");
        }
        self.idle = Some(client.lease(Duration::from_hours(1)).grant_unattended().await.unwrap().id);
    }

    /// Starts members with old directories. Each must end before it serves.
    async fn assert_refused(&mut self, old: &[(usize, PathBuf)]) {
        for (member, dir) in old {
            let current = std::mem::replace(&mut self.cluster.places[*member].data, dir.clone());
            self.serve_with_kill(*member, "").await;
            self.cluster.places[*member].data = current;
        }
        for (member, _) in old {
            assert!(!self.serves(*member).await, "BROKEN: a replaced directory serves");
            assert!(self.output(*member).contains("was replaced"), "{}", self.output(*member));
            self.cluster.kill(*member);
        }
    }

    async fn back_up_at(&mut self, member: usize) -> PathBuf {
        let file = self.cluster.dir().to_owned().join(self.name("backup"));
        let at = format!("--endpoints {} --token {} --timeout 1m", self.cluster.places[member].client, self.secret);
        let save = format!("snapshot save {} {at}", file.display());
        self.run_and_kill(&save).await;
        // A file that exists must be complete, which its restore shows.
        if !file.exists() {
            self.run_to_end(&save).unwrap();
        }
        self.backups.push(file.clone());
        file
    }

    async fn restore(&mut self, backup: &Path) {
        self.retire(&VOTERS);
        let member = self.any_voter();
        let command = |this: &Self| {
            let place = &this.cluster.places[member];
            format!("snapshot restore {} --name {} --data-dir {}", backup.display(), place.name, place.data.display())
        };
        self.run_and_kill(&command(self)).await;
        if let Err(refusal) = self.run_to_end(&command(self)) {
            assert!(refusal.contains("is not empty"), "{refusal}");
            self.give_new_dir(member);
            self.run_to_end(&command(self)).unwrap();
        }
        self.resume().await;
    }

    async fn remove(&self, member: usize) {
        let id = DataDir::identity_in(&self.cluster.places[member].data).unwrap().member;
        let client = self.client((member + 1) % 3);
        until("the removal", || async {
            let removed = client.member_remove(id).await;
            let is_listed = client.members().await.unwrap().members.iter().any(|listed| listed.id == Some(id));
            if is_listed { Err(removed) } else { Ok(()) }
        })
        .await;
    }

    /// Kills all members, and gives these new directories beside their old ones.
    fn retire(&mut self, members: &[usize]) {
        self.kill_all();
        self.written.clear();
        let retire = |member: &usize| {
            let dir = self.cluster.places[*member].data.clone();
            self.give_new_dir(*member);
            Retired { member: *member, copy: self.copy_elsewhere(&dir), dir }
        };
        let retired = members.iter().map(retire).collect();
        self.retired.push(retired);
    }

    async fn any_retired(&mut self) -> Vec<Retired> {
        if self.retired.is_empty() {
            // The old cluster loses no lock here, so that this step can only fail for its directories.
            let backup = self.back_up_at(0).await;
            self.restore(&backup).await;
            self.check_voters().await;
        }
        self.retired.choose(&mut self.random).unwrap().clone()
    }

    /// Starts the voters that do not run. One voter is killed meanwhile, and starts again.
    async fn resume(&mut self) {
        for member in VOTERS {
            if self.cluster.processes[member].is_none() {
                self.serve(member, "");
            }
        }
        let victim = self.any_voter();
        self.pause_up_to(2_000).await;
        self.cluster.kill(victim);
        self.serve(victim, "");
    }

    async fn serve_with_kill(&mut self, member: usize, flags: &str) {
        self.serve(member, flags);
        self.pause_up_to(300).await;
        self.cluster.kill(member);
        self.serve(member, flags);
    }

    fn serve(&mut self, member: usize, flags: &str) {
        let places = &self.cluster.places;
        let start = if member == STANDBY {
            format!("--observer --join {}", places[0].client)
        } else {
            let listed = self.listed();
            format!("--cluster {listed} --cluster-state {}", if self.secret.is_empty() { "new" } else { "existing" })
        };
        let flags = format!("{start} {} {flags}", self.shared_flags());
        std::fs::write(self.log(member), "").unwrap();
        self.cluster.run_with(member, &[places[member].arguments(), words(&flags)].concat());
    }

    fn listed(&self) -> String {
        let places = &self.cluster.places;
        VOTERS.map(|voter| format!("{}={}", places[voter].name, places[voter].peer)).join(",")
    }

    fn shared_flags(&self) -> String {
        // The timing of elections also sets the patience for the greetings at a start.
        let timing = "--heartbeat-ms 200 --election-min-ms 1500 --election-max-ms 2000";
        format!("{timing} --tls-dir {}/tls --tls optional", self.cluster.dir().display())
    }

    /// Waits until the member serves clients, or has ended.
    async fn serves(&mut self, member: usize) -> bool {
        until("the end of a start", || {
            let (has_ended, output) = (self.cluster.process(member).ended().is_some(), self.output(member));
            let has_served = output.contains("serving");
            ready(if has_served || has_ended { Ok(has_served) } else { Err(output) })
        })
        .await
    }

    async fn run_and_kill(&mut self, command: &str) {
        let mut process = self.spawn(command);
        self.pause_up_to(200).await;
        process.kill();
    }

    fn run_to_end(&mut self, command: &str) -> Result<(), String> {
        let mut process = self.spawn(command);
        if process.wait().success() { Ok(()) } else { Err(process.output()) }
    }

    fn spawn(&mut self, command: &str) -> Process {
        let name = self.name("output");
        Process::start_program(&binary(), &words(command), &self.cluster.dir().join(name))
    }

    /// Chooses the moment of a kill.
    async fn pause_up_to(&mut self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..ms))).await;
    }

    fn kill_all(&mut self) {
        self.cluster.running().into_iter().for_each(|member| self.cluster.kill(member));
    }

    fn give_new_dir(&mut self, member: usize) {
        self.cluster.places[member].data = self.dir_beside(member);
    }

    fn dir_beside(&mut self, member: usize) -> PathBuf {
        self.cluster.dir().to_owned().join(self.name(&format!("volume-{member}/data")))
    }

    fn dir_elsewhere(&mut self) -> PathBuf {
        self.cluster.dir().to_owned().join(self.name("elsewhere")).join("data")
    }

    fn copy_elsewhere(&mut self, dir: &Path) -> PathBuf {
        let copy = self.dir_elsewhere();
        copy_dir(dir, &copy).unwrap();
        copy
    }

    fn client(&self, member: usize) -> Client {
        let builder = Client::builder().endpoints([&self.cluster.places[member].client]);
        builder.token(&self.secret).deadline(PATIENCE).build().unwrap()
    }

    fn any_voter(&mut self) -> usize {
        self.random.random_range(0..VOTERS.len())
    }

    fn name(&mut self, kind: &str) -> String {
        self.names += 1;
        format!("{kind}-{}", self.names)
    }

    fn log(&self, member: usize) -> PathBuf {
        self.cluster.dir().join(format!("{}.log", self.cluster.places[member].name))
    }

    fn output(&self, member: usize) -> String {
        std::fs::read_to_string(self.log(member)).unwrap()
    }
}
