//! Which connection gets which notice, and in which order.

use futures::FutureExt as _;
use quorate_proto::Key;
use quorate_state::accounts::AuthStatus;
use quorate_state::nodes::EventAccess;
use quorate_state::nodes::NodeEventKind::{Changed, Created, Deleted};
use quorate_state::outcome::Changes;

use super::*;

fn entry(log_index: u64, events: &[(i64, NodeEventKind, &str)]) -> Applied {
    let event = |&(revision, kind, path): &(i64, NodeEventKind, &str)| NodeEvent {
        revision: Revision(revision),
        path: Key::new(path.to_owned()).unwrap(),
        kind,
        access: EventAccess::default(),
    };
    let changes = Changes { log_index, ..Changes::default() };
    Applied { node_events: events.iter().map(event).collect(), changes, ..Applied::default() }
}

fn watcher(index: &Arc<NodeIndex>, exact: &[&str], recursive: &[&str]) -> NodeWatcher {
    let mut watcher = Arc::clone(index).watcher();
    for (paths, recursive) in [(exact, false), (recursive, true)] {
        for path in paths {
            watcher.add(path.as_bytes(), recursive);
        }
    }
    watcher
}

/// Takes the notices up to a position, and the end if it is among them.
fn taken_up_to(watcher: &NodeWatcher, last: Position) -> Vec<String> {
    let mut taken = Vec::new();
    loop {
        match watcher.queue().next_up_to(last) {
            Ok(Some(NodeNotice::Event { path, change, .. })) => {
                taken.push(format!("{change:?} {}", path.escape_ascii()));
            }
            Ok(Some(NodeNotice::AccountsChanged)) => taken.push("accounts".to_owned()),
            Ok(None) => return taken,
            Err(end) => return [taken, vec![format!("{end:?}")]].concat(),
        }
    }
}

fn taken(watcher: &NodeWatcher) -> Vec<String> {
    taken_up_to(watcher, Position::END)
}

fn at(log_index: u64, revision: i64) -> Position {
    Position { log_index, revision: Revision(revision) }
}

#[test]
fn a_connection_gets_each_event_once_and_the_child_before_its_parent() {
    let index = Arc::default();
    let all = watcher(&index, &["/", "/a", "/a/b"], &["/", "/a", "/a/b"]);
    let (below, similar) = (watcher(&index, &[], &["/a"]), watcher(&index, &["/a/", "/ab"], &["/a/bc", "/ab"]));
    index.publish(&entry(1, &[(2, Created, "/a"), (2, Created, "/a/b"), (3, Changed, "/a/b"), (4, Changed, "/")]));
    let expected =
        ["Created /a", "ChildrenChanged /", "Created /a/b", "ChildrenChanged /a", "Changed /a/b", "Changed /"];
    assert_eq!(taken(&all), expected);
    assert_eq!(taken(&below), ["Created /a", "Created /a/b", "Changed /a/b"]);
    assert_eq!(taken(&similar), [""; 0]);
}

#[test]
fn a_position_bounds_the_notices_by_log_index_and_by_revision() {
    let index = Arc::default();
    let watcher = watcher(&index, &[], &["/"]);
    index.publish(&entry(5, &[(2, Created, "/a"), (3, Created, "/b")]));
    index.publish(&entry(6, &[(3, Created, "/c"), (3, Deleted, "/c")]));
    assert_eq!(taken_up_to(&watcher, at(5, 2)), ["Created /a"]);
    assert_eq!(taken_up_to(&watcher, at(5, 3)), ["Created /b"], "the next entry has made no revision");
    assert_eq!(taken_up_to(&watcher, at(6, 3)), ["Created /c", "Deleted /c"]);
}

#[test]
fn removed_and_dropped_entries_leave_nothing_behind() {
    let index: Arc<NodeIndex> = Arc::default();
    let mut watcher = watcher(&index, &["/a", "/b"], &["/a"]);
    watcher.follow(LeaseId::new(7).unwrap(), 1);
    assert!(watcher.remove(b"/b", false) && !watcher.remove(b"/b", false) && watcher.remove(b"/a", true));
    index.publish(&entry(1, &[(2, Changed, "/a"), (3, Changed, "/b"), (4, Changed, "/a/c")]));
    assert_eq!((taken(&watcher), index.len()), (vec!["Changed /a".to_owned()], 1));
    drop(watcher);
    let tables = index.tables.lock();
    assert!(tables.queues.is_empty() && tables.exact.is_empty() && tables.holders.is_empty());
}

#[test]
fn a_change_of_accounts_comes_before_the_events_of_its_entry() {
    let index = Arc::default();
    let (watching, idle) = (watcher(&index, &["/a"], &[]), watcher(&index, &[], &[]));
    index.publish(&entry(1, &[(2, Changed, "/a")]));
    for log_index in [2, 3] {
        index.publish(&Applied { auth: Some(AuthStatus::default()), ..entry(log_index, &[(3, Changed, "/a")]) });
    }
    assert_eq!(taken(&watching), ["Changed /a", "accounts", "Changed /a", "accounts", "Changed /a"]);
    assert_eq!(taken(&idle), ["accounts"]);
}

#[test]
fn a_higher_holder_or_the_end_of_the_lease_ends_a_connection_after_its_events() {
    let (index, lease) = (Arc::default(), LeaseId::new(7).unwrap());
    let [mut old, mut new, mut other] = [(); 3].map(|()| watcher(&index, &["/a"], &[]));
    old.follow(lease, 1);
    new.follow(lease, 2);
    other.follow(LeaseId::new(8).unwrap(), 1);
    let claims = [1, 2].map(|holder| LeaseChange::Claimed { lease, holder }).to_vec();
    index.publish(&Applied { leases: claims, ..entry(4, &[]) });
    index.publish(&Applied { leases: vec![LeaseChange::Ended { lease }], ..entry(5, &[(2, Deleted, "/a")]) });
    assert_eq!(taken_up_to(&old, at(3, 1)), [""; 0]);
    assert_eq!((taken(&old), taken(&old)), (vec!["OtherHolder".to_owned()], vec!["OtherHolder".to_owned()]));
    assert_eq!(taken(&new), ["Deleted /a", "LeaseEnded"]);
    assert_eq!(taken(&other), ["Deleted /a"]);
}

#[test]
fn an_overflow_or_a_snapshot_ends_a_connection_before_any_reply() {
    let index: Arc<NodeIndex> = Arc::default();
    let (mut slow, other) = (Arc::clone(&index).bounded_watcher(1_000), watcher(&index, &["/a"], &[]));
    slow.add(b"/a", false);
    for log_index in 1..100 {
        index.publish(&entry(log_index, &[(2, Changed, "/a")]));
        assert_eq!(taken(&slow), ["Changed /a"], "taken notices count no more");
    }
    index.publish(&entry(100, &[(2, Changed, "/a"); 100]));
    assert_eq!(taken_up_to(&slow, at(0, 0)), ["Overflow"]);
    index.installed();
    assert_eq!(taken_up_to(&other, at(0, 0)), ["SnapshotInstalled"]);
}

#[test]
fn the_queue_has_room_for_the_end_of_a_large_session() {
    let index = Arc::default();
    let watcher = watcher(&index, &["/clickhouse/tables/01/events/replicas/replica-1/parts"], &["/"]);
    let path = "/clickhouse/tables/01/events/replicas/replica-1/parts/202612_1234567_1234567_0";
    index.publish(&entry(1, &vec![(2, Deleted, path); 100_000]));
    assert_eq!(taken(&watcher).len(), 200_000);
}

#[test]
fn a_cancelled_wait_loses_no_notice() {
    let index = Arc::default();
    let watcher = watcher(&index, &["/a"], &[]);
    let mut waiting = Box::pin(watcher.queue().ready());
    assert!((&mut waiting).now_or_never().is_none());
    index.publish(&entry(1, &[(2, Changed, "/a")]));
    drop(waiting);
    assert!(watcher.queue().ready().now_or_never().is_some());
    assert_eq!(taken(&watcher), ["Changed /a"]);
    assert!(watcher.queue().ready().now_or_never().is_none());
}
