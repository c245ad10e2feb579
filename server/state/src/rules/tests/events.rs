//! The events that rules and rollouts leave.

use super::*;
use crate::restore::{RebaseOptions, rebase};
use crate::rules::events::{DROP_EVERY, EVENTS_KEPT};
use crate::store::{Store as _, WriteBatch};
use crate::versions::{LOCKS_IN_ROLLOUTS, RULE_EVENTS};

fn with_events() -> Cluster {
    let cluster = Cluster::new();
    cluster.run(Command::SetStateVersion(RULE_EVENTS)).unwrap();
    cluster
}

fn events(cluster: &Cluster, path: &str) -> Vec<RuleEvent> {
    let mut found = Vec::new();
    let take = |event| {
        found.push(event);
        Ok(true)
    };
    cluster.view().rule_events(&span_of(path.as_bytes()), Revision::ZERO..Revision(i64::MAX), take).unwrap();
    found
}

fn change(change: RuleChange) -> Command {
    of_operator("/r", change)
}

fn set(limits: LimitsChange) -> Command {
    change(RuleChange::Set(Box::new(limits)))
}

fn abort(id: u64, has_failed: bool) -> Command {
    change(RuleChange::Abort { id, has_failed })
}

#[test]
fn each_end_of_a_rollout_leaves_one_verdict_from_state_version_9_on() {
    let expiry = || Command::LeaseRevoke { leases: vec![lease(1)], cause: LeaseEnd::Expired };
    let schema = LimitsChange { schema: Some("{}".to_owned()), ..LimitsChange::default() };
    for (command, wanted) in [
        (change(RuleChange::Finish(lease(1))), RolloutEnd::Written),
        (abort(1, true), RolloutEnd::Failed),
        (abort(0, false), RolloutEnd::Aborted),
        (expiry(), RolloutEnd::LeaseEnded),
        (put("/r/fix", "", Owner::None), RolloutEnd::OvertakenByChange),
        (set(frozen()), RolloutEnd::OvertakenByFreeze),
        (set(schema), RolloutEnd::OvertakenBySchema),
    ] {
        let (cluster, older) = (with_events(), Cluster::new());
        cluster.offer("/r", 1).unwrap();
        assert!(cluster.run(abort(2, false)).is_err(), "it is the id of another rollout");
        cluster.run(command.clone()).unwrap();
        cluster.run(expiry()).unwrap();
        assert!(matches!(cluster.run(abort(0, false)), Err(Rejection::Precondition { .. })));
        let RuleEvent { revision, kind, .. } = events(&cluster, "/r/new").remove(0);
        assert!(matches!(kind, RuleEventKind::RolloutEnded { end, id: 1, .. } if end == wanted), "{kind:?}");
        assert_eq!((revision, events(&cluster, "/r-other")), (cluster.view().revision(), vec![]));
        assert_eq!(cluster.view().event_counts().unwrap().rollouts, RolloutEnd::ALL.map(|it| u64::from(it == wanted)));
        assert!(dump(&cluster.store).iter().all(|(key, value)| !describe(key, value).contains("unreadable")));

        older.offer("/r", 1).unwrap();
        assert_eq!(older.run(command).is_err(), matches!(wanted, RolloutEnd::Failed | RolloutEnd::Aborted));
        assert!(dump(&older.store).iter().all(|(key, _)| key[0] != table::EVENT));
    }
}

#[test]
fn locks_and_jobs_end_no_rollout_from_state_version_10_on() {
    use super::uses::{leased, plain, with_leases};
    let revoke = Command::LeaseRevoke { leases: vec![lease(7)], cause: LeaseEnd::Expired };
    for (held, command, is_configuration) in [
        ("/other/7-1", leased("/r/l/7-1", ""), false),
        ("/r/l/7-1", revoke, false),
        ("/r/l/7-1", plain("/r/l.slot", "12"), false),
        ("/r/l/7-1", plain("/r/l.last-run", r#"{"slot":"12"}"#), false),
        ("/r/l/7-1", plain("/r/l/7-1", ""), true),
        ("/r/l/7-1", plain("/r/l.slot", "text"), true),
        ("/other/7-1", plain("/r/l.slot", "12"), true),
        ("/other/7-1", leased("/r/worker", ""), true),
    ] {
        for version in [RULE_EVENTS, LOCKS_IN_ROLLOUTS] {
            let cluster = with_leases();
            cluster.run(Command::SetStateVersion(version)).unwrap();
            cluster.run(leased(held, "")).unwrap();
            cluster.offer("/r", 1).unwrap();
            cluster.run(command.clone()).unwrap();
            let goes_on = cluster.run(change(RuleChange::Finish(lease(1)))).is_ok();
            assert_eq!(goes_on, !is_configuration && version == LOCKS_IN_ROLLOUTS, "{command:?} at {version}");
        }
    }
}

#[test]
fn a_busy_author_pushes_out_only_its_own_events_and_a_repeated_rule_adds_none() {
    let cluster = with_events();
    let quota = |keys| LimitsChange { keys: Some(keys), ..LimitsChange::default() };
    let last = EVENTS_KEPT as u64 + DROP_EVERY - 1;
    let of_other = Envelope::new(None, Principal::Cluster, set(quota(0)));
    let commands =
        [of_other].into_iter().chain((1..=last).chain([last]).map(|keys| of_client(set(quota(keys))))).collect();
    let payload = Payload::Batch(Batch { stamp_ms: cluster.now_ms, commands });
    let entry = Entry { position: LogPosition { term: 1, index: 3 }, payload };
    Machine::open(&cluster.store).unwrap().apply(&[entry]).unwrap();
    let of_busy = (DROP_EVERY + 1..=last).rev().map(quota);
    let wanted = of_busy.chain([LimitsChange::default()]).map(RuleEventKind::Set);
    assert!(events(&cluster, "/").into_iter().map(|event| event.kind).eq(wanted));
}

#[test]
fn events_outlive_a_restore_and_the_scrub_covers_them() {
    let cluster = with_events();
    cluster.run(put("/r/a", "", Owner::None)).unwrap();
    cluster.run(set(frozen())).unwrap();
    let before = events(&cluster, "/");
    rewind(&cluster.store, Point::Revision(Revision::FIRST)).unwrap();
    rebase(&cluster.store, &RebaseOptions { revision_step: 9, now_ms: cluster.now_ms, membership: "m".into() })
        .unwrap();
    purge_at_most(&cluster.store, 1_000).unwrap();
    assert_eq!((before.len(), events(&cluster, "/")), (1, before));
    for lost in [keys::event(0), keys::EVENT_COUNTS.to_vec()] {
        let (sound, mut batch) = (cluster.view().scrub(|_| true).unwrap(), WriteBatch::default());
        batch.delete(lost);
        cluster.store.write(batch).unwrap();
        assert_ne!(cluster.view().scrub(|_| true).unwrap(), sound);
    }
}

#[test]
fn golden_events() {
    assert_eq!(encode_envelope(&of_client(abort(3, true)))[..], [0, 0, 0, 17, 2, b'/', b'r', 7, 3, 1]);
    assert_eq!(EventCounts { all: 2, rollouts: [0, 0, 1, 0, 0, 0, 0, 0] }.encode(), [1, 2, 8, 0, 0, 1, 0, 0, 0, 0, 0]);
    let author = || Authorship { author: Author::default(), stamp_ms: 1 };
    let ended = RuleEventKind::RolloutEnded { end: RolloutEnd::Aborted, id: 7, starter: author(), step: "1".into() };
    let quota = LimitsChange { keys: Some(5), ..LimitsChange::default() };
    for (kind, bytes) in [
        (RuleEventKind::Set(quota), vec![1, 1, 5, 0, 0, 0, 0, 0, 0, 0, 0]),
        (RuleEventKind::Deleted, vec![2]),
        (ended, vec![3, 2, 7, 0, 0, 0, 0, 0, 2, 1, b'1']),
    ] {
        let event = RuleEvent { revision: Revision(2), subject: name("/"), authorship: author(), kind };
        assert_eq!(event.encode(), [vec![1, 2, 1, b'/', 0, 0, 0, 0, 0, 2], bytes].concat());
        assert_eq!(RuleEvent::decode(&event.encode()), Ok(event));
    }
}
