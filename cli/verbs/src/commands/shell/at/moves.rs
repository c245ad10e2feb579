//! Finds the subtrees that have moved between clusters, and are open in more than one of them.
//!
//! Invariants:
//! - A move counts if either end has a record of it, because a restore can erase the other one.
//! - All clusters that moves of a subtree connect are compared, also over several hops. Other clusters may use the same path.
//! - A cluster that cannot be checked gets a note, and is never taken for safe.

use std::collections::{BTreeMap, BTreeSet};

use quorate::rules::{Rule, RuleList};
use quorate_state::rules::covers;

use crate::output::printable;

#[derive(Default)]
pub struct MoveFindings {
    pub dangers: Vec<String>,
    pub notes: Vec<String>,
}

/// The path, and the origin ids of source and destination.
type RecordedMove<'a> = (&'a str, u64, u64);

/// `clusters` has the name and all rules of each cluster that has answered.
pub fn check(clusters: &[(&str, &RuleList)]) -> MoveFindings {
    let (mut found, mut moves, mut names) = (MoveFindings::default(), Vec::<RecordedMove<'_>>::new(), BTreeMap::new());
    for (name, list) in clusters {
        for rule in &list.rules {
            if let Some(destination) = rule.close.as_ref().and_then(|close| close.destination.as_ref()) {
                moves.push((&rule.path, list.origin_id, destination.id));
                found.notes.extend(forgotten(name, rule, destination.id, clusters));
            }
            if let Some((arrival, source)) = rule.arrival.as_ref().and_then(|it| Some((it, it.source.as_ref()?))) {
                moves.push((&rule.path, source.id, list.origin_id));
                names.insert(source.id, &source.name);
                if !arrival.complete {
                    let path = printable(rule.path.as_bytes());
                    found
                        .notes
                        .push(format!("{name}: the import of {path} from {} is not complete; repeat it", source.name));
                }
            }
        }
    }
    let groups: BTreeSet<_> = moves.iter().map(|(path, source, _)| (*path, connected(&moves, path, *source))).collect();
    for (path, ids) in groups {
        let is_open = |list: &RuleList| {
            !list.rules.iter().any(|rule| rule.close.is_some() && covers(rule.path.as_bytes(), path.as_bytes()))
        };
        // One cluster may have two names.
        let open = clusters.iter().filter(|(_, list)| ids.contains(&list.origin_id) && is_open(list));
        let open: BTreeMap<u64, &str> = open.map(|(name, list)| (list.origin_id, *name)).collect();
        let shown = printable(path.as_bytes());
        if open.len() > 1 {
            let has_left = |id: &u64| moves.iter().any(|it| it.1 == *id && covers(it.0.as_bytes(), path.as_bytes()));
            let step = open.iter().find(|(id, _)| has_left(id)).map_or_else(
                || "close it in all but one of them".to_owned(),
                |(_, name)| format!("run `quorate --at {name} rule close {shown}`"),
            );
            let open: BTreeSet<&str> = open.into_values().collect();
            let open = Vec::from_iter(open).join(" and ");
            found
                .dangers
                .push(format!("{shown} has moved, but is open in {open}, so two programs can hold one lock; {step}"));
        }
        let silent = ids.iter().filter(|id| clusters.iter().all(|(_, list)| list.origin_id != **id));
        for source in silent.filter_map(|id| names.get(id)) {
            found.notes.push(format!("{shown} came from {source}, which could not be checked"));
        }
    }
    found
}

/// The note for a complete move of which its destination has no record. That is no danger by itself, as after `rule delete`.
fn forgotten(source: &str, rule: &Rule, destination: u64, clusters: &[(&str, &RuleList)]) -> Option<String> {
    let (name, list) = clusters.iter().find(|(_, list)| list.origin_id == destination)?;
    let is_recorded = list.rules.iter().any(|it| it.path == rule.path && it.arrival.is_some());
    (rule.close.as_ref()?.confirmed && !is_recorded).then(|| {
        let path = printable(rule.path.as_bytes());
        format!("{path} has moved from {source} to {name}, which has no record of that; if {name} was restored, it lacks the keys")
    })
}

/// The clusters that have had a subtree, beginning with one of them.
fn connected(moves: &[RecordedMove<'_>], path: &str, first: u64) -> BTreeSet<u64> {
    let (mut ids, mut open) = (BTreeSet::new(), vec![first]);
    while let Some(id) = open.pop() {
        if ids.insert(id) {
            let of_path = moves.iter().filter(|it| covers(it.0.as_bytes(), path.as_bytes()));
            open.extend(of_path.filter(|it| it.1 == id || it.2 == id).flat_map(|it| [it.1, it.2]));
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use quorate::rules::{OtherCluster, RuleArrival, RuleClose};

    use super::*;

    /// Each cluster has the id of the source of `/x`, and that of its destination. 0 is none.
    fn dangers(clusters: &[(u64, u64)]) -> String {
        let other = |id| Some(OtherCluster { id, name: String::new() }).filter(|_| id > 0);
        let mut lists = vec![RuleList::default(); clusters.len()];
        for (list, (id, (source, destination))) in lists.iter_mut().zip((1..).zip(clusters)) {
            let arrival = other(*source).map(|it| RuleArrival { source: Some(it), close_id: 1, complete: true });
            let close = other(*destination).map(|it| RuleClose { destination: Some(it), ..RuleClose::default() });
            (list.origin_id, list.rules) =
                (id, vec![Rule { path: "/x".to_owned(), arrival, close, ..Rule::default() }]);
        }
        check(&["a", "b", "c", "d"].into_iter().zip(&lists).collect::<Vec<_>>()).dangers.join("\n")
    }

    #[test]
    fn two_open_clusters_are_a_danger_only_if_moves_connect_them() {
        assert_eq!(dangers(&[(0, 2), (1, 3), (2, 0), (0, 0)]), "");
        assert_eq!(dangers(&[(0, 2), (1, 0), (0, 4), (3, 0)]), "");
        for (clusters, names, step) in [
            (&[(0, 0), (1, 0)][..], "a and b", "--at a rule close /x"),
            (&[(0, 0), (1, 3), (2, 0)], "a and c", "--at a rule close /x"),
            (&[(0, 2), (0, 0), (2, 0)], "b and c", "--at b rule close /x"),
            (&[(0, 3), (1, 0), (1, 0)], "b and c", "all but one"),
        ] {
            let found = dangers(clusters);
            assert!(found.contains(names) && found.contains(step) && !found.contains('\n'), "{clusters:?}: {found}");
        }
    }
}
