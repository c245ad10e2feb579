//! Finds the processes that descend from this one.
//!
//! On Linux this process adopts orphans, so the tree of parents is complete. On other systems an orphan leaves the tree. There
//! a process also counts if an earlier search has found it, or if a descendant has begun its process group.
//!
//! Invariants:
//! - A process that only has the id of an ended descendant does not count.

use std::collections::{HashMap, HashSet};
use std::io;
use std::iter::successors;

use rustix::process::{Pid, getpid, test_kill_process_group};

use crate::platform::{Process, platform};

pub struct Descendants {
    root: Pid,
    /// These processes, and all that descend from them, do not count.
    spared: Vec<Pid>,
    /// `None` if this process adopts orphans.
    known: Option<KnownProcesses>,
}

/// The result of the last search.
#[derive(Default)]
struct KnownProcesses {
    /// The start of each process.
    starts: HashMap<i32, u64>,
    groups: HashSet<i32>,
}

impl Descendants {
    /// Call this before the first child starts.
    pub fn track() -> io::Result<Self> {
        let known = (!platform().adopt_orphans()?).then(KnownProcesses::default);
        Ok(Self { root: getpid(), spared: Vec::new(), known })
    }

    /// Whether each descendant has an ancestor that is a child of this process. If not, only a search tells whether any
    /// is left, and it must run now and then.
    pub fn are_adopted(&self) -> bool {
        self.known.is_none()
    }

    /// Leaves out the descendants that exist now.
    pub fn spare_present(&mut self) {
        self.spared = self.find().into_iter().map(|process| process.id).collect();
        if let Some(known) = &mut self.known {
            *known = KnownProcesses::default();
        }
    }

    pub fn has_spared(&self) -> bool {
        !self.spared.is_empty()
    }

    /// Notes that a new child has begun a process group. The child may end before the first search.
    pub fn add_group(&mut self, child: Pid) {
        if let Some(known) = &mut self.known {
            known.groups.insert(child.as_raw_pid());
        }
    }

    /// Each parent comes before its children. Otherwise a shell could outlive the signal for its child, and run its next line.
    pub fn find(&mut self) -> Vec<Process> {
        let exists = |group| Pid::from_raw(group).is_some_and(|group| test_kill_process_group(group).is_ok());
        self.among(platform().processes(), exists)
    }

    /// A search can miss a process that starts while its parent ends. The system still knows that its group exists.
    pub fn is_any_left(&mut self) -> bool {
        !self.find().is_empty() || self.known.as_ref().is_some_and(|known| !known.groups.is_empty())
    }

    fn among(&mut self, mut others: Vec<Process>, group_exists: impl Fn(i32) -> bool) -> Vec<Process> {
        others.retain(|process| !self.spared.contains(&process.id));
        let mut found = self.known.as_mut().map_or_else(Vec::new, |known| known.take_from(&mut others));
        let mut ids: HashSet<i32> = found.iter().map(|process| process.id.as_raw_pid()).collect();
        loop {
            let count = found.len();
            found.extend(others.extract_if(.., |process| {
                let is_in_group = self.known.is_some() && ids.contains(&process.group);
                (process.parent == self.root.as_raw_pid() || ids.contains(&process.parent) || is_in_group)
                    && ids.insert(process.id.as_raw_pid())
            }));
            if found.len() == count {
                break;
            }
        }
        if let Some(known) = &mut self.known {
            known.starts = found.iter().map(|process| (process.id.as_raw_pid(), process.started)).collect();
            known.groups.extend(found.iter().map(|process| process.group).filter(|group| ids.contains(group)));
            known.groups.retain(|group| group_exists(*group));
            let parents: HashMap<i32, i32> =
                found.iter().map(|process| (process.id.as_raw_pid(), process.parent)).collect();
            let ancestors =
                |process: &Process| successors(Some(&process.parent), |id| parents.get(id)).take(ids.len()).count();
            found.sort_by_cached_key(ancestors);
        }
        found
    }
}

impl KnownProcesses {
    fn take_from(&mut self, all: &mut Vec<Process>) -> Vec<Process> {
        let is_known = |process: &Process| self.starts.get(&process.id.as_raw_pid()) == Some(&process.started);
        // The system gives the id of a group to a new process only after the group has ended.
        for stranger in all.iter().filter(|process| !is_known(process)) {
            self.groups.remove(&stranger.id.as_raw_pid());
        }
        all.extract_if(.., |process| is_known(process) || self.groups.contains(&process.group)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each process is `(id, parent, group, started)`. This process is 10, in the job 5.
    fn search(descendants: &mut Descendants, all: &[(i32, i32, i32, u64)]) -> Vec<i32> {
        let process = |&(id, parent, group, started): &(i32, i32, i32, u64)| Process {
            id: Pid::from_raw(id).unwrap(),
            name: String::new(),
            parent,
            group,
            session: 1,
            started,
        };
        let exists = |group| all.iter().any(|process| process.2 == group);
        // The search misses the process 99.
        let seen = all.iter().filter(|process| process.0 != 99);
        let seen = [(1, 0, 1, 0), (5, 1, 5, 0), (6, 1, 5, 0), (10, 5, 5, 0)].iter().chain(seen).map(process).collect();
        descendants.among(seen, exists).iter().map(|process| process.id.as_raw_pid()).collect()
    }

    fn descendants(are_adopted: bool) -> Descendants {
        let known = (!are_adopted).then(KnownProcesses::default);
        Descendants { root: Pid::from_raw(10).unwrap(), spared: vec![Pid::from_raw(11).unwrap()], known }
    }

    #[test]
    fn the_tree_counts_with_parents_first_and_without_the_spared() {
        for are_adopted in [true, false] {
            let all = [(7, 8, 7, 1), (8, 20, 5, 1), (11, 10, 5, 1), (12, 11, 5, 1), (20, 10, 5, 1), (30, 5, 5, 1)];
            let mut descendants = descendants(are_adopted);
            assert_eq!([search(&mut descendants, &all), search(&mut descendants, &all)], [[20, 8, 7]; 2]);
        }
    }

    #[test]
    fn an_orphan_counts_if_it_was_found_before_or_stays_in_a_group() {
        let mut descendants = descendants(false);
        descendants.add_group(Pid::from_raw(20).unwrap());
        assert!(search(&mut descendants, &[(99, 1, 20, 1)]).is_empty());
        assert_eq!(search(&mut descendants, &[(21, 1, 20, 1), (22, 21, 22, 1), (23, 1, 23, 1)]), [21, 22]);
        assert_eq!(search(&mut descendants, &[(22, 1, 22, 1), (24, 1, 20, 2), (25, 1, 22, 2)]), [22, 24, 25]);
        assert_eq!(search(&mut descendants, &[(26, 1, 22, 3)]), [26]);
    }

    #[test]
    fn a_stranger_with_the_id_of_an_ended_process_or_group_does_not_count() {
        let mut descendants = descendants(false);
        assert_eq!(search(&mut descendants, &[(20, 10, 20, 1), (21, 20, 21, 1), (22, 20, 5, 1)]), [20, 21, 22]);
        assert!(search(&mut descendants, &[(20, 1, 20, 9), (22, 1, 5, 9), (30, 20, 20, 9)]).is_empty());
        assert!(search(&mut descendants, &[(31, 1, 21, 9)]).is_empty());
    }
}
