//! Builds one document from the keys of a subtree, as the libraries do.
//!
//! | key | value | |
//! |---|---|---|
//! | `/c` | `{"db": {"pool": 1, "idle": 2}}` | a directory merges with the object in its key |
//! | `/c/db/` | | Consul's folders do not count |
//! | `/c/db/pool` | `5` | the nearer key wins: `{"db": {"pool": 5, "idle": 2}}` |
//!
//! Invariants:
//! - A value that cannot be read is a fault of its own key, and hides no other key.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Extent;
use super::allowance::{Excess, Steps};
use super::check::Violation;
use super::formats::{DEPTH_MAX, VALUE_STEPS, ValueReader};
use super::value::{NamedValue, Value, ValueContent};

/// A key, and the part of it that lies below the current directory.
struct StoredKey<'v> {
    key: &'v [u8],
    /// Empty, or it begins with a slash.
    rest: &'v [u8],
    value: &'v [u8],
}

impl<'v> StoredKey<'v> {
    fn next_name(&self) -> Option<&'v [u8]> {
        self.rest.get(1..)?.split(|byte| *byte == b'/').next()
    }
}

pub(super) struct DocumentBuilder<'b> {
    /// The path of the rule.
    pub path: &'b [u8],
    pub extent: Extent,
    /// The schema has `x-sealed`.
    pub has_secrets: bool,
    pub steps: &'b mut Steps,
    pub violations: &'b mut Vec<Violation>,
}

impl DocumentBuilder<'_> {
    /// `None` if there are no keys.
    pub(super) fn build<'v>(
        &mut self,
        keys: impl IntoIterator<Item = (&'v [u8], &'v [u8])>,
    ) -> Result<Option<Value>, Excess> {
        let base = self.path.strip_suffix(b"/").unwrap_or(self.path);
        let (mut stored, mut has_keys) = (Vec::new(), false);
        for (key, value) in keys {
            self.steps.take(VALUE_STEPS + key.len())?;
            has_keys = true;
            let mut rest = &key[base.len().min(key.len())..];
            if let Some(directory) = rest.strip_suffix(b"/").filter(|rest| value.is_empty() || rest.is_empty()) {
                if value.is_empty() && !matches!(self.extent, Extent::Key | Extent::Parent) {
                    continue;
                }
                rest = directory;
            }
            if rest.split(|byte| *byte == b'/').nth(DEPTH_MAX + 1).is_some() {
                self.refuse(&key.into(), format!("the key lies more than {DEPTH_MAX} levels below the rule"));
            } else {
                stored.push(StoredKey { key, rest, value });
            }
        }
        has_keys.then(|| self.value(if base.is_empty() { b"/" } else { base }, &mut stored, None)).transpose()
    }

    /// The value at `path`. `inherited` is what the objects in the keys above say about it.
    fn value(&mut self, path: &[u8], keys: &mut [StoredKey<'_>], inherited: Option<Value>) -> Result<Value, Excess> {
        self.steps.take(VALUE_STEPS + path.len() / 2)?;
        keys.sort_by_key(StoredKey::next_name);
        let (own, below) = keys.split_at_mut(keys.partition_point(|key| key.rest.is_empty()));
        let own = match own.last() {
            Some(stored) => Some(self.read(stored, inherited)?),
            None => inherited,
        };
        let own = match own {
            Some(own) if below.is_empty() => return Ok(own),
            own => {
                own.filter(|own| !own.is_unset && !matches!(own.content, ValueContent::Null | ValueContent::Unreadable))
            }
        };
        let mut parts: BTreeMap<_, _> = own.iter().filter_map(Value::members).flatten().cloned().collect();
        let mut items = if let Some(ValueContent::List(items)) = own.as_ref().map(|own| &own.content) {
            items.to_vec()
        } else {
            Vec::new()
        };
        self.steps.take(VALUE_STEPS * (parts.len() + items.len()))?;
        let mut members: Vec<NamedValue> = Vec::new();
        for keys in below.chunk_by_mut(|left, right| left.next_name() == right.next_name()) {
            let length = 1 + keys[0].next_name().unwrap_or_default().len();
            let name = String::from_utf8_lossy(&keys[0].rest[1..length]);
            let path = [if path == b"/" { b"" } else { path }, &keys[0].rest[..length]].concat();
            for key in &mut *keys {
                key.rest = &key.rest[length..];
            }
            let item = name.parse::<usize>().ok().and_then(|at| items.get_mut(at));
            let member = self.value(&path, keys, parts.remove(&*name).or(item.as_deref().cloned()))?;
            if let Some(item) = item {
                item.clone_from(&member);
            }
            members.push((name.into(), member));
        }
        members.extend(parts);
        members.sort_by(|left, right| left.0.cmp(&right.0));
        let own = own.filter(|own| own.members().is_none()).map(|own| match own.content {
            ValueContent::List(_) => Rc::new(Value { content: ValueContent::List(items.into()), ..own }),
            _ => Rc::new(own),
        });
        let is_partial = match self.extent {
            Extent::Whole => false,
            Extent::Directory { path_bytes } => path.len() < path_bytes,
            Extent::Key | Extent::Parent | Extent::Growing => true,
        };
        Ok(Value { is_partial, ..Value::directory(path.into(), members.into(), own) })
    }

    fn read(&mut self, stored: &StoredKey<'_>, inherited: Option<Value>) -> Result<Value, Excess> {
        let key = Rc::from(stored.key);
        // Below the rule, a field of an imported file may have a name like that of a file.
        let text = || {
            let text = str::from_utf8(stored.value).ok().filter(|_| stored.key.len() > self.path.len())?;
            Some(Rc::from(text.trim_start_matches('\u{feff}')))
        };
        let mut reader = ValueReader::new(&key, self.steps);
        reader.has_secrets = self.has_secrets;
        let read = reader.read(stored.value).map(|value| Value { spelling: value.spelling.or_else(text), ..value });
        match (read, inherited) {
            (Err(_), _) if self.steps.are_spent() => Err(Excess::Work),
            (Err(cause), _) => {
                let spelling = text();
                self.refuse(&key, cause);
                Ok(Value { is_key: true, spelling, ..Value::exact(ValueContent::Unreadable, &key) })
            }
            // Other APIs store a directory as an empty key.
            (_, Some(inherited)) if stored.value.is_empty() && inherited.members().is_some() => Ok(inherited),
            (Ok(value), Some(inherited)) => self.merged(&inherited, value),
            (Ok(value), None) => {
                let is_partial = stored.value.is_empty() && matches!(self.extent, Extent::Parent | Extent::Growing);
                Ok(Value { is_partial, ..value })
            }
        }
    }

    fn merged(&mut self, under: &Value, over: Value) -> Result<Value, Excess> {
        let (Some(lower), Some(upper)) = (under.members(), over.members()) else { return Ok(over) };
        self.steps.take(VALUE_STEPS * lower.len())?;
        let mut members: BTreeMap<_, _> = lower.iter().cloned().collect();
        for (name, member) in upper.iter().cloned() {
            let member = if let Some(under) = members.get(&name) { self.merged(under, member)? } else { member };
            members.insert(name, member);
        }
        Ok(Value { content: ValueContent::Object(members.into_iter().collect()), ..over })
    }

    fn refuse(&mut self, key: &Rc<[u8]>, text: String) {
        let place = String::from_utf8_lossy(key).into_owned();
        self.violations.push(Violation {
            key: Rc::clone(key),
            is_missing: false,
            place,
            text,
            level: 0,
            is_of_tag: false,
        });
    }
}
