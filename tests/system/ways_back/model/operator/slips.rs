//! The slips of people. None is meant to replace a cluster, so production and staging must both serve on.

use std::future::ready;
use std::path::Path;

use quorate_consensus::data_dir::DataDir;
use quorate_tests::process::Process;
use quorate_tests::wait::until;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{FORCE, Operator, SPARE, STAGING, STOPPED, VOTERS, write_and_recall};

/// A second cluster from a backup of production, at other addresses. It outlives the recoveries of production.
pub struct Staging {
    process: Process,
    written: Vec<String>,
}

/// Waits until a process serves, has ended, or says why it waits. True: it serves.
async fn settles(process: &mut Process) -> bool {
    until("the end of a start", || {
        let (has_ended, output) = (process.ended().is_some(), process.output());
        let (serves, waits) = (output.contains("serving"), output.contains("this member was restored, and"));
        ready(if serves || waits || has_ended { Ok(serves) } else { Err(output) })
    })
    .await
}

impl Operator {
    /// An empty member takes the addresses of a lost voter, and joins staging. Production gets a new member there, either
    /// after the slip is undone, or while staging still lists the address.
    pub async fn join_staging(&mut self, stays_listed: bool) {
        let (staging, member, dir) = (self.staging_address().await, self.any_voter(), self.dir_elsewhere());
        self.cluster.kill(member);
        if stays_listed {
            self.remove(member).await;
        }
        let (name, ports) = (self.name("stray"), self.ports_of(member));
        let mut stray =
            self.outsider(&format!("--name {name} --data-dir {} {ports} --observer --join {staging}", dir.display()));
        assert!(settles(&mut stray).await, "{STOPPED}: {}", stray.output());
        if !stays_listed {
            self.until_alarms(&[(member + 1) % 3, member]).await;
            self.check((member + 2) % 3).await;
            assert!(stray.ended().is_none(), "{STOPPED}: {}", stray.output());
            self.remove(member).await;
        }
        drop(stray);
        self.give_new_dir(member);
        if stays_listed {
            self.serve(member, "");
            self.check_voters().await;
            self.until_alarms(&[member, STAGING]).await;
        }
        self.client(STAGING).member_remove(DataDir::identity_in(&dir).unwrap().member).await.unwrap();
        self.resume().await;
    }

    /// A rehearsal has the settings of a voter, with another directory and other ports. Production may be down meanwhile.
    pub async fn copy_settings(&mut self) {
        let member = self.any_voter();
        let dir = if self.random.random() { self.dir_beside(member) } else { self.dir_elsewhere() };
        let restored = self.restore_for(member, &dir, "");
        let advertised = format!("--peer-advertise {}", self.cluster.places[member].peer);
        let copied = if self.random.random() { advertised } else { format!("--cluster {}", self.listed()) };
        if self.random.random() {
            self.kill_all();
        }
        settles(&mut self.outsider(&format!("{restored} {} {copied}", self.ports_of(SPARE)))).await;
        self.restart().await;
    }

    /// A clone of a voter's disk starts at other addresses, with one choice of flags. True: it serves.
    pub async fn clone_disk(&mut self, choices: &[&str]) -> bool {
        let member = self.any_voter();
        self.cluster.kill(member);
        let dir = self.copy_elsewhere(&self.cluster.places[member].data.clone());
        self.serve(member, "");
        self.check_voters().await;
        let (name, flags) = (self.cluster.places[member].name.clone(), choices.choose(&mut self.random).unwrap());
        let mut clone =
            self.outsider(&format!("--name {name} --data-dir {} {} {flags}", dir.display(), self.ports_of(SPARE)));
        let serves = settles(&mut clone).await;
        self.check_voters().await;
        serves
    }

    /// The commands of a recovery run again at one voter, although the cluster is sound.
    pub async fn repeat_command(&mut self) {
        let member = self.any_voter();
        self.cluster.kill(member);
        if self.random.random() {
            self.serve(member, FORCE);
            self.check_voters().await;
        } else {
            let dir = self.dir_beside(member);
            let (restored, ports) = (self.restore_for(member, &dir, ""), self.ports_of(member));
            let mut again = self.outsider(&format!("{restored} {ports}"));
            assert!(!settles(&mut again).await, "BROKEN: a second cluster serves");
        }
        self.restart_without_force(member).await;
    }

    /// A copy serves in the very place of a voter while production is down, and then meets it.
    pub async fn run_copy(&mut self) {
        let member = self.any_voter();
        let dir = self.dir_beside(member);
        let (restored, ports) = (self.restore_for(member, &dir, "--copy"), self.ports_of(member));
        self.kill_all();
        let mut copy = self.outsider(&format!("{restored} {ports}"));
        assert!(settles(&mut copy).await, "{}", copy.output());
        for other in [1, 2] {
            self.serve((member + other) % 3, "");
        }
        self.until_alarms(&VOTERS).await;
        assert!(copy.ended().is_none(), "{STOPPED}: {}", copy.output());
        drop(copy);
        self.resume().await;
    }

    pub(super) async fn check_staging(&mut self) {
        let Some(mut staging) = self.staging.take() else { return };
        assert!(staging.process.ended().is_none(), "{STOPPED}: {}", staging.process.output());
        let (client, key) = (self.client(STAGING), self.name("/staging"));
        write_and_recall(&client, key, &mut staging.written).await;
        self.staging = Some(staging);
    }

    /// Starts staging at its first use.
    async fn staging_address(&mut self) -> String {
        if self.staging.is_none() {
            let member = self.any_voter();
            let dir = self.dir_beside(member);
            let restored = self.restore_for(member, &dir, "--copy");
            let peer = self.cluster.places[STAGING].peer.clone();
            let mut process = self.outsider(&format!("{restored} {}", self.ports_of(STAGING)));
            assert!(settles(&mut process).await, "{}", process.output());
            // A member that joins must not be sent to the default address of the restore.
            let own = self.client(STAGING);
            until("the address of staging", || async {
                let members = own.members().await.unwrap().members;
                if members[0].peer_address == peer { Ok(()) } else { Err(members) }
            })
            .await;
            self.staging = Some(Staging { process, written: Vec::new() });
        }
        self.cluster.places[STAGING].client.clone()
    }

    /// Waits until the members at these places have met the other cluster. No voter may end for that.
    async fn until_alarms(&mut self, places: &[usize]) {
        for place in places {
            let address = &self.cluster.places[*place].client;
            let status = format!("status --only-endpoints --endpoints {address} --token {}", self.secret);
            until("the alarm", || {
                for voter in self.cluster.running() {
                    assert!(self.cluster.process(voter).ended().is_none(), "{STOPPED}: {}", self.output(voter));
                }
                let mut asked = self.spawn(&status);
                asked.wait();
                ready(if asked.output().contains("two clusters use one address") {
                    Ok(())
                } else {
                    Err(asked.output())
                })
            })
            .await;
        }
    }

    /// Restores any backup with the name of a voter. Gives the flags that name the result.
    fn restore_for(&mut self, member: usize, dir: &Path, flags: &str) -> String {
        let backup = self.backups.choose(&mut self.random).unwrap().clone();
        let result = format!("--name {} --data-dir {}", self.cluster.places[member].name, dir.display());
        self.run_to_end(&format!("snapshot restore {} {result} {flags}", backup.display())).unwrap();
        result
    }

    fn outsider(&mut self, flags: &str) -> Process {
        self.spawn(&format!("serve {flags} {}", self.shared_flags()))
    }

    fn ports_of(&self, member: usize) -> String {
        let place = &self.cluster.places[member];
        format!("--listen {} --peer-listen {}", place.client, place.peer)
    }
}
