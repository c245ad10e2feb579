//! Compares the outcomes of one sequence. Quorate's zxids and times are first translated into ZooKeeper's.
//!
//! Invariants:
//! - Two zxids of ZooKeeper are equal, lower or higher exactly if their partners at Quorate are.
//! - Each change has one time, a later change has no earlier time, and each time is that of this test.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_zookeeper_wire::{ErrorCode, ItemResult, Reply, Request, Response, Stat};

use super::exceptions::{Exception, History, differs_by_bad_path, forget_creation, names_root};
use super::step::{Outcome, Seen, Step};
use super::target::stats;

/// A time may be this far from the clock of the test. Seconds or microseconds in its place are much further.
const TIME_SLACK_MS: i64 = 3_600_000;

pub struct Comparison {
    history: History,
    /// Quorate's zxid for each zxid of ZooKeeper.
    zxids: BTreeMap<i64, i64>,
    /// Quorate's time for each zxid of ZooKeeper.
    times: BTreeMap<i64, i64>,
    pub excused: BTreeSet<Exception>,
}

impl Comparison {
    pub fn new(base: &str) -> Self {
        // -1 marks the events of `setWatches`, and 0 the nodes that have always been there.
        let zxids = BTreeMap::from([(-1, -1), (0, 0)]);
        Self { history: History::new(base), zxids, times: BTreeMap::new(), excused: BTreeSet::new() }
    }

    /// Compares the outcomes of a step. `Break`: an exception has left the servers in different states.
    pub fn judge(&mut self, step: &Step, mut expected: Outcome, mut got: Outcome) -> Result<ControlFlow<()>, String> {
        if let Some(fault) = expected.iter().chain(&got).flatten().find(|seen| matches!(seen, Seen::Fault(_))) {
            return Err(format!("{fault:?}"));
        }
        self.history.learn(step, &expected);
        if self.history.has_missed_children(&expected, &got) {
            self.excused.insert(Exception::CreatedAndDeleted);
            return Ok(ControlFlow::Break(()));
        }
        let mut requests = step.requests().iter();
        for (expected, got) in replies(&mut expected[step.session]).zip(replies(&mut got[step.session])) {
            self.translate_reply(requests.next(), expected, got)?;
        }
        for (session, (expected, got)) in expected.iter_mut().zip(&mut got).enumerate() {
            if session == step.session && step.requests().len() > 1 {
                self.allow_early_events(expected, got);
            }
            if step.requests().contains(&Request::CloseSession) {
                self.sort_events(expected, got);
            }
            self.translate_events(expected, got)?;
            if let Some(at) = (0..expected.len().max(got.len())).find(|at| expected.get(*at) != got.get(*at)) {
                return Err(format!("frame {} of session {session} differs", at + 1));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn translate_reply(
        &mut self,
        request: Option<&Request>,
        expected: &mut Reply,
        got: &mut Reply,
    ) -> Result<(), String> {
        if request.is_some_and(|request| has_changed_a_node(request, expected)) && got.result.is_ok() {
            self.translate_zxid("the zxid of the reply", expected.zxid, &mut got.zxid)?;
        } else if expected.zxid != 0 {
            // Other sequences raise this zxid too. The target has checked its order.
            got.zxid = expected.zxid;
        }
        if request.is_some_and(|request| differs_by_bad_path(request, expected, got)) {
            self.excused.insert(Exception::BadPaths);
            got.result.clone_from(&expected.result);
            return Ok(());
        }
        if expected.result == Err(ErrorCode::ReconfigDisabled) && got.result == Err(ErrorCode::NoAuth) {
            self.excused.insert(Exception::Reconfig);
            got.result.clone_from(&expected.result);
        }
        if let (Ok(expected), Ok(got)) = (&mut expected.result, &mut got.result) {
            if let (Response::Acl { acl: expected, .. }, Response::Acl { acl: got, .. }) = (&mut *expected, &mut *got)
                && expected != got
            {
                // The scheme `auth` stands for all logins.
                for acl in [&mut *expected, &mut *got] {
                    acl.split_mut(|entry| entry.scheme != "digest").for_each(<[_]>::sort);
                }
                self.excused.extend((expected == got).then_some(Exception::OrderOfLists));
            }
            for (expected, got) in stats(expected).into_iter().zip(stats(got)) {
                if expected.czxid == 0 && got.czxid != 0 && request.is_some_and(names_root) {
                    self.excused.insert(Exception::RootBecomesKey);
                    forget_creation(expected, got);
                }
                self.translate_stat(expected, got)?;
            }
        }
        Ok(())
    }

    fn translate_stat(&mut self, expected: &Stat, got: &mut Stat) -> Result<(), String> {
        self.translate_zxid("czxid", expected.czxid, &mut got.czxid)?;
        self.translate_zxid("mzxid", expected.mzxid, &mut got.mzxid)?;
        self.translate_zxid("pzxid", expected.pzxid, &mut got.pzxid)?;
        self.translate_time(expected.czxid, expected.ctime, &mut got.ctime)?;
        self.translate_time(expected.mzxid, expected.mtime, &mut got.mtime)
    }

    fn translate_zxid(&mut self, field: &str, expected: i64, got: &mut i64) -> Result<(), String> {
        match (self.fits(expected, *got), self.history.is_transient(expected)) {
            (true, true) => {}
            (true, false) => drop(self.zxids.insert(expected, *got)),
            (false, true) => drop(self.excused.insert(Exception::CreatedAndDeleted)),
            (false, false) => {
                let near: Vec<_> = neighbours(&self.zxids, expected).into_iter().flatten().collect();
                return Err(format!("{field} is {expected} and {got}, which does not fit the earlier pairs {near:?}"));
            }
        }
        *got = expected;
        Ok(())
    }

    fn fits(&self, expected: i64, got: i64) -> bool {
        let mut near = neighbours(&self.zxids, expected).into_iter().flatten();
        near.all(|(left, right)| left.cmp(&expected) == right.cmp(&got))
    }

    fn translate_time(&mut self, zxid: i64, expected: i64, got: &mut i64) -> Result<(), String> {
        if expected == 0 {
            return Ok(());
        }
        let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
        let mut near = neighbours(&self.times, zxid).into_iter().flatten();
        let is_in_order = near.all(|(other, time)| time == *got || other.cmp(&zxid) == time.cmp(got));
        if !is_in_order || (*got - now).abs() > TIME_SLACK_MS {
            return Err(format!("the time {got} of the change {zxid} is out of order, or far from {now}"));
        }
        self.times.insert(zxid, *got);
        *got = expected;
        Ok(())
    }

    fn translate_events(&mut self, expected: &[Seen], got: &mut [Seen]) -> Result<(), String> {
        for pair in expected.iter().zip(got) {
            if let (Seen::Event(partner), Seen::Event(event)) = pair
                && (partner.kind, &partner.path) == (event.kind, &event.path)
            {
                self.translate_zxid("the zxid of an event", partner.zxid, &mut event.zxid)?;
            }
        }
        Ok(())
    }

    /// The events of a multi without a revision may overtake the replies to earlier writes of its burst.
    fn allow_early_events(&self, expected: &mut [Seen], got: &mut [Seen]) {
        if expected.iter().any(|seen| matches!(seen, Seen::Event(event) if self.history.is_transient(event.zxid))) {
            for frames in [expected, got] {
                frames.sort_by_key(|seen| !matches!(seen, Seen::Event(_)));
            }
        }
    }

    /// Sorts the events between two replies by their paths.
    fn sort_events(&mut self, expected: &mut [Seen], got: &mut [Seen]) {
        let key =
            |seen: &Seen| if let Seen::Event(event) = seen { Some((event.path.clone(), event.kind)) } else { None };
        let is_same = |left: &[Seen], right: &[Seen]| left.iter().map(key).eq(right.iter().map(key));
        if is_same(expected, got) {
            return;
        }
        for frames in [&mut *expected, &mut *got] {
            frames.split_mut(|seen| key(seen).is_none()).for_each(|events| events.sort_by_key(key));
        }
        if is_same(expected, got) {
            self.excused.insert(Exception::OrderOfLists);
        }
    }
}

fn replies(frames: &mut [Seen]) -> impl Iterator<Item = &mut Reply> {
    frames.iter_mut().filter_map(|seen| if let Seen::Reply(reply) = seen { Some(reply) } else { None })
}

fn has_changed_a_node(request: &Request, reply: &Reply) -> bool {
    let is_change = |result: &ItemResult| {
        matches!(
            result,
            ItemResult::Path(_) | ItemResult::Created { .. } | ItemResult::Deleted | ItemResult::DataSet(_)
        )
    };
    match (request, &reply.result) {
        (Request::Multi(_), Ok(Response::Multi(results))) => results.iter().any(is_change),
        (Request::Create(_) | Request::Delete { .. } | Request::SetData { .. }, Ok(_)) => true,
        _ => false,
    }
}

/// The last pair up to this key, and the first pair after it.
fn neighbours(pairs: &BTreeMap<i64, i64>, key: i64) -> [Option<(i64, i64)>; 2] {
    let (lower, higher) =
        (pairs.range(..=key).next_back(), pairs.range((Bound::Excluded(key), Bound::Unbounded)).next());
    [lower, higher].map(|pair| pair.map(|(left, right)| (*left, *right)))
}
