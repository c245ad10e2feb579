//! The rules of `quorate doctor`: from facts about the members to problems and advice.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate::rules::Rule;
use quorate::{Error, Reason, Status};
use quorate_base::runbook::{Symptom, split_alarm};
use serde_json::{Value as Json, json};

use crate::commands::operators::status::different_clusters;
use crate::output::{byte_count, printable};

/// A member that lacks this many log entries is behind. A healthy one lacks a few.
const LAG_ENTRIES: u64 = 10_000;
/// A store that has reached this share of its quota, in percent, is nearly full.
const QUOTA_PERCENT: u64 = 80;
/// This many new leaders within ten minutes are too many. A rolling restart of five members causes fewer.
const LEADER_CHANGES: u64 = 7;

pub struct Examined {
    pub name: String,
    pub answer: Answer,
}

/// The error says why the member does not answer.
pub type Answer = Result<Facts, String>;

#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub cluster_id: u64,
    pub has_leader: bool,
    pub is_learner: bool,
    pub is_observer: bool,
    /// 0: the member does not say.
    pub voters: u64,
    pub recent_leader_changes: u64,
    pub version: String,
    pub applied_index: u64,
    pub store_bytes: u64,
    pub quota_bytes: Option<u64>,
    pub disk_free_bytes: u64,
    pub disk_reserve_bytes: u64,
    pub slow_watches: u64,
    pub alarms: Vec<String>,
    /// The time for one write with a sync, if it was measured.
    pub sync: Option<Duration>,
    pub disk_error: Option<String>,
    /// The member's clock is ahead of this machine's by at least the first value, and at most the second.
    pub clock_ahead_ms: Option<(i64, i64)>,
}

impl From<Status> for Facts {
    fn from(status: Status) -> Self {
        Self {
            cluster_id: status.header.cluster_id,
            has_leader: status.leader.is_some(),
            is_learner: status.learner && !status.observer,
            is_observer: status.observer,
            voters: status.voters,
            recent_leader_changes: status.recent_leader_changes,
            version: status.version,
            applied_index: status.applied_index,
            store_bytes: status.store_bytes,
            quota_bytes: status.quota_bytes,
            disk_free_bytes: status.disk_free_bytes,
            disk_reserve_bytes: status.disk_reserve_bytes,
            slow_watches: status.slow_watches,
            alarms: status.alarms,
            ..Self::default()
        }
    }
}

#[derive(Debug)]
pub struct Finding {
    /// A name for scripts.
    pub kind: String,
    /// `None`: it concerns the whole cluster.
    pub member: Option<String>,
    pub problem: String,
    pub advice: &'static str,
    /// The section of the manual that says what to do.
    pub runbook: String,
}

impl Finding {
    pub fn new(kind: &str, problem: String, runbook: &str) -> Self {
        Self { kind: kind.to_owned(), member: None, problem, advice: "", runbook: runbook.to_owned() }
    }

    fn of_cluster(symptom: Symptom, problem: String, advice: &'static str) -> Self {
        Self { advice, ..Self::new(symptom.sign(), problem, symptom.link()) }
    }

    pub fn json(&self) -> Json {
        json!({
            "kind": self.kind, "member": self.member, "problem": self.problem, "advice": self.advice,
            "runbook": self.runbook,
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.member.as_deref().unwrap_or("cluster"), self.problem)?;
        if !self.advice.is_empty() {
            write!(f, "\n    {}", self.advice)?;
        }
        write!(f, "\n    See {}", self.runbook)
    }
}

/// Whether a failed measurement says nothing about the disk. The caller lacks rights, its login waits for a quorum, or the
/// member's program is older.
pub fn is_about_the_caller(error: &Error, has_leader: bool) -> bool {
    matches!(error.reason(), Some(Reason::Unauthenticated | Reason::PermissionDenied | Reason::Unimplemented))
        || !has_leader
            && (matches!(error.reason(), Some(Reason::NoQuorum | Reason::Deadline))
                || matches!(error, Error::Deadline { .. }))
}

/// The quotas of subtrees that are nearly full.
pub fn of_rules(rules: &[Rule]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let counted = rules.iter().filter(|rule| !rule.usage_hidden);
    for (rule, limits) in counted.filter_map(|rule| Some((rule, rule.limits.as_ref()?))) {
        let (path, kind) = (printable(rule.path.as_bytes()), if rule.team { "team's rule" } else { "rule" });
        for (name, used, limit) in [("keys", rule.keys, limits.keys()), ("bytes", rule.bytes, limits.bytes())] {
            if let Some(percent @ QUOTA_PERCENT..) = used.saturating_mul(100).checked_div(limit) {
                let problem = format!("{path} has {percent} % of the {name} that its {kind} allows");
                findings.push(Finding::of_cluster(
                    Symptom::RuleQuota,
                    problem,
                    "Delete keys there, or raise the limit.",
                ));
            }
        }
    }
    findings
}

pub fn of_protection(service: &str) -> Finding {
    let problem =
        format!("the service {service} is protected: it has lost many instances at once, and they stay listed");
    let advice = "Check the network between these instances and the cluster. If they are dead, deregister them.";
    Finding::of_cluster(Symptom::ProtectedService, problem, advice)
}

pub fn of(members: &[Examined], slow_disk: Duration, clock_difference: Duration) -> Vec<Finding> {
    let answers: Vec<(&str, &Facts)> =
        members.iter().filter_map(|member| Some((member.name.as_str(), member.answer.as_ref().ok()?))).collect();
    let several = clusters(&answers);
    // The voters of another cluster would lead to the wrong advice.
    let even = voters(&answers).filter(|_| several.is_none());
    let whole = [
        several,
        quorum(members, &answers),
        even,
        elections(&answers),
        versions(&answers),
        clocks(&answers, clock_difference),
    ];
    let mut findings: Vec<Finding> = whole.into_iter().flatten().collect();
    let newest = |cluster_id| {
        let same_cluster = answers.iter().filter(|(_, facts)| facts.cluster_id == cluster_id);
        same_cluster.map(|(_, facts)| facts.applied_index).max().unwrap_or(0)
    };
    for Examined { name, answer } in members {
        let mut found = |symptom: Symptom, problem, advice| {
            findings.push(Finding { member: Some(name.clone()), ..Finding::of_cluster(symptom, problem, advice) });
        };
        match answer {
            Ok(facts) => {
                disk(facts, slow_disk, &mut found);
                service(facts, newest(facts.cluster_id), &mut found);
                // The member words its alarms, such as that of a certificate, with their advice.
                for alarm in &facts.alarms {
                    let (text, link) = split_alarm(alarm);
                    let finding = Finding::new("alarm", text.to_owned(), link);
                    findings.push(Finding { member: Some(name.clone()), ..finding });
                }
            }
            Err(reason) => {
                let advice = "Check its address, its process and the network. A new member answers once it has the data. If \
                              its disk is lost, remove it and let a new member join.";
                found(Symptom::NoAnswer, format!("the member does not answer ({reason})"), advice);
            }
        }
    }
    findings
}

pub fn all_well(members: &[Examined]) -> String {
    let slowest = members.iter().filter_map(|member| member.answer.as_ref().ok()?.sync).max();
    let disks = slowest.map_or_else(String::new, |sync| format!("; the slowest disk syncs in {sync:.1?}"));
    format!("no problem was found: {0} of {0} members answer{disks}", members.len())
}

fn quorum(members: &[Examined], answers: &[(&str, &Facts)]) -> Option<Finding> {
    let observers = answers.iter().filter(|(_, facts)| facts.is_observer).count();
    let idle = if observers == 0 { String::new() } else { format!(", {observers} of them without a vote") };
    let problem =
        format!("there is no quorum, so writes fail; {} of {} members answer{idle}", answers.len(), members.len());
    let advice = "Bring a majority of the voters back, and check their peer ports. If they are lost for good, see \
                  `quorate serve --help` for --force-new-cluster.";
    // Without any answer, the cause may be a wrong endpoint.
    let is_lost = !answers.is_empty() && answers.iter().all(|(_, facts)| !facts.has_leader);
    is_lost.then_some(Finding::of_cluster(Symptom::NoQuorum, problem, advice))
}

fn clusters(answers: &[(&str, &Facts)]) -> Option<Finding> {
    let problem = different_clusters(answers.iter().map(|(name, facts)| (*name, facts.cluster_id)))?;
    let advice = "Each cluster has its own data and grants its own locks. Correct the endpoints. If these members should be \
                  one cluster, save a snapshot of each, and stop all but the right one.";
    Some(Finding::of_cluster(Symptom::SeveralClusters, problem, advice))
}

fn voters(answers: &[(&str, &Facts)]) -> Option<Finding> {
    // A member that is behind may know an older list.
    let voters = answers.iter().map(|(_, facts)| facts).max_by_key(|facts| facts.applied_index)?.voters;
    let problem = format!("{voters} members vote, which survives no more failures than {}", voters.checked_sub(1)?);
    let advice = "Add or remove a member, so that the number is odd.";
    voters.is_multiple_of(2).then_some(Finding::of_cluster(Symptom::EvenVoters, problem, advice))
}

fn elections(answers: &[(&str, &Facts)]) -> Option<Finding> {
    let changes = answers.iter().map(|(_, facts)| facts.recent_leader_changes).max()?;
    let problem = format!("a new leader was elected {changes} times in the last ten minutes");
    let advice = "Writes wait during each election. Check the disks and the network, or raise the election timeouts.";
    (changes >= LEADER_CHANGES).then_some(Finding::of_cluster(Symptom::FrequentElections, problem, advice))
}

fn versions(answers: &[(&str, &Facts)]) -> Option<Finding> {
    let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, facts) in answers {
        by_version.entry(&facts.version).or_default().push(name);
    }
    let groups: Vec<String> =
        by_version.iter().map(|(version, names)| format!("{version} ({})", names.join(", "))).collect();
    let problem = format!("the members run different versions: {}", groups.join(", "));
    let advice = "Restart the other members with the new program, and then run `quorate upgrade finish`. New features may wait until then.";
    (groups.len() > 1).then_some(Finding::of_cluster(Symptom::MixedVersions, problem, advice))
}

/// Reports only a difference that the round trips cannot explain.
fn clocks(answers: &[(&str, &Facts)], allowed: Duration) -> Option<Finding> {
    let clocks = || answers.iter().filter_map(|(name, facts)| Some((*name, facts.clock_ahead_ms?)));
    let (ahead, (at_least, _)) = clocks().max_by_key(|(_, (at_least, _))| *at_least)?;
    let (behind, (_, at_most)) = clocks().min_by_key(|(_, (_, at_most))| *at_most)?;
    let difference = Duration::from_millis(u64::try_from(at_least.saturating_sub(at_most)).ok()?);
    let problem = format!("the clock of {ahead} is {difference:.1?} ahead of that of {behind}");
    let advice =
        "Run NTP on both. Locks and leases are safe, but tokens, certificates and the times of keys use this clock.";
    (difference > allowed).then_some(Finding::of_cluster(Symptom::ClocksDiffer, problem, advice))
}

fn disk(facts: &Facts, slow: Duration, found: &mut impl FnMut(Symptom, String, &'static str)) {
    if let Some(sync) = facts.sync.filter(|sync| *sync >= slow) {
        let advice = "Each write waits for this. Move the data directory to an SSD that no other program keeps busy.";
        found(Symptom::SlowDisk, format!("the disk needs {sync:.1?} to write and sync one page"), advice);
    }
    if let Some(error) = &facts.disk_error {
        found(
            Symptom::SlowDisk,
            format!("the disk could not be measured ({error})"),
            "Check the disk and the kernel's log.",
        );
    }
    let advice = "Give the member more space. Writes go on while most voters have enough. Otherwise, or at the quota, \
                  delete keys and run `quorate compact --keep 0`. History counts too, and history-age-min-s keeps it.";
    // The store needs about its own size to merge its files.
    if facts.disk_free_bytes < facts.disk_reserve_bytes.saturating_mul(2).saturating_add(facts.store_bytes) {
        let (free, reserve) = (byte_count(facts.disk_free_bytes), byte_count(facts.disk_reserve_bytes));
        found(
            Symptom::LittleSpace,
            format!("only {free} of the disk are free; the member is unfit below {reserve}"),
            advice,
        );
    }
    if let Some(quota) = facts.quota_bytes.filter(|quota| facts.store_bytes >= quota / 100 * QUOTA_PERCENT) {
        let (store, quota) = (byte_count(facts.store_bytes), byte_count(quota));
        found(Symptom::LittleSpace, format!("the store has {store}, and quota-bytes allows {quota}"), advice);
    }
}

fn service(facts: &Facts, newest_index: u64, found: &mut impl FnMut(Symptom, String, &'static str)) {
    let lag = newest_index - facts.applied_index;
    if lag >= LAG_ENTRIES {
        let advice = "Its reads wait until it has caught up. If the number does not fall, check its disk and network.";
        found(Symptom::Behind, format!("the member is {lag} log entries behind"), advice);
    }
    if facts.is_learner && facts.has_leader && lag < LAG_ENTRIES {
        let advice = "Start it with --join or --cluster, as at its first start. It then asks for its vote.";
        found(Symptom::Learner, "the member has caught up, but has no vote".to_owned(), advice);
    }
    if facts.slow_watches > 0 {
        let advice =
            "Find the program that reads its events too slowly. A compaction ends a watch that is still behind.";
        found(
            Symptom::SlowWatch,
            format!("watches that are behind and read stored history: {}", facts.slow_watches),
            advice,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_counts_against_the_disk_only_with_a_leader() {
        let timeout =
            Error::Deadline { after: Duration::ZERO, happened: quorate::Happened::No, write_id: None, last: None };
        assert_eq!([true, false].map(|has_leader| is_about_the_caller(&timeout, has_leader)), [false, true]);
    }

    /// The findings of three healthy members, after a change of the second one.
    fn after(change: impl FnOnce(&mut Facts)) -> Vec<String> {
        let healthy = Facts {
            cluster_id: 0xa,
            has_leader: true,
            voters: 3,
            recent_leader_changes: 6,
            version: "0.2.0".to_owned(),
            applied_index: 20_000,
            disk_free_bytes: 10 << 30,
            disk_reserve_bytes: 256 << 20,
            sync: Some(Duration::from_millis(2)),
            clock_ahead_ms: Some((-3, 4)),
            ..Facts::default()
        };
        let mut changed = healthy.clone();
        change(&mut changed);
        let members = [("n1", healthy.clone()), ("n2", changed), ("n3", healthy)];
        let members = members.map(|(name, facts)| Examined { name: name.to_owned(), answer: Ok(facts) });
        let findings = of(&members, Duration::from_millis(25), Duration::from_secs(1));
        findings.iter().map(|finding| finding.to_string().lines().next().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_problem_is_named_with_its_figures() {
        assert_eq!(after(|_| {}), [""; 0]);
        let versions = "cluster: the members run different versions: 0.1.0 (n2), 0.2.0 (n1, n3)";
        assert_eq!(after(|n2| n2.version = "0.1.0".to_owned()), [versions]);
        let slow = "n2: the disk needs 80.0ms to write and sync one page";
        assert_eq!(after(|n2| n2.sync = Some(Duration::from_millis(80))), [slow]);
        let full = "n2: only 400.0 MiB of the disk are free; the member is unfit below 256.0 MiB";
        assert_eq!(after(|n2| n2.disk_free_bytes = 400 << 20), [full]);
        let quota = "n2: the store has 900.0 MiB, and quota-bytes allows 1.0 GiB";
        assert_eq!(after(|n2| (n2.store_bytes, n2.quota_bytes) = (900 << 20, Some(1 << 30))), [quota]);
        assert_eq!(after(|n2| n2.applied_index = 5_000), ["n2: the member is 15000 log entries behind"]);
        assert_eq!(after(|n2| n2.is_learner = true), ["n2: the member has caught up, but has no vote"]);
        assert_eq!(after(|n2| n2.slow_watches = 2), ["n2: watches that are behind and read stored history: 2"]);
    }

    #[test]
    fn two_clusters_an_even_number_of_voters_and_many_elections_are_findings() {
        let two = "cluster: the members belong to different clusters: 000000000000000a (n1, n3), 000000000000000b (n2)";
        assert_eq!(after(|n2| (n2.cluster_id, n2.applied_index) = (0xb, 1)), [two]);
        assert_eq!(after(|n2| (n2.cluster_id, n2.voters, n2.applied_index) = (0xb, 2, 20_001)), [two]);
        let even = "cluster: 4 members vote, which survives no more failures than 3";
        assert_eq!(after(|n2| (n2.voters, n2.applied_index) = (4, 20_001)), [even]);
        assert_eq!(after(|n2| (n2.voters, n2.applied_index) = (2, 19_999)), [""; 0], "an older list does not count");
        let elections = "cluster: a new leader was elected 12 times in the last ten minutes";
        assert_eq!(after(|n2| n2.recent_leader_changes = 12), [elections]);
    }

    #[test]
    fn a_slow_answer_is_no_wrong_clock() {
        assert_eq!(after(|n2| n2.clock_ahead_ms = Some((-2_500, 2_500))), [""; 0]);
        let ahead = "cluster: the clock of n2 is 5.0s ahead of that of n1";
        assert_eq!(after(|n2| n2.clock_ahead_ms = Some((5_004, 5_010))), [ahead]);
    }
}
