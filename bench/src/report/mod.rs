//! The results of a comparison: a table, and a JSON document with every round.
//!
//! Invariants:
//! - Both show the same figures, which are rounded only for display.

mod table;

use std::path::Path;
use std::process::Command;

use serde::Serialize;

use crate::cluster::{Paths, eureka, proc, zookeeper};
use crate::comparison::Comparison;
use crate::failure::{Failure, Result, io};
use crate::figures::Figures;
use crate::libraries::{self, Server};
use crate::plan::{self, Plan};
use crate::stage::Subject;

#[derive(Serialize)]
pub struct Report {
    machine: String,
    peer: String,
    quorate: String,
    comparison: Comparison,
    /// The peer is an earlier program of Quorate.
    against_earlier: bool,
    seed: u64,
    members: usize,
    /// `None`: each caller has its own connection.
    connections_per_member: Option<usize>,
    value_bytes: usize,
    keys: u64,
    plan: Plan,
    /// The error that ended the run before all works were complete.
    failure: Option<String>,
    figures: Figures,
}

impl Report {
    pub fn new(
        comparison: Comparison,
        paths: &Paths,
        plan: &Plan,
        figures: Figures,
        failure: Option<&Failure>,
    ) -> Result<Self> {
        let has_peer = figures.rows().iter().any(|row| row.values.contains_key(&Subject::Peer));
        let peer = match (comparison, &paths.peer, &paths.earlier) {
            _ if !has_peer => "no other system".to_owned(),
            (_, _, Some(earlier)) => format!("the earlier {}", version(earlier)?),
            (Comparison::ZooKeeper, ..) => zookeeper::version(&paths.zookeeper_jars)?,
            (Comparison::Consul, ..) => version(&paths.consul)?,
            (Comparison::Eureka, ..) => eureka::version(&paths.eureka)?,
            (Comparison::Libraries, Some(etcd), _) => {
                let is_used = |server| figures.rows().iter().any(|row| libraries::has_peer_on(&row.work, server));
                let etcd = is_used(Server::Etcd).then(|| version(etcd));
                let zookeeper = is_used(Server::ZooKeeper).then(|| zookeeper::version(&paths.zookeeper_jars));
                etcd.into_iter().chain(zookeeper).collect::<Result<Vec<_>>>()?.join(" and ")
            }
            (_, Some(etcd), _) => version(etcd)?,
            (_, None, _) => "itself without TLS and users".to_owned(),
        };
        Ok(Self {
            machine: proc::machine(),
            peer,
            quorate: version(&paths.quorate)?,
            comparison,
            against_earlier: paths.earlier.is_some(),
            seed: plan::SEED,
            members: plan::MEMBERS,
            connections_per_member: matches!(comparison, Comparison::Etcd | Comparison::Secured)
                .then_some(plan::CONNECTIONS_PER_MEMBER),
            value_bytes: plan::VALUE_BYTES,
            keys: plan::KEYS,
            plan: *plan,
            failure: failure.map(ToString::to_string),
            figures,
        })
    }

    pub fn table(&self) -> String {
        let Self { peer, quorate, machine, plan: Plan { rounds, .. }, .. } = self;
        let table = table::of(&self.figures, self.comparison, self.against_earlier);
        let ended = self.failure.as_ref().map(|failure| format!("\n**This run ended early: {failure}.**\n"));
        format!("{quorate} against {peer}; {machine}. Rounds: {rounds}.\n\n{table}{}", ended.unwrap_or_default())
    }

    /// Writes the table and the JSON document into a directory.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let json = serde_json::to_string_pretty(self).map_err(|error| Failure(error.to_string()))?;
        std::fs::create_dir_all(dir).map_err(io(format!("cannot create {}", dir.display())))?;
        let suffix = if self.against_earlier { "-earlier" } else { "" };
        for (extension, text) in [("md", self.table()), ("json", json + "\n")] {
            let path = dir.join(format!("{}{suffix}.{extension}", self.comparison.file_stem()));
            std::fs::write(&path, text).map_err(io(format!("cannot write {}", path.display())))?;
        }
        Ok(())
    }
}

/// The first line of `program --version`.
fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = output.map_err(io(format!("cannot run {}", program.display())))?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().replace(" Version:", ""))
}
