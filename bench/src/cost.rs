//! Counts the instructions and allocations of the members for one operation, and compares them with recorded ones.
//!
//! Invariants:
//! - Each work has a new cluster, so its counts do not depend on other works.
//! - The callers go in step: a round begins when all have their answers. So batches have similar sizes in each quiet run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use bytes::Bytes;
use futures::future::try_join_all;
use quorate::rules::{Budget, Limits};

use crate::cluster::callgrind::{self, Counted};
use crate::cluster::{Cluster, Paths, System};
use crate::failure::{Result, call, io, wrong};
use crate::load::with_timeout;
use crate::plan::{CONNECTIONS_PER_MEMBER, COST_KEYS, COST_TOLERANCE, MEMBERS, VALUE_BYTES};
use crate::stage::Subject;
use crate::wire::{self, Connection, LockSession};
use crate::zookeeper::session::Session;
use crate::{keys, works};

const SCHEMA: &str = r#"{"additionalProperties": {"type": "object", "required": ["pool", "note"],
    "properties": {"pool": {"type": "integer", "minimum": 0}, "note": {"type": "string", "maxLength": 1000}}}}"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    SetData,
    Put(Subject),
    SchemaPut,
    QuotaPut,
    Get,
    Lock,
}

impl Operation {
    /// The rule above the keys.
    fn limits(self) -> Option<Limits> {
        let (quota, budget) = (Some(1 << 30), Some(Budget { amount: 1 << 30, period_ms: 3_600_000 }));
        let none = Limits::default();
        match self {
            Self::SchemaPut => Some(Limits { schema: Some(SCHEMA.to_owned()), ..none }),
            Self::QuotaPut => {
                Some(Limits { keys: quota, bytes: quota, value_bytes: quota, writes: budget, deletes: budget, ..none })
            }
            _ => None,
        }
    }
}

struct CostWork {
    name: &'static str,
    operation: Operation,
    members: usize,
    callers: usize,
    rounds: u64,
}

/// The callers of each work but that of a lone writer. They fill one batch.
const CALLERS: usize = 64;

const WORKS: [CostWork; 9] = {
    const fn alone(name: &'static str, operation: Operation, rounds: u64) -> CostWork {
        CostWork { name, operation, members: 1, callers: CALLERS, rounds }
    }
    [
        alone("set-data", Operation::SetData, 30),
        alone("etcd-put", Operation::Put(Subject::QuorateSameClient), 20),
        alone("native-put", Operation::Put(Subject::QuorateNative), 30),
        alone("schema-put", Operation::SchemaPut, 30),
        alone("quota-put", Operation::QuotaPut, 30),
        alone("etcd-get", Operation::Get, 30),
        alone("lock", Operation::Lock, 8),
        CostWork { name: "three-lone", operation: Operation::SetData, members: MEMBERS, callers: 1, rounds: 300 },
        CostWork { name: "three-batch", operation: Operation::SetData, members: MEMBERS, callers: CALLERS, rounds: 25 },
    ]
};

enum CostCaller {
    Node(Box<Session>),
    Put(Connection),
    Get(Connection),
    Lock(Connection, LockSession),
}

/// Runs the named works, or all, and leaves their profiles in `out`. With `records`, their counts replace the recorded ones.
pub async fn run(paths: &Paths, names: &[String], file: &Path, records: bool, out: &Path) -> Result<()> {
    if let Some(name) = names.iter().find(|name| WORKS.iter().all(|work| work.name != *name)) {
        return wrong(format!("there is no work {name}; choose from {}", WORKS.map(|work| work.name).join(", ")));
    }
    let text = std::fs::read_to_string(file).map_err(io(format!("cannot read {}", file.display())))?;
    let (mut recorded, mut too_high) = (parse(&text)?, Vec::new());
    std::fs::create_dir_all(out).map_err(io(format!("cannot create {}", out.display())))?;
    println!("{:<12} {:>12} {:>8} {:>12} {:>8}", "work", "instructions", "change", "allocations", "change");
    for work in WORKS.iter().filter(|work| names.is_empty() || names.iter().any(|name| name == work.name)) {
        let now = work.count(paths, out).await?;
        let before = recorded.insert(work.name.to_owned(), now).unwrap_or_default();
        let [a, b] = [0, 1].map(|i| (now[i] / before[i] - 1.0) * 100.0);
        println!("{:<12} {:>12.0} {a:>+6.1} % {:>12.1} {b:>+6.1} %", work.name, now[0], now[1]);
        too_high.extend(exceeds(now, before).then_some(work.name));
    }
    println!("The profiles for callgrind_annotate are in {}.", out.display());
    if records {
        return std::fs::write(file, rewritten(&text, &recorded)).map_err(io("cannot record the counts"));
    }
    if too_high.is_empty() {
        return Ok(());
    }
    wrong(format!(
        "these works cost over a tenth more than {} says: {}. Remove the cause, or accept it with RECORD=1",
        file.display(),
        too_high.join(", ")
    ))
}

/// Instructions and allocations for one operation.
type Cost = [f64; 2];

fn exceeds(now: Cost, recorded: Cost) -> bool {
    now.iter().zip(recorded).any(|(now, recorded)| *now > recorded * COST_TOLERANCE)
}

fn parse(text: &str) -> Result<BTreeMap<String, Cost>> {
    let row = |line: &str| {
        let [name, instructions, allocations] = line.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
        Some((name.to_owned(), [instructions.parse().ok()?, allocations.parse().ok()?]))
    };
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    lines.map(|line| row(line).map_or_else(|| wrong(format!("not a work with two counts: {line}")), Ok)).collect()
}

fn rewritten(text: &str, recorded: &BTreeMap<String, Cost>) -> String {
    let mut text: String = text.split_inclusive('\n').filter(|line| line.starts_with('#')).collect();
    for CostWork { name, .. } in WORKS {
        if let Some([instructions, allocations]) = recorded.get(name) {
            let _ = writeln!(text, "{name:<12} {instructions:>8.0} {allocations:>6.1}");
        }
    }
    text
}

impl CostWork {
    async fn count(&self, paths: &Paths, out: &Path) -> Result<Cost> {
        works::progress(self.name);
        let mut cluster =
            Cluster::start(Subject::QuorateNative, [System::Counted(self.members); 2], paths, None).await?;
        let leader = cluster.wait_for_leader().await?;
        let mut callers = with_timeout(self.prepare(&cluster, leader)).await?;
        // The warm-up uses each key, and lets valgrind translate the code.
        let warm_up = COST_KEYS.div_ceil(CALLERS as u64).max(self.rounds / 10);
        for round in 0..warm_up + self.rounds {
            match round {
                0 => cluster.tell_callgrind("instrumentation on").await?,
                _ if round == warm_up => cluster.tell_callgrind("zero").await?,
                _ => {}
            }
            let calls = (0..).zip(&mut callers).map(|(number, caller)| caller.call(number, round));
            with_timeout(try_join_all(calls)).await?;
        }
        cluster.tell_callgrind("dump").await?;
        let mut sum = Counted::default();
        for (i, member) in cluster.members().iter().enumerate() {
            // The leader has the number 0, and the member of a lone caller 1.
            let kept = out.join(format!("{}.{}", self.name, (i + self.members - leader) % self.members));
            let profile = std::fs::copy(callgrind::profile(member), &kept).and_then(|_| File::open(&kept));
            sum = sum + callgrind::read(BufReader::new(profile.map_err(io("cannot keep a profile"))?))?;
        }
        #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^52")]
        Ok([sum.instructions, sum.allocations].map(|count| count as f64 / self.rounds as f64 / self.callers as f64))
    }

    /// Writes the keys, and connects the callers to the members in turn. The first one is at a follower, if there is one.
    async fn prepare(&self, cluster: &Cluster, leader: usize) -> Result<Vec<CostCaller>> {
        let address = cluster.members()[leader].client_address();
        let client = wire::native(address, None)?;
        Connection::Native(client.clone()).fill((0..COST_KEYS).map(|n| (keys::key(n), value(0))).collect()).await?;
        if let Some(limits) = self.operation.limits() {
            client.set_rule(keys::directory(0), limits).await.map_err(call("setting a rule"))?;
        }
        let subject = match self.operation {
            Operation::Put(subject) => subject,
            Operation::Get => Subject::QuorateSameClient,
            _ => Subject::QuorateNative,
        };
        let connections = (0..CONNECTIONS_PER_MEMBER).map(|_| Connection::open(subject, address, None));
        let connections = try_join_all(connections).await?;
        let caller = async |number: usize| {
            let connection = connections[number % connections.len()].clone();
            let member = &cluster.members()[(leader + 1 + number) % self.members];
            Ok(match self.operation {
                Operation::SetData => CostCaller::Node(Box::new(Session::new(member.zookeeper_address()))),
                Operation::Put(_) | Operation::SchemaPut | Operation::QuotaPut => CostCaller::Put(connection),
                Operation::Get => CostCaller::Get(connection),
                Operation::Lock => CostCaller::Lock(connection.clone(), connection.lock_session().await?),
            })
        };
        try_join_all((0..self.callers).map(caller)).await
    }
}

impl CostCaller {
    async fn call(&mut self, number: u64, round: u64) -> Result<()> {
        // No two callers of a round have the same key.
        let n = (round * CALLERS as u64 + number) * 37 % COST_KEYS;
        match self {
            Self::Node(session) => session.set(keys::path(n), value(round)).await,
            Self::Put(connection) => connection.put(keys::key(n), value(round), 0).await.map(drop),
            Self::Get(connection) => connection.get(keys::key(n), false).await,
            Self::Lock(connection, lease) => {
                connection.lock_and_unlock(format!("/bench/lock/{number:04}").into(), lease).await
            }
        }
    }
}

/// A document that [`SCHEMA`] allows.
fn value(pool: u64) -> Bytes {
    let start = format!(r#"{{"pool": {pool}, "note": ""#);
    format!(r#"{start:x<width$}"}}"#, width = VALUE_BYTES - 2).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_work_is_recorded_and_may_grow_by_a_tenth() {
        let text = include_str!("../cost.txt");
        let recorded = parse(text).unwrap();
        assert_eq!(rewritten(text, &recorded), text);
        for work in WORKS {
            let [instructions, allocations] = recorded[work.name];
            let factors = [[1.09, 1.09], [0.5, 1.11], [1.11, 0.5]];
            let verdicts = factors.map(|[a, b]| exceeds([instructions * a, allocations * b], recorded[work.name]));
            assert_eq!(verdicts, [false, true, true], "{}", work.name);
        }
    }
}
