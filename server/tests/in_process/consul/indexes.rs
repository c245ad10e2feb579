//! The indexes of blocking queries, after random histories of writes through all APIs.
//!
//! `QUORATE_SEED=7` repeats the history of one seed, and `QUORATE_SEEDS=100` runs that many new ones.

mod writes;

use std::collections::BTreeSet;

use futures::future::join_all;
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::Revision;
use quorate_state::command::Principal;
use quorate_state::outcome::{Change, ChangeKind};

use super::*;
use writes::{History, WRITE_KINDS};

/// Each kind of write occurs this often in a history.
const ROUNDS: usize = 6;

/// The data whose changes may raise the index of an answer that is not empty.
#[derive(Debug, Clone, Copy)]
enum Related {
    Key(&'static str),
    /// Keys with this prefix. While the prefix is no directory, the one above it remembers its deletes. Then each key
    /// that is created or deleted counts too.
    Prefix(&'static str),
    /// The instances and records of the services with this prefix.
    Services(&'static str),
    /// The record of the session in the query.
    Session,
    Everything,
}

/// `{ID}` is a session that ends in the middle of the history.
const QUERIES: &[(&str, Related)] = &[
    ("kv/a", Related::Key("/a")),
    ("kv/a/b", Related::Key("/a/b")),
    ("kv/a/b/c", Related::Key("/a/b/c")),
    ("kv/d/", Related::Key("/d/")),
    ("kv/a/?recurse", Related::Prefix("/a/")),
    ("kv/a/b/?recurse", Related::Prefix("/a/b/")),
    ("kv/a?recurse", Related::Prefix("/a")),
    ("kv/d/?recurse", Related::Prefix("/d/")),
    ("kv/?recurse", Related::Prefix("/")),
    ("kv/a/?keys", Related::Prefix("/a/")),
    ("kv/a/?keys&separator=/", Related::Prefix("/a/")),
    ("kv/?keys&separator=/", Related::Prefix("/")),
    ("kv/d/?keys&separator=/", Related::Prefix("/d/")),
    ("kv/a?keys&separator=b", Related::Prefix("/a")),
    ("health/service/web", Related::Services("web/")),
    ("health/service/web?passing", Related::Services("web/")),
    ("health/checks/db", Related::Services("db/")),
    ("catalog/service/db", Related::Services("db/")),
    ("catalog/services", Related::Services("")),
    ("health/state/any", Related::Services("")),
    ("health/state/critical", Related::Services("")),
    ("catalog/nodes", Related::Services("")),
    ("catalog/node/10.0.0.1", Related::Services("")),
    ("health/node/127.0.0.1", Related::Services("")),
    ("session/info/{ID}", Related::Session),
    ("session/list", Related::Everything),
];

#[derive(Debug, Clone, PartialEq)]
struct Seen {
    /// `null` for a 404.
    answer: Value,
    index: u64,
}

/// What the histories have shown, so that the test cannot pass without testing anything.
#[derive(Debug, Default)]
struct Coverage {
    changed_queries: BTreeSet<&'static str>,
    effective_writes: BTreeSet<&'static str>,
    /// The rules that two wrong indexes have broken.
    caught: BTreeSet<&'static str>,
}

impl Related {
    fn includes(self, change: &Change, all_keys: &Seen, session: &str) -> bool {
        let key = change.key.to_string();
        let is_overwrite =
            matches!(&change.kind, ChangeKind::Put { meta, .. } if meta.create_revision < meta.mod_revision);
        match self {
            Self::Key(wanted) => key == wanted,
            Self::Prefix(prefix) => {
                key.starts_with(prefix) || (key.starts_with('/') && !is_overwrite && !all_keys.has_directory(prefix))
            }
            Self::Services(prefix) => {
                key == "quorate.protections"
                    || ["/services/", "quorate.maintenance/"]
                        .iter()
                        .any(|root| key.starts_with(&format!("{root}{prefix}")))
            }
            Self::Session => key == format!("quorate.sessions/{session}"),
            Self::Everything => true,
        }
    }
}

impl Seen {
    fn is_empty(&self) -> bool {
        // The members are in the lists of a catalog without instances.
        let is_of_member = |element: &Value| element["Node"].as_str().is_some_and(|node| node.starts_with('m'));
        let has_only_own_node = self.answer[0]["CheckID"] == "serfHealth" && self.answer[1].is_null();
        ["null", r#"{"consul":[]}"#].contains(&self.answer.to_string().as_str())
            || self.answer.as_array().is_some_and(|list| list.iter().all(is_of_member))
            || has_only_own_node
    }

    /// Only paths make a directory. A folder such as `a/e/` is no path, and neither is `a//b`.
    fn has_directory(&self, prefix: &str) -> bool {
        let mut keys = self.answer.as_array().into_iter().flatten().filter_map(|entry| entry["Key"].as_str());
        prefix.ends_with('/') && keys.any(|key| key.starts_with(&prefix[1..]) && !key.split('/').any(str::is_empty))
    }

    /// A wrong index that forgets deletes.
    fn with_newest_entry(&self) -> Self {
        let indexes = self.answer.as_array().into_iter().flatten().filter_map(|entry| entry["ModifyIndex"].as_u64());
        Self { index: indexes.max().unwrap_or(1), ..self.clone() }
    }

    /// A wrong index that rises with each write.
    fn with_revision(&self, revision: Revision) -> Self {
        Self { index: revision.get().cast_unsigned(), ..self.clone() }
    }
}

/// The rule that the index has broken between two reads, if any.
fn broken_rule(before: &Seen, after: &Seen, is_related: bool) -> Option<&'static str> {
    let may_rise = is_related || before.is_empty() || after.is_empty();
    match after.index {
        0 => Some("an index is never 0"),
        index if index <= before.index && after.answer != before.answer => Some("a changed answer has a higher index"),
        index if index < before.index => Some("an index never falls"),
        index if index > before.index && !may_rise => Some("an index stays when other data changes"),
        _ => None,
    }
}

/// The revision of the store, and its changes after `since`.
async fn changes(server: &TestServer, since: Option<Revision>) -> (Revision, Vec<Change>) {
    let call = server.call_as(Principal::Cluster);
    let read = call.read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, move |view| {
        let chunk =
            since.map(|since| view.changes(since.next(), usize::MAX, |_| true)).transpose()?.unwrap_or_default();
        Ok((view.revision(), chunk.revisions.into_iter().flat_map(|revision| revision.changes).collect()))
    });
    read.await.unwrap()
}

/// The answers to all queries at one revision, and the changes up to it. They must be equal at all members.
async fn observe(history: &History, since: Option<Revision>) -> (Revision, Vec<Change>, Vec<Seen>) {
    let read_all = async |agent: &TestAgent| {
        let mut all = Vec::new();
        for (query, _) in QUERIES {
            let answer = agent.get(&query.replace("{ID}", &history.watched_session)).await;
            all.push(Seen {
                answer: if answer.status == 404 { Value::Null } else { answer.json() },
                index: answer.index(),
            });
        }
        all
    };
    loop {
        let (revision, changed) = changes(history.server(), since).await;
        let mut members = join_all(history.agents.values().map(read_all)).await;
        // The jobs of the members write too, for example when they finish a session.
        if changes(history.server(), None).await.0 == revision {
            let first = members.pop().unwrap();
            for ((seen, other), (query, _)) in members.iter().flat_map(|other| first.iter().zip(other).zip(QUERIES)) {
                assert_eq!(seen, other, "{query} differs between members after {history}");
            }
            return (revision, changed, first);
        }
    }
}

async fn check(seed: u64, coverage: &mut Coverage) {
    let mut history = History::begin(seed).await;
    let (mut revision, _, mut earlier) = observe(&history, None).await;
    for round in 0..ROUNDS {
        if round == ROUNDS / 2 {
            history.restart_follower_and_end_watched_session().await;
        }
        for kind in history.shuffled_kinds() {
            history.write(kind, revision).await;
            let (new_revision, changed, later) = observe(&history, Some(revision)).await;
            coverage.effective_writes.extend((!changed.is_empty()).then_some(kind));
            let all_keys = &earlier[QUERIES.iter().position(|(query, _)| *query == "kv/?recurse").unwrap()];
            for (&(query, related), (before, after)) in QUERIES.iter().zip(earlier.iter().zip(&later)) {
                let is_related =
                    changed.iter().any(|change| related.includes(change, all_keys, &history.watched_session));
                if let Some(rule) = broken_rule(before, after, is_related) {
                    panic!("{query} breaks the rule that {rule}:\n{before:?}\n{after:?}\n{changed:?}\nafter {history}");
                }
                coverage.changed_queries.extend((before.answer != after.answer).then_some(query));
                if query == "kv/a/?recurse" {
                    let forgetful = broken_rule(&before.with_newest_entry(), &after.with_newest_entry(), is_related);
                    let busy =
                        broken_rule(&before.with_revision(revision), &after.with_revision(new_revision), is_related);
                    coverage.caught.extend(forgetful.into_iter().chain(busy));
                }
            }
            (revision, earlier) = (new_revision, later);
        }
    }
    history.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: tries many cases"]
async fn a_changed_answer_has_a_higher_index_at_all_members() {
    let asked = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (first, count) = match (asked("QUORATE_SEED"), asked("QUORATE_SEEDS")) {
        (Some(seed), _) => (seed, 1),
        (None, Some(count)) => (quorate_tests::chaos::rng::run_seed(), count),
        (None, None) => (1, 2),
    };
    let mut coverage = Coverage::default();
    for seed in first..first + count {
        check(seed, &mut coverage).await;
    }
    // One history alone may miss a query.
    if first == 1 && count > 1 {
        let unchanged =
            QUERIES.iter().map(|(query, _)| query).filter(|query| !coverage.changed_queries.contains(*query));
        let idle = WRITE_KINDS.iter().filter(|kind| !coverage.effective_writes.contains(*kind));
        assert_eq!(unchanged.chain(idle).collect::<Vec<_>>(), [&"compact"]);
        assert_eq!(
            Vec::from_iter(coverage.caught),
            ["a changed answer has a higher index", "an index stays when other data changes"]
        );
    }
}
