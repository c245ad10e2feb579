//! `quorate import quorate`: moves a closed subtree of another cluster into this one. Read `run` from top to bottom.
//!
//! Invariants:
//! - The subtree is open in at most one cluster. It opens here only after the source has no key in use, has promised it to
//!   this cluster, and the copy has the same digest.
//! - Both clusters store how far the move is. So the command may die at any point, and its repetition continues.
//! - All refusals that can be foreseen come before the first change.

mod content;
mod hints;
mod instances;
mod plan;
#[cfg(test)]
mod search;

use std::time::{Duration, Instant};

use quorate::rules::{Limits, OtherCluster, Rule, RuleList, RuleOptions};
use quorate::{Client, Key, Reason};
use quorate_proto::v1::move_subtree_request::Step;
use quorate_proto::v1::{MoveSubtreeRequest, ReadSubtreeRequest};
use quorate_state::command::Author;
use quorate_state::rules::covers;
use serde_json::json;

use self::content::Counts;
use self::hints::Hints;
use self::plan::{STAGES, Stage, Start};
use super::open::OpenArgs;
use crate::commands::shell::at::records;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input::subtree;
use crate::output::{Output, note, printable};
use crate::shared::writer::subtree::counted;
use crate::target::{self, TargetArgs, Values};
use crate::{candidates, floor, input};

pub const EXAMPLES: &str = "\
Close the subtree at the source first. The import waits until no key in it is in use. It then copies keys, attributes, \
counters and rules, compares the copy, and opens the subtree here. The source stays closed. If the command fails, repeat it.
The source then refuses reads of the subtree. Keys get new revisions. History, leases, instances and accounts do not move.
With access control, it needs the role root in both clusters.
Exit code 4 if the move would not be safe, 7 if a key is still in use after --wait.

Examples:
  quorate --at kafka import quorate /kafka --from-at main --dry-run
  quorate --at main rule close /kafka --note 'now at kafka-1:2379'
  quorate --at kafka import quorate /kafka --from-at main --wait 2m";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
pub struct ClusterArgs {
    /// Path of the subtree, which is the same in both clusters
    #[arg(value_parser = subtree)]
    path: String,
    /// The source, as a cluster of `quorate at`
    #[arg(long, value_name = "NAME", group = "source", add = candidates::clusters())]
    from_at: Option<String>,
    /// Addresses of the source, if it needs neither a login nor a private CA
    #[arg(long, value_name = "HOST:PORT,…", group = "source", value_delimiter = ',', value_parser = target::endpoint)]
    from: Vec<String>,
    /// How long to wait for holders and waiters of locks, ephemeral nodes, and other keys with a lease
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = input::duration)]
    wait: Duration,
    /// Leave out keys with a plain lease, such as the events of Kubernetes. Unsafe if a program uses such a key as a lock
    #[arg(long)]
    skip_leased: bool,
    /// Move although the checks of permanent instances have queries that only the source can read
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    open: OpenArgs,
    /// Make all checks, also of an open source, count the keys and name those in use, but change nothing
    #[arg(long)]
    dry_run: bool,
}

/// One of the two clusters, as it was when the command began.
struct MoveSide {
    client: Client,
    cluster: OtherCluster,
    rules: RuleList,
    has_access_control: bool,
}

struct SubtreeMove {
    args: ClusterArgs,
    source: MoveSide,
    here: MoveSide,
    start: Start,
    /// That of the source. 0 only in a dry run.
    close_id: u64,
}

/// What has moved, or would move.
#[derive(Default)]
struct Moved {
    counts: Counts,
    rules: usize,
    maintenance: usize,
    /// `None` in a dry run.
    digest: Option<u64>,
}

pub async fn run(args: ClusterArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let (began, path) = (Instant::now(), printable(args.path.as_bytes()));
    let moving = SubtreeMove::new(args, connection).await?;
    let (from, dry_run) = (&moving.source.cluster.name, moving.args.dry_run);
    if let Start::AlreadyMoved { is_confirmed } = moving.start {
        if !is_confirmed && !dry_run {
            moving.confirm().await?;
        }
        let text = || format!("{path} has already moved here from {from}");
        return output.either(text, || json!({"path": moving.args.path, "dry_run": dry_run, "already_moved": true}));
    }
    moving.check().await?;
    let hints = Hints::read(&moving).await?;
    let Moved { counts, rules, maintenance, digest } = if dry_run {
        let (counts, rules) = (moving.survey().await?, moving.moved_rules().await?.len());
        Moved { counts, rules, maintenance: moving.maintenance().await?.len(), digest: None }
    } else {
        moving.carry_out().await?
    };
    let Counts { keys, leased, instances, in_use, in_use_count } = &counts;
    let took_ms = began.elapsed().as_millis();
    let digest = digest.map(|digest| format!("{digest:016x}"));
    let moved = format!("{} and {}", counted(*keys, "key"), counted(rules, "rule"));
    let first = match &digest {
        Some(digest) => format!("{path} is open here, with {moved} of {from} and the same digest {digest}"),
        None => format!("dry run: {path} would move from {from}, with {moved}; nothing was changed"),
    };
    let left_out = format!("left out: {} with a lease, {}", counted(*leased, "key"), counted(*instances, "instance"));
    let in_use: Vec<_> = in_use.iter().map(|it| json!({"key": printable(&it.key), "user": it.user})).collect();
    let document = json!({
        "path": moving.args.path, "dry_run": dry_run, "already_moved": false, "keys": keys, "rules": rules, "digest": digest,
        "skipped_leased": leased, "skipped_instances": instances, "in_use": in_use, "in_use_count": in_use_count,
        "roles": hints.roles, "warnings": hints.warnings, "maintenance": maintenance, "took_ms": took_ms,
    });
    output.either(|| format!("{first}\n{left_out}; it took {took_ms} ms"), || document)?;
    if maintenance > 0 {
        note(&format!("the maintenance of {} moves along", counted(maintenance, "instance")));
    }
    hints.print(&counts);
    Ok(())
}

impl MoveSide {
    async fn read(connection: &Connection, role: &str) -> Result<Self, Failure> {
        let (client, name) = (connection.client()?, connection.cluster_name());
        let in_cluster = |failure: Failure| failure.reworded(|text| format!("the {role} {name}: {text}"));
        // An older cluster has no origin id.
        floor::require(&client).await.map_err(in_cluster)?;
        let read = tokio::try_join!(client.rule_list(), async { Ok(client.auth().status().await?.enabled) });
        let (rules, has_access_control) = read.map_err(|error| in_cluster(error.into()))?;
        let name = name[..name.floor_char_boundary(Author::NOTE_BYTES_MAX)].to_owned();
        Ok(Self { client, cluster: OtherCluster { id: rules.origin_id, name }, rules, has_access_control })
    }

    fn rule(&self, path: &str) -> Option<&Rule> {
        self.rules.rules.iter().find(|rule| rule.path == path && !rule.team)
    }
}

impl SubtreeMove {
    async fn new(args: ClusterArgs, connection: &Connection) -> Result<Self, Failure> {
        let flag = args.from_at.clone().map_or_else(|| ("endpoints", args.from.join(",")), |name| ("at", name));
        let source =
            Connection::new(&TargetArgs { flags: [flag].into(), variables: Values::new() }, connection.timeout)?;
        let (source, here) =
            tokio::try_join!(MoveSide::read(&source, "source"), MoveSide::read(connection, "destination"))?;
        if source.cluster.id == here.cluster.id {
            let text = "source and destination are the same cluster; name the destination with --at or --endpoints";
            return Err(Failure::Usage(text.to_owned()));
        }
        let close_id = source.rule(&args.path).and_then(|rule| rule.close.as_ref()).map_or(0, |close| close.id);
        let [theirs, ours] = [&source, &here].map(|side| records::of(&side.cluster.name, &side.rules));
        let start = plan::start(args.path.as_bytes(), &theirs, &ours);
        Ok(Self { args, source, here, start, close_id })
    }

    async fn check(&self) -> Result<(), Failure> {
        let (path, from, to) =
            (printable(self.args.path.as_bytes()), &self.source.cluster.name, &self.here.cluster.name);
        let refusal = match self.start {
            Start::Swapped => Some(format!(
                "{path} moves from {to} to {from}, so the ends are swapped; name the destination with --at, and the source \
                 with --from-at"
            )),
            Start::Forgotten => Some(format!(
                "{from} says that {path} has moved to this cluster, which has no record of a complete import. If this \
                 cluster was restored, use a later backup, or see docs/operate/split.md"
            )),
            _ if self.looks_swapped().await => Some(format!(
                "{path} has keys at the destination {to}, and none at the source {from}, so the ends may be swapped; name \
                 the destination with --at, and the source with --from-at. If they are right, delete the keys here"
            )),
            Start::NotClosed if !self.args.dry_run => {
                Some(format!("{path} is not closed at {from}; run `quorate rule close {path}` there first"))
            }
            _ => None,
        };
        if let Some(text) = refusal {
            return Err(Failure::Precondition(text));
        }
        if self.start == Start::NotClosed {
            note(&format!("{path} is not closed at {from} yet, which only the real run needs"));
        } else {
            self.step(Step::Promise, true).await?;
        }
        let protection = self.source.has_access_control.then(|| format!("{from} has access control"));
        self.args.open.check(protection, &self.here.client).await?;
        // The advice for a low revision would lead to a second destination, if this cluster has the subtree already.
        self.step(Step::Expect, true).await?;
        self.check_revision().await?;
        self.check_slot().await?;
        self.check_queries().await
    }

    /// Only the advice depends on it, because a destination with keys is refused anyway.
    async fn looks_swapped(&self) -> bool {
        let path = &self.args.path;
        let has_keys = async |side: &MoveSide| {
            let below = side.client.prefix(input::prefix_below(path)).keys_only().limit(1).await.ok()?;
            Some(!below.kvs.is_empty() || side.client.get(path.clone()).await.ok()?.kv.is_some())
        };
        self.here.rule(path).is_none_or(|rule| rule.arrival.is_none())
            && has_keys(&self.here).await == Some(true)
            && has_keys(&self.source).await == Some(false)
    }

    /// A job whose lock has the path itself as its name keeps its slot beside the subtree.
    async fn check_slot(&self) -> Result<(), Failure> {
        let key = format!("{}.slot", self.args.path);
        if covers(self.args.path.as_bytes(), key.as_bytes()) || key.len() > Key::BYTES_MAX {
            return Ok(());
        }
        let slot = async |side: &MoveSide| {
            let found = side.client.get(key.clone()).await.map_err(|error| side.failure(error))?;
            Ok::<_, Failure>(found.kv.and_then(|kv| str::from_utf8(&kv.value).ok()?.parse::<i64>().ok()))
        };
        match tokio::try_join!(slot(&self.source), slot(&self.here))? {
            (Some(theirs), ours) if ours < Some(theirs) => Err(Failure::Precondition(format!(
                "the path is the lock of a job, whose last slot lies outside the subtree, so the job would run twice; run \
                 `quorate put {} {theirs}` here, and repeat the import",
                printable(key.as_bytes())
            ))),
            _ => Ok(()),
        }
    }

    async fn check_revision(&self) -> Result<(), Failure> {
        if matches!(self.start, Start::Move { compares_revisions: false, .. }) {
            return Ok(());
        }
        let (theirs, ours) = tokio::try_join!(self.source.client.rule_list(), self.here.client.rule_list())?;
        let (theirs, ours) = (theirs.revision, ours.revision);
        if plan::keeps_tokens_rising(theirs, ours) {
            return Ok(());
        }
        Err(Failure::Precondition(format!(
            "this cluster is at revision {ours} and {} at {theirs}, so fencing tokens could fall. A running cluster cannot jump: \
             begin a new one with `quorate serve --revision-above {theirs}`, and import into that one",
            self.source.cluster.name
        )))
    }

    async fn carry_out(&self) -> Result<Moved, Failure> {
        let mut moved = Moved::default();
        for stage in STAGES {
            self.take(stage, &mut moved).await.map_err(|failure| match failure {
                _ if stage == Stage::Confirm => failure,
                Failure::Busy(_) | Failure::Precondition(_) => failure,
                Failure::Denied(text) => Failure::Denied(format!("{text}. {UNFINISHED}")),
                Failure::OutcomeUnknown(text) => Failure::Failed(format!("{text}. {UNFINISHED}")),
                other => Failure::Failed(format!("{other}. {UNFINISHED}")),
            })?;
        }
        Ok(moved)
    }

    async fn take(&self, stage: Stage, moved: &mut Moved) -> Result<(), Failure> {
        match stage {
            Stage::Expect => self.step(Step::Expect, false).await?,
            Stage::Wait => moved.counts = self.wait_until_unused().await?,
            Stage::Recheck => {
                tokio::try_join!(self.check_revision(), self.check_slot())?;
            }
            Stage::Promise => self.step(Step::Promise, false).await?,
            Stage::Copy => {
                moved.digest = Some(self.copy_and_compare(moved.counts.keys).await?);
                moved.rules = self.copy_rules().await?;
                moved.maintenance = self.copy_maintenance().await?;
            }
            Stage::Complete => self.step(Step::Complete, false).await?,
            Stage::Confirm => self.confirm().await?,
        }
        Ok(())
    }

    async fn confirm(&self) -> Result<(), Failure> {
        self.step(Step::Confirm, false).await.map_err(|failure| {
            Failure::Failed(format!(
                "the subtree is open here, but its source does not know that, and still answers reads with the old values; \
                 repeat the command ({failure})"
            ))
        })
    }

    async fn step(&self, step: Step, dry_run: bool) -> Result<(), Failure> {
        self.send(MoveSubtreeRequest { step: step.into(), dry_run, ..Default::default() }).await
    }

    async fn send(&self, request: MoveSubtreeRequest) -> Result<(), Failure> {
        let (at, other) = if matches!(request.step(), Step::Promise | Step::Confirm) {
            (&self.source, &self.here)
        } else {
            (&self.here, &self.source)
        };
        let (path, other, close_id) = (self.args.path.clone(), Some(other.cluster.clone()), self.close_id);
        let dry_run = request.dry_run;
        let sent = at.client.move_subtree(MoveSubtreeRequest { path, other, close_id, ..request }).await;
        sent.map_err(|error| match at.failure(error) {
            Failure::OutcomeUnknown(text) if dry_run => Failure::Unavailable(text),
            failure => failure,
        })
    }

    fn first_page(&self) -> ReadSubtreeRequest {
        let (path, close_id, skip_leased) = (self.args.path.clone(), self.close_id, self.args.skip_leased);
        ReadSubtreeRequest { path, close_id, skip_leased, ..Default::default() }
    }

    /// The rules at and below the path that have limits now. A close does not stop changes of rules.
    async fn moved_rules(&self) -> Result<Vec<Rule>, Failure> {
        let mut rules = self.source.client.rules().await.map_err(|error| self.source.failure(error))?;
        rules.retain(|rule| covers(self.args.path.as_bytes(), rule.path.as_bytes()));
        rules.retain(|rule| rule.limits.as_ref().is_some_and(|limits| *limits != Limits::default()));
        Ok(rules)
    }

    async fn copy_rules(&self) -> Result<usize, Failure> {
        let rules = self.moved_rules().await?;
        for Rule { path, limits, team, .. } in &rules {
            let options = RuleOptions { team: *team, note: "imported".to_owned(), ..RuleOptions::default() };
            let set = self.here.client.set_rule_with(path, limits.clone().unwrap_or_default(), options).await;
            set.map_err(|error| self.here.failure(error))?;
        }
        Ok(rules.len())
    }
}

const UNFINISHED: &str = "The move is not complete. Remove the cause, and repeat the command";

impl MoveSide {
    fn failure(&self, error: quorate::Error) -> Failure {
        let name = &self.cluster.name;
        if error.reason() == Some(Reason::PermissionDenied) {
            return Failure::Denied(format!("at {name}: a move needs the role root, which this login lacks"));
        }
        Failure::from(error).reworded(|text| format!("at {name}: {text}"))
    }
}
