//! Checks the reads of prefixes against the keys of the model. A changed answer must have a higher revision, and no
//! revision may fall.

use std::collections::BTreeMap;

use quorate_proto::Revision;

use super::check::same;
use super::model::State;
use crate::store::Read;
use crate::view::View;

/// Prefixes, each with the keys that it leaves out.
const PREFIXES: [(&str, Option<&str>); 9] = [
    ("/", None),
    ("/", Some("/a/")),
    ("/a", None),
    ("/a", Some("/a/b/")),
    ("/a/", None),
    ("/a//", None),
    ("/a/b", None),
    ("/a/b/", None),
    ("/c/d/", None),
];

/// Names, with their mod revisions if the read shows them.
type Names = Vec<(Vec<u8>, Revision)>;

/// The last answer of each read, and its revision.
#[derive(Default)]
pub(super) struct PrefixCheck(BTreeMap<(usize, &'static str), (Names, Revision)>);

impl PrefixCheck {
    pub(super) fn follow<R: Read>(&mut self, view: &View<R>, state: &State) {
        if state.version < 6 {
            return;
        }
        for (number, (prefix, except)) in PREFIXES.into_iter().enumerate() {
            let (start, except) = (prefix.as_bytes(), except.map(str::as_bytes));
            let keys = state.keys.values().map(|kv| (kv.key.as_bytes().to_vec(), kv.meta.mod_revision));
            let is_shown = |key: &[u8]| key.starts_with(start) && except.is_none_or(|except| !key.starts_with(except));
            let keys: Names = keys.filter(|(key, _)| is_shown(key)).collect();
            let [names, folders, _] = ["", "/", "b/"].map(|separator| {
                let (wanted, mut found) = (cut(&keys, start.len(), separator.as_bytes()), Vec::new());
                let visit = |name: &[u8]| {
                    found.push((name.to_vec(), Revision::ZERO));
                    true
                };
                view.visit_names(start, separator.as_bytes(), except, visit).expect("names");
                same(&format!("names of {prefix} up to {separator}"), &found, &wanted);
                wanted
            });
            let home = view.home_revision(start).expect("a revision");
            let own = names.iter().filter(|(name, _)| name == start).cloned().collect();
            // With `except`, a folder may show or not because of keys deep below it.
            let folders = if except.is_some() { Vec::new() } else { folders };
            for (read, answer, revision) in [
                ("keys", keys, view.prefix_revision(start, except).expect("a revision")),
                ("names", names, view.names_revision(start, except).expect("a revision")),
                ("folders", folders, home),
                ("existence", own, home),
            ] {
                assert!((Revision::FIRST..=state.revision).contains(&revision), "{read} of {prefix} at {revision}");
                let Some((old, before)) = self.0.insert((number, read), (answer.clone(), revision)) else { continue };
                let is_right = if old == answer { revision >= before } else { revision > before };
                assert!(is_right, "{read} of {prefix}: {old:?} at {before}, then {answer:?} at {revision}");
            }
        }
    }
}

/// The keys up to their first separator from the offset `from` on, each once.
fn cut(keys: &Names, from: usize, separator: &[u8]) -> Names {
    let name = |key: &[u8]| {
        let end = (from..=key.len()).find(|end| !separator.is_empty() && key[from..*end].ends_with(separator));
        (key[..end.unwrap_or(key.len())].to_vec(), Revision::ZERO)
    };
    let mut names: Names = keys.iter().map(|(key, _)| name(key)).collect();
    names.dedup();
    names
}
