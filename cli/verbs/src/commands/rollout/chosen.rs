//! Chooses the readers of a rollout, and judges them by the lists that the members give.
//!
//! Invariants:
//! - A name stands for all readers that have it. Each of them must accept the candidate.
//! - A reader whose stream broke has crashed, unless the same session returns. A new process with its name does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate::rules::{Presence, ReaderState, Readers};
use quorate_state::rules::covers;
use tokio::time::Instant;

/// A reader that moves to another member is back within this time.
const MOVE_WITHIN: Duration = Duration::from_secs(1);
/// The same if its member is lost.
const RETURN_WITHIN: Duration = Duration::from_secs(10);

/// What keeps a chosen reader from passing. The first one is the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    Broken,
    Missing,
    Silent,
}

pub struct Chosen {
    /// The keys that the rollout changes.
    keys: Vec<Bytes>,
    /// Each name with its doubt, and since when that has lasted.
    names: BTreeMap<String, Option<(Doubt, Instant)>>,
    /// Readers that have closed in good order.
    left: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    Accepted,
    Waiting,
    /// These readers have left. Others must take their places.
    Lost(Vec<String>),
}

/// The readers that a change of these keys concerns, and that take candidates, by name.
fn concerned<'r>(found: &'r Readers, keys: &[Bytes]) -> BTreeMap<&'r str, Vec<(Presence, &'r ReaderState)>> {
    let (mut by_name, mut is_changed) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for (presence, state) in found.readers.iter().filter_map(|it| Some((it.presence(), it.state.as_ref()?))) {
        let has_key = || keys.iter().any(|key| covers(state.path.as_bytes(), key));
        if !state.passive && *is_changed.entry(&state.path).or_insert_with(has_key) {
            by_name.entry(state.name.as_str()).or_default().push((presence, state));
        }
    }
    by_name
}

/// The names from which a rollout can choose now.
pub fn taking_part<'r>(found: &'r Readers, keys: &[Bytes]) -> Vec<&'r str> {
    let is_present = |readers: &[(Presence, _)]| readers.iter().any(|(presence, _)| *presence == Presence::Present);
    concerned(found, keys).into_iter().filter(|(_, readers)| is_present(readers)).map(|(name, _)| name).collect()
}

impl Chosen {
    pub fn new(keys: Vec<Bytes>) -> Self {
        Self { keys, names: BTreeMap::new(), left: BTreeSet::new() }
    }

    pub fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    /// Chooses readers until `wanted` has the number for all that take part. Returns the new ones.
    pub fn widen(&mut self, found: &Readers, wanted: impl Fn(usize) -> usize) -> Vec<String> {
        let mut others = taking_part(found, &self.keys);
        others.retain(|name| !self.names.contains_key(*name));
        others.truncate(wanted(self.names.len() + others.len()).saturating_sub(self.names.len()));
        self.names.extend(others.iter().map(|name| ((*name).to_owned(), None)));
        others.into_iter().map(str::to_owned).collect()
    }

    /// The error says why the step has failed. A reader has `answer` for its verdict.
    pub fn judge(&mut self, found: &Readers, id: u64, answer: Duration, now: Instant) -> Result<Standing, String> {
        let (by_name, count, mut gone) = (concerned(found, &self.keys), self.names.len(), Vec::new());
        for (name, last) in &mut self.names {
            let readers = by_name.get(name.as_str()).map(Vec::as_slice).unwrap_or_default();
            let with =
                |wanted| readers.iter().filter(move |(presence, _)| *presence == wanted).map(|(_, state)| *state);
            let of_rollout = |state: &&ReaderState| state.candidate_id == id;
            if let Some(state) = with(Presence::Present).filter(of_rollout).find(|it| !it.candidate_fault.is_empty()) {
                return Err(format!("{name} has refused the candidate: {}", state.candidate_fault));
            }
            let is_back = |it: &ReaderState| {
                with(Presence::Present).chain(with(Presence::Left)).any(|now| now.session == it.session)
            };
            let doubt = if !with(Presence::Broken).filter(of_rollout).all(is_back) {
                Some(Doubt::Broken)
            } else if with(Presence::Present).next().is_some() {
                with(Presence::Present).any(|state| state.candidate_id != id).then_some(Doubt::Silent)
            } else if with(Presence::Left).any(|state| state.candidate_id == id) {
                gone.push(name.clone());
                None
            } else {
                Some(Doubt::Missing)
            };
            *last = doubt.map(|doubt| last.filter(|(before, _)| *before == doubt).unwrap_or((doubt, now)));
            match last.map(|(doubt, since)| (doubt, now - since)) {
                Some((Doubt::Broken, time)) if time >= MOVE_WITHIN => {
                    return Err(format!("{name} has disappeared while it had the candidate"));
                }
                Some((Doubt::Missing, time)) if time >= RETURN_WITHIN => {
                    return Err(format!("{name} is at no member that answers"));
                }
                Some((Doubt::Silent, time)) if time >= answer => {
                    return Err(format!("{name} has not answered within {answer:?} (see --answer)"));
                }
                _ => {}
            }
        }
        self.names.retain(|name, _| !gone.contains(name));
        self.left.extend(gone.iter().cloned());
        // A program that fails may close its client on the way out. Such a candidate must not pass from one to the next.
        if !gone.is_empty() && self.left.len() >= count.div_ceil(2).max(2) {
            return Err(format!("{} readers have stopped while they had the candidate", self.left.len()));
        }
        Ok(match self.names.values().all(Option::is_none) {
            _ if !gone.is_empty() => Standing::Lost(gone),
            true => Standing::Accepted,
            false => Standing::Waiting,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate::rules::ListedReader;

    use super::*;

    /// Each reader has a name, a session, the id of its candidate, and its presence.
    fn listed(readers: &[(&str, u64, u64, Presence)]) -> Readers {
        let reader = |&(name, session, candidate_id, presence): &(&str, u64, u64, Presence)| {
            let state =
                ReaderState { path: "/c".into(), name: name.into(), session, candidate_id, ..Default::default() };
            ListedReader { state: Some(state), presence: presence.into(), ..Default::default() }
        };
        Readers { readers: readers.iter().map(reader).collect(), ..Default::default() }
    }

    /// The verdict on the reader `a`, after the same list for this many seconds.
    fn after(seconds: u64, readers: &[(&str, u64, u64, Presence)]) -> Result<Standing, String> {
        let (mut chosen, now) = (Chosen::new(vec!["/c/k".into()]), Instant::now());
        assert_eq!(
            chosen.widen(&listed(&[("a", 1, 0, Presence::Present), ("b", 2, 0, Presence::Present)]), |_| 1),
            ["a"]
        );
        let first = chosen.judge(&listed(readers), 7, Duration::from_secs(30), now);
        if seconds == 0 {
            first
        } else {
            chosen.judge(&listed(readers), 7, Duration::from_secs(30), now + Duration::from_secs(seconds))
        }
    }

    #[test]
    fn a_candidate_is_not_passed_on_a_second_time() {
        let (mut chosen, mut readers) =
            (Chosen::new(vec!["/c/k".into()]), ["a", "b", "c"].map(|name| (name, 1, 0, Presence::Present)));
        let verdicts = [0, 1].map(|number| {
            chosen.widen(&listed(&readers), |_| 1);
            (readers[number].2, readers[number].3) = (7, Presence::Left);
            chosen.judge(&listed(&readers), 7, Duration::MAX, Instant::now()).is_ok()
        });
        assert_eq!(verdicts, [true, false]);
    }

    #[test]
    fn a_reader_that_moves_passes_and_one_that_restarts_fails() {
        use Presence::{Broken, Left, Present};
        assert_eq!(after(5, &[("a", 1, 7, Broken), ("a", 1, 7, Present)]), Ok(Standing::Accepted));
        assert!(after(1, &[("a", 1, 7, Broken), ("a", 9, 7, Present)]).unwrap_err().contains("disappeared"));
        assert_eq!(after(0, &[("a", 1, 7, Broken)]), Ok(Standing::Waiting));
        assert_eq!(after(5, &[("a", 1, 6, Broken), ("a", 9, 7, Present)]), Ok(Standing::Accepted), "another rollout");
        assert_eq!(after(0, &[("a", 1, 7, Left)]), Ok(Standing::Lost(vec!["a".to_owned()])));
        assert_eq!(after(9, &[]), Ok(Standing::Waiting));
        assert!(after(10, &[]).unwrap_err().contains("no member"));
        assert_eq!(after(29, &[("a", 1, 7, Present), ("a", 3, 0, Present)]), Ok(Standing::Waiting));
        assert!(after(30, &[("a", 1, 0, Present)]).unwrap_err().contains("not answered"));
    }
}
