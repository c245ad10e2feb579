//! The results of a comparison: a table, and a JSON document with every round.
//!
//! Invariants:
//! - Both show the same figures, which are rounded only for display.

mod table;

use std::path::Path;
use std::process::Command;

use serde::Serialize;

use crate::cluster::{Paths, proc, zookeeper};
use crate::comparison::Comparison;
use crate::failure::{Failure, Result, io};
use crate::figures::Figures;
use crate::plan::{self, Plan};

#[derive(Serialize)]
pub struct Report {
    machine: String,
    peer: String,
    quorate: String,
    comparison: Comparison,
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
        plan: Plan,
        figures: Figures,
        failure: Option<&Failure>,
    ) -> Result<Self> {
        let peer = match (comparison, &paths.peer) {
            (Comparison::ZooKeeper, _) => zookeeper::version(&paths.zookeeper_jars)?,
            (Comparison::Consul, _) => version(&paths.consul)?,
            (_, Some(etcd)) => version(etcd)?,
            (_, None) => "itself without TLS and users".to_owned(),
        };
        Ok(Self {
            machine: proc::machine(),
            peer,
            quorate: version(&paths.quorate)?,
            comparison,
            seed: plan::SEED,
            members: plan::MEMBERS,
            connections_per_member: matches!(comparison, Comparison::Etcd | Comparison::Secured)
                .then_some(plan::CONNECTIONS_PER_MEMBER),
            value_bytes: plan::VALUE_BYTES,
            keys: plan::KEYS,
            plan,
            failure: failure.map(ToString::to_string),
            figures,
        })
    }

    pub fn table(&self) -> String {
        let Self { peer, quorate, machine, .. } = self;
        let table = table::of(&self.figures, self.comparison);
        let ended = self.failure.as_ref().map(|failure| format!("\n**This run ended early: {failure}.**\n"));
        format!("{quorate} against {peer}; {machine}.\n\n{table}{}", ended.unwrap_or_default())
    }

    /// Writes the table and the JSON document into a directory.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let json = serde_json::to_string_pretty(self).map_err(|error| Failure(error.to_string()))?;
        std::fs::create_dir_all(dir).map_err(io(format!("cannot create {}", dir.display())))?;
        for (extension, text) in [("md", self.table()), ("json", json + "\n")] {
            let path = dir.join(self.comparison.file_stem()).with_extension(extension);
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
