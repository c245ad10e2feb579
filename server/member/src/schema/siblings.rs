//! Checks a put or a delete together with the stored keys around it, where the schema relates them.
//!
//! With a union whose tag `/c/db/kind` is `pg`, the put of `/c/db/port` is checked with all keys of `/c/db`.
//! Without such a keyword above it, a key is checked alone, and its write reads nothing.
//!
//! | the write | a new fault counts | a missing key counts |
//! |---|---|---|
//! | deletes a key | yes | yes |
//! | replaces a value | yes | if the directory had no fault |
//! | only adds keys, or fills empty ones | yes | no, because a tree is built key by key |

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::rules::paths_above;

use super::allowance::{Allowance, Excess, Steps};
use super::keyword::{Assertion, Keyword, SubschemaId};
use super::value::{JsonTypes, folded};
use super::{Extent, JsonSchema, SchemaFault, to_faults};

/// For a keyword or a name on the way to a key.
const VISIT_STEPS: usize = 8;

/// How the keywords of a directory judge one of its members.
enum Judged {
    WithSiblings,
    /// By these subschemas.
    Alone(Vec<SubschemaId>),
}

impl JsonSchema {
    /// The widest directory at or above `key` whose other keys may decide about its change. `None`: the key alone decides.
    ///
    /// A delete gives `shrinking`, the widest directory that may lose a member.
    pub(crate) fn deciding_directory<'k>(
        &self,
        path: &[u8],
        key: &'k [u8],
        shrinking: Option<&[u8]>,
        allowance: &mut Allowance,
    ) -> Option<&'k [u8]> {
        let mut ids = vec![0];
        let mut directories = paths_above(key).filter(|directory| directory.len() >= path.len()).peekable();
        while let Some(directory) = directories.next().filter(|_| !ids.is_empty()) {
            let name = directories.peek().map(|inner| String::from_utf8_lossy(&inner[directory.len()..]));
            let name = name.as_deref().map(|name| name.trim_start_matches('/'));
            let may_shrink = shrinking.is_some_and(|widest| directory.len() >= widest.len());
            match self.judged(ids, name, may_shrink, &mut allowance.of_keys) {
                Ok(Judged::Alone(inner)) => ids = inner,
                Ok(Judged::WithSiblings) | Err(_) => return Some(directory),
            }
        }
        None
    }

    /// Without a `name`, the written key is the directory itself. Its value merges with the keys below it.
    fn judged(
        &self,
        mut ids: Vec<SubschemaId>,
        name: Option<&str>,
        may_shrink: bool,
        steps: &mut Steps,
    ) -> Result<Judged, Excess> {
        let with_parts = JsonTypes::OBJECT | JsonTypes::LIST;
        steps.take(name.map_or(0, str::len))?;
        let (mut inner, spelling) = (Vec::new(), name.map(folded));
        while let Some(id) = ids.pop() {
            let subschema = &self.graph.subschemas[id];
            steps.take(VISIT_STEPS * (1 + subschema.keywords.len()))?;
            if name.is_none() && !(subschema.named | subschema.implied).meets(with_parts) {
                continue;
            }
            for keyword in &subschema.keywords {
                let relates = match keyword {
                    Keyword::AllOf(parts) => {
                        steps.take(parts.len())?;
                        ids.extend(parts);
                        false
                    }
                    Keyword::Properties(properties) => {
                        let (Some(name), Some(spelling)) = (name, &spelling) else { continue };
                        steps.take(name.len() + properties.patterns.len())?;
                        inner.extend(properties.candidates(name, spelling));
                        properties.has_absolute_names || properties.begins_a_name(name)
                    }
                    Keyword::Items { first, rest } => {
                        inner.extend(rest);
                        !first.is_empty()
                    }
                    Keyword::Unevaluated(_, rest) => {
                        inner.push(*rest);
                        false
                    }
                    Keyword::Required(names) if may_shrink => {
                        steps.take(names.iter().map(|name| VISIT_STEPS + name.len()).sum())?;
                        let is_member = |it: &String| it.contains('/') || Some(folded(it)) == spelling;
                        name.is_none() || names.iter().any(is_member)
                    }
                    Keyword::Assert(assertion, _) => match **assertion {
                        Assertion::Count { of, side, .. } => of.meets(with_parts) && (may_shrink || side.is_gt()),
                        Assertion::Among { kinds, .. } => kinds.meets(with_parts),
                        Assertion::Unique => true,
                        _ => false,
                    },
                    Keyword::False | Keyword::Required(_) | Keyword::PropertyNames(_) => false,
                    Keyword::AnyOf(_)
                    | Keyword::OneOf(_)
                    | Keyword::Not(_)
                    | Keyword::If { .. }
                    | Keyword::Dependent(..)
                    | Keyword::Contains { .. } => true,
                };
                if relates {
                    return Ok(Judged::WithSiblings);
                }
            }
        }
        inner.sort_unstable();
        inner.dedup();
        Ok(Judged::Alone(inner))
    }

    /// The faults that puts and deletes add to a `directory`. Too much work is no fault, because the keys of others cause it.
    ///
    /// `stored` has the keys of the directory, and those at the paths above it. `None` in `changes` deletes a key.
    pub(crate) fn faults_with_siblings(
        &self,
        path: &[u8],
        directory: &[u8],
        stored: &BTreeMap<Bytes, Bytes>,
        changes: &BTreeMap<Bytes, Option<Bytes>>,
        allowance: &mut Allowance,
    ) -> Vec<SchemaFault> {
        let deletes = changes.values().any(Option::is_none);
        if deletes && directory == path && leaves_only_parents(stored, changes) {
            return Vec::new();
        }
        let mut compare = |extent| self.compare(path, stored, changes, extent, &mut allowance.of_documents);
        let only_adds = changes.keys().all(|key| stored.get(key).is_none_or(Bytes::is_empty));
        let compared = if only_adds && !deletes {
            compare(Extent::Growing)
        } else {
            match compare(Extent::Directory { path_bytes: directory.len() }) {
                Ok(whole) if !deletes && whole.had_faults && !whole.added.is_empty() => compare(Extent::Growing),
                whole => whole,
            }
        };
        compared.map(|compared| to_faults(compared.added)).unwrap_or_default()
    }
}

/// The delete of a prefix leaves the empty parents that the clients of ZooKeeper and Consul create.
fn leaves_only_parents(stored: &BTreeMap<Bytes, Bytes>, changes: &BTreeMap<Bytes, Option<Bytes>>) -> bool {
    let is_parent = |key: &Bytes| changes.range(key.clone()..).next().is_some_and(|(next, _)| next.starts_with(key));
    changes.values().all(Option::is_none)
        && stored.iter().all(|(key, value)| changes.contains_key(key) || value.is_empty() && is_parent(key))
}
