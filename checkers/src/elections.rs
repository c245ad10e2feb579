//! Elections: each term has one leader, terms increase, and no client sees a deposed leader again.
//!
//! The checker of [`locks`](super::locks) already ensures that leaderships do not overlap and follow the queue. This
//! one checks the values of leaders, and which leaders other clients saw. Every fact has a position: the term, and the
//! number of values that its leader had set. The end of a term is its last position. If a client knew a position before
//! a linearizable request started, the response must not be older.
//!
//! Invariants:
//! - A leader's values count in the order in which it sent them. The library guarantees that a delayed proclamation
//!   never replaces a later one.
//! - Messages to observers may be old. Only their order is checked.

use std::collections::{BTreeMap, BTreeSet};

use super::before::KnownBefore;
use super::history::{Change, ElectionEvent, ElectionFact, History, Leader, LeaderOutcome, Moment, Octets};
use super::{Verdict, Violation};

pub(crate) const ONE_LEADER: &str = "a term has one leader";
pub(crate) const PROCLAIMED: &str = "leaders have only values that they set";
pub(crate) const OBSERVED: &str = "observers see leaders and their values in order";
pub(crate) const DEPOSED: &str = "a deposed leader does not lead";
pub(crate) const FIRST_LEADS: &str = "the first contender leads";
pub(crate) const WRITTEN_ONCE: &str = "a proclamation is written once, by the leader, or refused";

/// A term, and the rank of the leader's value in it.
type Position = (i64, usize);

/// The rank after all values of a term.
const OVER: usize = usize::MAX;

pub(crate) fn check(history: &History) -> Verdict {
    let mut by_election: BTreeMap<&Octets, Vec<&ElectionFact>> = BTreeMap::new();
    for fact in &history.elections {
        by_election.entry(&fact.election).or_default().push(fact);
    }
    for (name, mut facts) in by_election {
        facts.sort_by_key(|fact| (fact.completed, fact.invoked));
        let values = Values::of(&facts);
        one_leader_per_term(&facts)?;
        values.were_set(&facts)?;
        values.are_observed_in_order(&facts)?;
        values.never_go_back(&facts)?;
        matches_log(history, name, &facts)?;
    }
    Ok(())
}

/// The leader that a client saw.
fn seen(fact: &ElectionFact) -> Option<&Leader> {
    match &fact.what {
        ElectionEvent::Read(leader) | ElectionEvent::Observed(leader) => leader.as_ref(),
        _ => None,
    }
}

fn one_leader_per_term(facts: &[&ElectionFact]) -> Verdict {
    let mut keys: BTreeMap<i64, &Octets> = BTreeMap::new();
    for fact in facts {
        let leader = match &fact.what {
            ElectionEvent::Campaigned { won, .. } => won.as_ref().map(|(key, term)| (*term, key)),
            _ => seen(fact).map(|leader| (leader.term, &leader.key)),
        };
        let Some((term, key)) = leader else { continue };
        if *keys.entry(term).or_insert(key) != key {
            return Err(Violation::new(ONE_LEADER, format!("{} led in term {term} too: {fact:?}", keys[&term])));
        }
    }
    Ok(())
}

/// The values that candidates and leaders set.
struct Values<'a> {
    /// For each term, the values in the order of the requests, and when the leader sent them.
    by_term: BTreeMap<i64, Vec<(&'a Octets, Moment)>>,
    /// Values of candidates that did not learn whether they lead.
    without_term: BTreeMap<&'a Octets, Moment>,
}

impl<'a> Values<'a> {
    fn of(facts: &[&'a ElectionFact]) -> Self {
        let mut by_start = facts.to_vec();
        by_start.sort_by_key(|fact| fact.invoked);
        let mut all = Self { by_term: BTreeMap::new(), without_term: BTreeMap::new() };
        for fact in by_start {
            match &fact.what {
                ElectionEvent::Campaigned { value, won: Some((_, term)) }
                | ElectionEvent::Proclaimed { term, value, .. } => {
                    all.by_term.entry(*term).or_default().push((value, fact.invoked));
                }
                ElectionEvent::Campaigned { value, won: None } => {
                    all.without_term.entry(value).or_insert(fact.invoked);
                }
                _ => {}
            }
        }
        all
    }

    /// The position of a value in its term. Of equal values the last counts, which only makes the checks weaker.
    fn rank(&self, term: i64, value: &Octets) -> usize {
        let values = self.by_term.get(&term).map_or(&[][..], Vec::as_slice);
        values.iter().rposition(|(known, _)| *known == value).unwrap_or_default()
    }

    fn position(&self, leader: &Leader) -> Position {
        (leader.term, self.rank(leader.term, &leader.value))
    }

    fn were_set(&self, facts: &[&ElectionFact]) -> Verdict {
        for fact in facts {
            let Some(leader) = seen(fact) else { continue };
            let in_term = self.by_term.get(&leader.term).into_iter().flatten();
            let in_term = in_term.filter(|(value, _)| *value == &leader.value).map(|(_, sent)| *sent);
            let mut sent = in_term.chain(self.without_term.get(&leader.value).copied());
            if !sent.any(|sent| sent < fact.completed) {
                let text = format!("no candidate or leader of this term had sent this value: {fact:?}");
                return Err(Violation::new(PROCLAIMED, text));
            }
        }
        Ok(())
    }

    fn are_observed_in_order(&self, facts: &[&ElectionFact]) -> Verdict {
        let mut last: BTreeMap<u64, (Position, &ElectionFact)> = BTreeMap::new();
        for fact in facts {
            let ElectionEvent::Observed(leader) = &fact.what else { continue };
            let before = last.get(&fact.client);
            let position = match leader {
                Some(leader) => self.position(leader),
                None => (before.map_or(0, |((term, _), _)| *term), OVER),
            };
            let is_back = |was: &Position| *was > position || leader.is_some() && *was == (position.0, OVER);
            if let Some((was, earlier)) = before.filter(|(was, _)| is_back(was)) {
                let text = format!("position {position:?} came after {was:?}: {earlier:?}, then {fact:?}");
                return Err(Violation::new(OBSERVED, text));
            }
            last.insert(fact.client, (position, fact));
        }
        Ok(())
    }

    /// The oldest position that later responses may have, if this fact proves one.
    fn proven(&self, fact: &ElectionFact) -> Option<Position> {
        match &fact.what {
            ElectionEvent::Campaigned { won: Some((_, term)), .. } => Some((*term, 0)),
            ElectionEvent::Proclaimed { term, value, outcome: LeaderOutcome::Done } => {
                Some((*term, self.rank(*term, value)))
            }
            ElectionEvent::Resigned { term, outcome: LeaderOutcome::Done } => Some((*term, OVER)),
            _ => seen(fact).map(|leader| self.position(leader)),
        }
    }

    /// A linearizable response is not older than what any client knew when the request started.
    fn never_go_back(&self, facts: &[&ElectionFact]) -> Verdict {
        // Each known position, and the index of the fact that proves it.
        let proven = facts.iter().enumerate();
        let mut known: Vec<_> =
            proven.filter_map(|(index, fact)| Some((fact.completed, (self.proven(fact)?, index)))).collect();
        // A read without a leader ends every term that was known when it started.
        for (index, fact) in facts.iter().enumerate().filter(|(_, fact)| fact.what == ElectionEvent::Read(None)) {
            let before = known.iter().filter(|(completed, _)| *completed < fact.invoked);
            if let Some(term) = before.map(|(_, ((term, _), _))| *term).max() {
                known.push((fact.completed, ((term, OVER), index)));
            }
        }
        let mut known = KnownBefore::of(known.into_iter());
        let mut by_start = facts.to_vec();
        by_start.sort_by_key(|fact| fact.invoked);
        for fact in by_start {
            let position = match &fact.what {
                // Observers may be late, and a resignation succeeds after the term is over, too.
                ElectionEvent::Observed(_) | ElectionEvent::Resigned { .. } => None,
                _ => self.proven(fact),
            };
            let (Some(position), Some((highest, by))) = (position, known.at(fact.invoked)) else { continue };
            if position < highest {
                let text =
                    format!("position {highest:?} was known before this request, from {:?}: {fact:?}", facts[by]);
                return Err(Violation::new(DEPOSED, text));
            }
        }
        Ok(())
    }
}

/// Terms whose campaign had more than one attempt. A late attempt may write the contender key again, unchanged.
fn repeated_campaigns(facts: &[&ElectionFact]) -> BTreeSet<i64> {
    let campaigns = facts.iter().filter_map(|fact| match &fact.what {
        ElectionEvent::Campaigned { won, .. } => {
            Some(((fact.client, fact.invoked), won.as_ref().map(|(_, term)| *term)))
        }
        _ => None,
    });
    let campaigns: Vec<_> = campaigns.collect();
    let unanswered: BTreeSet<_> = campaigns.iter().filter(|(_, term)| term.is_none()).map(|(of, _)| *of).collect();
    campaigns.into_iter().filter(|(of, _)| unanswered.contains(of)).filter_map(|(_, term)| term).collect()
}

/// Compares the facts with the leader at every revision. The log must have all changes below the election's name.
fn matches_log(history: &History, name: &Octets, facts: &[&ElectionFact]) -> Verdict {
    let below = [name.as_slice(), b"/"].concat();
    let (Some(log), Some(start)) = (&history.log, &history.start) else { return Ok(()) };
    let had_contenders = start.keys.iter().any(|kv| kv.key.as_slice().starts_with(&below));
    if log.from != start.revision + 1 || had_contenders {
        return Ok(());
    }
    let mut contenders: BTreeMap<i64, Leader> = BTreeMap::new();
    let mut leaders: BTreeSet<(i64, Octets, Octets)> = BTreeSet::new();
    // For each value, the term of the contender that wrote it, and whether that contender led.
    let mut written: BTreeMap<&Octets, Vec<(i64, bool)>> = BTreeMap::new();
    let repeated = repeated_campaigns(facts);
    let changes: Vec<_> = log.changes.iter().filter(|change| change.key().as_slice().starts_with(&below)).collect();
    for revision in changes.chunk_by(|a, b| a.revision() == b.revision()) {
        for change in revision {
            match change {
                Change::Put(kv) => {
                    let (term, key, value) = (kv.create_revision, kv.key.clone(), kv.value.clone());
                    let before = contenders.insert(term, Leader { key, term, value });
                    if repeated.contains(&term) && before.is_some_and(|before| before.value == kv.value) {
                        continue;
                    }
                    let leads = contenders.first_key_value().is_some_and(|(first, _)| *first == term);
                    written.entry(&kv.value).or_default().push((term, leads));
                }
                Change::Delete { key, .. } => contenders.retain(|_, contender| contender.key != *key),
            }
        }
        let first = contenders.first_key_value();
        leaders.extend(first.map(|(term, leader)| (*term, leader.key.clone(), leader.value.clone())));
    }
    for fact in facts {
        if let Some(leader) = seen(fact)
            && !leaders.contains(&(leader.term, leader.key.clone(), leader.value.clone()))
        {
            return Err(Violation::new(FIRST_LEADS, format!("the log never has this leader: {fact:?}")));
        }
        let ElectionEvent::Proclaimed { term, value, outcome } = &fact.what else { continue };
        let writes = written.get(value).map_or(&[][..], Vec::as_slice);
        let is_written_once = writes == [(*term, true)];
        let is_possible = match outcome {
            LeaderOutcome::Done => is_written_once,
            LeaderOutcome::Lost => writes.is_empty(),
            LeaderOutcome::Unknown => writes.is_empty() || is_written_once,
        };
        if !is_possible {
            let text = format!("the log has this value from (term, led) {writes:?}: {fact:?}");
            return Err(Violation::new(WRITTEN_ONCE, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
