//! Linearizability at Consul's door: keys, transactions, sessions and locks, beside the clients of other APIs.
//!
//! Most answers of Consul have no revision. So the log of all changes gives the states in their order, and the checker
//! looks for the points of each request: the states, or the changes between two, at which the model gives its answer.
//!
//! 1. Each answered request has a point that is not before those of the requests that had ended when it began.
//! 2. Each change has a cause of its own: a request, or the end of a session or of a lock delay.
//! 3. Each request that has only changes as its points has one of them to itself.
//! 4. No session expires, and no lock delay ends, before its time.
//!
//! Invariants:
//! - Only provable errors are rejected. A request with an unknown outcome may have happened once at any time after it
//!   began, or never. A refused request has not happened.
//! - The history has a complete log, which begins before the first key and the first session.

mod model;
mod request;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::{Action, History, Input, Moment, Operation, Outcome};
use crate::linearizable::first_unassigned;
use crate::order::acknowledged_writes;
use model::{Failure, OwnChange, Sessions};
pub use request::{Answer, Ask, Content, Entry, Reply, Request, SessionTerms, Step, Verb};
use timeline::{Point, Timeline};

pub(crate) const ANSWERS: &str = "Consul's answers are linearizable";
pub(crate) const CAUSES: &str = "each change of Consul's keys has one cause";
pub(crate) const DELAYS: &str = "a lock delay lasts as long as its session asked";

/// How often each case has occurred, such as `kv cas: lost a race`. A run without a case has not tested it.
pub type Tally = BTreeMap<String, usize>;

/// Checks the requests on the keys whose names begin with `prefix`. Their moments are those of the history.
pub fn check(history: &History, prefix: &str, requests: &[Request]) -> Result<Tally, Violation> {
    let timeline = Timeline::of(history, prefix)?;
    let witnesses = witnesses(history, requests, &timeline);
    let mut check = Check {
        history,
        requests,
        timeline,
        sessions: Sessions::of(requests),
        floors: Vec::new(),
        ceilings: Vec::new(),
        tally: Tally::new(),
    };
    let mut events: Vec<Event> = witnesses.iter().enumerate().flat_map(Event::both).collect();
    events.sort_unstable();
    check.forwards(&witnesses, &events)?;
    let points = check.backwards(&witnesses, &events);
    check.each_write_has_a_change(&points)?;
    let writers = check.each_change_has_a_cause(&points)?;
    check.delays_last()?;
    check.count_answers(&points, &writers);
    Ok(check.tally)
}

/// A call whose answer says something about the order.
enum Witness<'a> {
    /// With its index among the requests.
    Consul(usize, &'a Request),
    /// A call of another API, with the state at the revision of its response.
    Other(&'a Operation, Point),
}

fn witnesses<'a>(history: &'a History, requests: &'a [Request], timeline: &Timeline) -> Vec<Witness<'a>> {
    let answered = requests.iter().enumerate().filter(|(_, request)| request.answer().is_some());
    let others = history.operations.iter().filter_map(|operation| match &operation.input {
        Input::Txn(txn) if txn.serializable || txn.at > 0 => None,
        _ => Some(Witness::Other(operation, timeline.point_at(operation.outcome.done()?.0))),
    });
    answered.map(|(index, request)| Witness::Consul(index, request)).chain(others).collect()
}

/// The start or the end of a witness. At one moment, starts come first, so that such calls count as concurrent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    moment: Moment,
    is_end: bool,
    witness: usize,
}

impl Event {
    fn both((witness, call): (usize, &Witness<'_>)) -> [Self; 2] {
        let (invoked, completed) = match call {
            Witness::Consul(_, request) => (request.invoked, request.completed),
            Witness::Other(operation, _) => (operation.invoked, operation.completed),
        };
        [Self { moment: invoked, is_end: false, witness }, Self { moment: completed, is_end: true, witness }]
    }
}

/// The points of each answered request in order, by the index of the request. No list is empty.
type Points = BTreeMap<usize, Vec<Point>>;

struct Check<'a> {
    history: &'a History,
    requests: &'a [Request],
    timeline: Timeline,
    sessions: Sessions<'a>,
    /// At each of these moments, the store had reached this state. Both ascend.
    floors: Vec<(Moment, Point)>,
    /// At each of these moments, the store had not left this state. Both descend.
    ceilings: Vec<(Moment, Point)>,
    tally: Tally,
}

impl Check<'_> {
    /// Gives each witness its earliest point. No other choice leaves the later witnesses more room.
    fn forwards(&mut self, witnesses: &[Witness<'_>], events: &[Event]) -> Result<(), Violation> {
        let mut earliest = vec![Point::FIRST; witnesses.len()];
        for &Event { moment, is_end, witness } in events {
            let floor = self.floor(moment);
            if !is_end {
                let found = floor.up_to(self.timeline.last()).find(|point| self.fits(&witnesses[witness], *point));
                earliest[witness] = found.ok_or_else(|| self.unexplained(&witnesses[witness], floor))?;
            } else if earliest[witness].state_after() > self.floor(Moment::MAX) {
                self.floors.push((moment, earliest[witness].state_after()));
            }
        }
        Ok(())
    }

    /// Finds all points of each witness. Its earliest point is always among them.
    fn backwards(&mut self, witnesses: &[Witness<'_>], events: &[Event]) -> Points {
        let mut points = Points::new();
        let mut ceiling = self.timeline.last();
        let mut ceiling_at_end = vec![ceiling; witnesses.len()];
        for &Event { moment, is_end, witness } in events.iter().rev() {
            if is_end {
                ceiling_at_end[witness] = ceiling;
                continue;
            }
            let window = self.floor(moment).up_to(ceiling_at_end[witness]);
            let found: Vec<Point> = window.filter(|point| self.fits(&witnesses[witness], *point)).collect();
            if let Some(latest) = found.last().map(|point| point.state_before()).filter(|state| *state < ceiling) {
                ceiling = latest;
                self.ceilings.push((moment, ceiling));
            }
            if let Witness::Consul(index, _) = witnesses[witness] {
                points.insert(index, found);
            }
        }
        points
    }

    fn fits(&self, witness: &Witness<'_>, point: Point) -> bool {
        match witness {
            Witness::Consul(_, request) => {
                let (before, after) = self.timeline.around(point);
                model::explains(request, before, after)
            }
            Witness::Other(_, state) => point == *state,
        }
    }

    fn unexplained(&self, witness: &Witness<'_>, floor: Point) -> Violation {
        let call = match witness {
            Witness::Consul(_, request) => format!("{request:?}"),
            Witness::Other(operation, _) => format!("{operation:?}"),
        };
        let state = self.timeline.around(floor).0;
        Violation::new(ANSWERS, format!("{call} began after {state:?}, and nothing from there on explains it"))
    }

    /// The newest state that a client had seen before this moment.
    fn floor(&self, moment: Moment) -> Point {
        let known = self.floors.partition_point(|(since, _)| *since < moment);
        self.floors[..known].last().map_or(Point::FIRST, |(_, state)| *state)
    }

    /// The change happened before this moment.
    fn happened_by(&self, change: Point) -> Moment {
        let earlier = self.floors.partition_point(|(_, state)| *state < change);
        self.floors.get(earlier).map_or(Moment::MAX, |(moment, _)| *moment)
    }

    /// The change happened after this moment.
    fn happened_after(&self, change: Point) -> Moment {
        let later = self.ceilings.partition_point(|(_, state)| *state > change);
        self.ceilings.get(later).map_or(0, |(moment, _)| *moment)
    }

    fn each_write_has_a_change(&self, points: &Points) -> Result<(), Violation> {
        let writes: Vec<_> = points.iter().filter(|(_, points)| points.iter().all(|point| point.is_change())).collect();
        let changes: Vec<Vec<usize>> =
            writes.iter().map(|(_, points)| points.iter().map(|point| point.number()).collect()).collect();
        let Some(left) = first_unassigned(&changes) else { return Ok(()) };
        let request = &self.requests[*writes[left].0];
        Err(Violation::new(CAUSES, format!("{request:?} shares its change with another acknowledged write")))
    }

    /// Returns the answered requests that are the only such cause of a change.
    fn each_change_has_a_cause(&mut self, points: &Points) -> Result<BTreeSet<usize>, Violation> {
        let mut answered: BTreeMap<Point, Vec<usize>> = BTreeMap::new();
        // A change needs no search among the unknown outcomes if an answered request can have made no other.
        let mut taken = BTreeSet::new();
        for (request, points) in points {
            let changes: Vec<Point> = points.iter().copied().filter(|point| point.is_change()).collect();
            taken.extend(changes.first().copied().filter(|_| changes.len() == 1));
            for change in changes {
                answered.entry(change).or_default().push(*request);
            }
        }
        let of_other_apis = acknowledged_writes(self.history)?;
        let (mut open, mut causes, mut writers) = (Vec::new(), Vec::new(), BTreeSet::new());
        for change in self.timeline.changes() {
            let mut found = answered.remove(&change).unwrap_or_default();
            if of_other_apis.contains_key(&self.timeline.around(change).1.revision) {
                if let Some(request) = found.into_iter().find(|request| points[request] == [change]) {
                    let text = format!("{:?} shares its change with a write of another API", self.requests[request]);
                    return Err(Violation::new(CAUSES, text));
                }
                self.count("another API: wrote");
            } else if let Some(own) = self.own_changes(change) {
                for own in own {
                    self.count(own.name());
                }
            } else {
                match found[..] {
                    [] => self.count("unknown outcome: wrote"),
                    [writer] => writers.extend([writer]),
                    _ => {}
                }
                if !taken.contains(&change) {
                    found.extend(self.unknown_causes(change));
                }
                open.push(change);
                causes.push(found);
            }
        }
        let Some(left) = first_unassigned(&causes) else { return Ok(writers) };
        let (before, after) = self.timeline.around(open[left]);
        Err(Violation::new(CAUSES, format!("no request is left that can have turned {before:?} into {after:?}")))
    }

    /// `None`: the cluster cannot have made this change by itself.
    fn own_changes(&self, change: Point) -> Option<Vec<OwnChange>> {
        let (before, after) = self.timeline.around(change);
        self.sessions.own_changes(before, after, self.happened_by(change))
    }

    /// The calls with an unknown outcome that can have made a change. Those of other APIs count on from the last request.
    fn unknown_causes(&self, change: Point) -> Vec<usize> {
        let (before, after) = self.timeline.around(change);
        let requests = self.requests.iter().enumerate().filter(|(_, request)| {
            matches!(request.reply, Reply::Unknown(_))
                && self.floor(request.invoked) < change
                && model::explains(request, before, after)
        });
        let operations = self.history.operations.iter().enumerate().filter(|(_, operation)| {
            let (Outcome::Unknown(_), Input::Txn(txn)) = (&operation.outcome, &operation.input) else { return false };
            let is_cause = |actions: &[Action]| model::is_made_by(actions, before, after);
            self.floor(operation.invoked) < change && (is_cause(&txn.then) || is_cause(&txn.otherwise))
        });
        requests.map(|(index, _)| index).chain(operations.map(|(index, _)| self.requests.len() + index)).collect()
    }

    fn delays_last(&self) -> Result<(), Violation> {
        let mut due = BTreeMap::new();
        for change in self.timeline.changes() {
            let (before, after) = self.timeline.around(change);
            for key in after.delayed.difference(&before.delayed) {
                let holder = before.entries.get(key).and_then(|entry| self.sessions.terms(entry.session.as_ref()?));
                due.insert(key, self.happened_after(change) + holder.map_or(0, |terms| terms.delay_ms * 1_000));
            }
            for key in before.delayed.difference(&after.delayed) {
                let (ended, due) = (self.happened_by(change), due.remove(key).unwrap_or(0));
                if ended < due {
                    let text = format!("the delay of {key:?} lasts until {due}, but by {ended} there was {after:?}");
                    return Err(Violation::new(DELAYS, text));
                }
            }
        }
        Ok(())
    }

    fn count_answers(&mut self, points: &Points, writers: &BTreeSet<usize>) {
        for (index, points) in points {
            let request = &self.requests[*index];
            let failures_at = |point| model::failures(&request.ask, self.timeline.around(point).0);
            let (failures, at_start) = (failures_at(points[0]), failures_at(self.floor(request.invoked)));
            for (position, name) in request.ask.names().into_iter().enumerate() {
                let case = match failures.get(&position) {
                    None if !failures.is_empty() => continue,
                    None if writers.contains(index) => "wrote",
                    None => "passed",
                    Some(Failure::Unmet) => "failed",
                    Some(Failure::Delayed) => "met a delay",
                    Some(Failure::NoSession) => "had no session",
                };
                self.count(&format!("{name}: {case}"));
                if failures.contains_key(&position) && at_start.is_empty() {
                    self.count(&format!("{name}: lost a race"));
                }
            }
        }
    }

    fn count(&mut self, case: &str) {
        *self.tally.entry(case.to_owned()).or_default() += 1;
    }
}

#[cfg(test)]
mod tests;
