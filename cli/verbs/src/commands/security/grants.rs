//! How people write grants: a right, and the keys that it is for.
//!
//! | keys | meaning |
//! |---|---|
//! | `/a/b` | one key |
//! | `/a/b/` | a path and everything below it |
//! | `/a/b*` | all keys that start with `/a/b` |
//! | `/a../b` | the keys from `/a` to before `/b` |
//! | `a/` | all keys that start with `a/`, such as those of the lock `a` |
//!
//! Invariants:
//! - A grant is printed as it can be typed.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use quorate::{Access, Grant, KeySet, Path};
use serde_json::{Value as Json, json};

use crate::candidates;
use crate::failure::Failure;
use crate::output::printable;
use crate::render;

pub const HELP: &str = "\
KEYS are one key (/a/b), a path with everything below it (/a/b/), all keys with a prefix (/a/b*), or a \
range (/a../b, without /b). Locks, elections and services are keys too: the lock backup needs backup/, and \
services are below /services/.";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Right {
    /// Read and watch keys
    Read,
    /// Write and delete keys
    Write,
    /// Both
    ReadWrite,
    /// Change members and settings, and compact history
    Cluster,
    /// Save snapshots, which have all keys
    Snapshot,
    /// Compact history
    Compact,
    /// Change the team's rules of each subtree that the role may read and write
    Rules,
}

#[derive(Debug, Args)]
pub struct GrantArgs {
    /// The kind of access
    #[arg(value_enum)]
    pub right: Right,
    /// The keys, for read and write
    #[arg(add = candidates::keys())]
    pub keys: Option<OsString>,
    /// KEYS is one key, whatever it ends with
    #[arg(long, requires = "keys", group = "form")]
    pub exact: bool,
    /// KEYS is a range, also if only one of its ends begins with /
    #[arg(long, requires = "keys", group = "form")]
    pub range: bool,
    /// The two dots in KEYS are a part of a name
    #[arg(long, requires = "keys", group = "form")]
    pub no_range: bool,
}

impl GrantArgs {
    /// Like [`Self::grant`], but refuses a range that is probably a name with two dots, and covers far too many keys.
    pub fn new_grant(self) -> Result<Grant, Failure> {
        let is_meant = self.range;
        let grant = self.grant()?;
        let Grant::Keys(_, KeySet::Range { start, end }) = &grant else { return Ok(grant) };
        if is_meant || !is_doubtful(start, end) {
            return Ok(grant);
        }
        let (start, end) = (printable(start), printable(end));
        let directory = start.rfind('/').map_or("", |last| &start[..=last]);
        Err(Failure::Usage(format!(
            "{start}..{end} would be all keys from {start} to before {end}, which is no path; for the name with two \
             dots, write '{start}..{end}' --no-range; for a range of paths, write '{start}..{directory}{end}'; if you \
             mean it as it is, add --range"
        )))
    }

    pub fn grant(self) -> Result<Grant, Failure> {
        let access = match self.right {
            Right::Cluster | Right::Snapshot | Right::Compact | Right::Rules if self.keys.is_some() => {
                return Err(Failure::Usage(
                    "compact, cluster, rules and snapshot are rights without keys; leave out KEYS".to_owned(),
                ));
            }
            Right::Cluster => return Ok(Grant::Cluster),
            Right::Snapshot => return Ok(Grant::Snapshot),
            Right::Compact => return Ok(Grant::Compact),
            Right::Rules => return Ok(Grant::Rules),
            Right::Read => Access::Read,
            Right::Write => Access::Write,
            Right::ReadWrite => Access::ReadWrite,
        };
        let keys = self.keys.map(OsString::into_vec).filter(|keys| !keys.is_empty());
        let missing = || Failure::Usage("name the KEYS, such as /config/ for everything below /config".to_owned());
        let keys = keys.ok_or_else(missing)?;
        let keys = match (self.exact, self.no_range) {
            (true, _) => KeySet::key(keys),
            (false, true) => without_range(&keys)?,
            (false, false) => key_set(&keys)?,
        };
        Ok(Grant::keys(access, keys))
    }
}

fn key_set(typed: &[u8]) -> Result<KeySet, Failure> {
    if let Some(dots) = typed.windows(2).position(|pair| pair == b"..") {
        return Ok(KeySet::range(&typed[..dots], &typed[dots + 2..]));
    }
    without_range(typed)
}

/// Whether a range leads from a path to a key that is none. It then includes all later paths.
fn is_doubtful(start: &[u8], end: &[u8]) -> bool {
    start.starts_with(b"/") && !end.is_empty() && !end.starts_with(b"/")
}

fn without_range(typed: &[u8]) -> Result<KeySet, Failure> {
    match typed {
        [prefix @ .., b'*'] => Ok(KeySet::prefix(prefix)),
        // Only paths have a subtree. Other names have the keys that begin with them and a `/`.
        [path @ .., b'/'] => Ok(match Path::new(Bytes::copy_from_slice(path)) {
            Ok(path) => KeySet::subtree(String::from_utf8_lossy(path.as_bytes())),
            Err(error) if path.starts_with(b"/") => {
                let advice = format!("for all keys that start so, write '{}*'", printable(typed));
                return Err(Failure::Usage(format!("{error}; {advice}")));
            }
            Err(_) => KeySet::prefix(typed),
        }),
        key => Ok(KeySet::key(key)),
    }
}

/// The right and the keys of a grant.
pub fn texts(grant: &Grant) -> (&'static str, String) {
    match grant {
        Grant::Keys(access, keys) => (access_text(*access), keys_text(keys)),
        Grant::Cluster => ("cluster", "-".to_owned()),
        Grant::Snapshot => ("snapshot", "-".to_owned()),
        Grant::Compact => ("compact", "-".to_owned()),
        Grant::Rules => ("rules", "-".to_owned()),
        _ => ("unknown", "-".to_owned()),
    }
}

fn access_text(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "read-write",
    }
}

/// Says in words which keys a range has, because it may be a mistake.
pub fn range_in_words(grant: &Grant) -> Option<String> {
    let Grant::Keys(_, KeySet::Range { start, end }) = grant else { return None };
    let start = if start.is_empty() { "the first one".to_owned() } else { printable(start) };
    let end = if end.is_empty() { "the last one".to_owned() } else { format!("before {}", printable(end)) };
    Some(format!("all keys from {start} to {end}"))
}

fn keys_text(keys: &KeySet) -> String {
    let flag = |name: &[u8]| if name.windows(2).any(|pair| pair == b"..") { " --no-range" } else { "" };
    match keys {
        KeySet::Key(key) => {
            let is_plain = key_set(key).is_ok_and(|read| read == *keys);
            if is_plain { printable(key) } else { format!("{} --exact", printable(key)) }
        }
        KeySet::Subtree(path) => format!("{}/{}", printable(path.as_bytes()), flag(path.as_bytes())),
        KeySet::Prefix(prefix) => format!("{}*{}", printable(prefix), flag(prefix)),
        KeySet::Range { start, end } if is_doubtful(start, end) => {
            format!("{}..{} --range", printable(start), printable(end))
        }
        KeySet::Range { start, end } => format!("{}..{}", printable(start), printable(end)),
        _ => "unknown".to_owned(),
    }
}

pub fn json_of(grant: &Grant) -> Json {
    let (right, _) = texts(grant);
    let object = json!({"right": right});
    match grant {
        Grant::Keys(_, KeySet::Key(key)) => render::with_bytes([("key", &key[..])], object),
        Grant::Keys(_, KeySet::Subtree(path)) => render::with_bytes([("subtree", path.as_bytes())], object),
        Grant::Keys(_, KeySet::Prefix(prefix)) => render::with_bytes([("prefix", &prefix[..])], object),
        Grant::Keys(_, KeySet::Range { start, end }) => {
            render::with_bytes([("start", &start[..]), ("end", &end[..])], object)
        }
        _ => object,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(right: Right, keys: Option<&str>, exact: bool) -> Result<Grant, Failure> {
        GrantArgs { right, keys: keys.map(OsString::from), exact, range: false, no_range: false }.grant()
    }

    #[test]
    fn keys_are_printed_as_they_are_typed() {
        for (typed, expected) in [
            ("/a/b", KeySet::key("/a/b")),
            ("/a/b/", KeySet::subtree("/a/b")),
            ("/a/b*", KeySet::prefix("/a/b")),
            ("*", KeySet::prefix("")),
            ("/a../b", KeySet::range("/a", "/b")),
            ("/a..", KeySet::range("/a", "")),
            ("plain", KeySet::key("plain")),
        ] {
            let read = grant(Right::ReadWrite, Some(typed), false).unwrap();
            assert_eq!(read, Grant::keys(Access::ReadWrite, expected));
            assert_eq!(texts(&read), ("read-write", typed.to_owned()));
        }
        let root = grant(Right::Read, Some("/"), false).unwrap();
        assert_eq!((texts(&root).1.as_str(), json_of(&root)), ("/*", json!({"right": "read", "prefix": "/"})));
        let exact = grant(Right::Write, Some("a*"), true).unwrap();
        assert_eq!((&exact, texts(&exact).1.as_str()), (&Grant::keys(Access::Write, KeySet::key("a*")), "a* --exact"));
    }

    #[test]
    fn only_rights_on_keys_have_keys() {
        assert_eq!(grant(Right::Cluster, None, false).unwrap(), Grant::Cluster);
        assert_eq!(grant(Right::Snapshot, None, false).unwrap(), Grant::Snapshot);
        assert_eq!(texts(&grant(Right::Rules, None, false).unwrap()), ("rules", "-".to_owned()));
        assert_eq!(grant(Right::Rules, Some("/a/"), false).unwrap_err().exit_code(), 2);
        for (right, keys) in
            [(Right::Cluster, Some("/a")), (Right::Read, None), (Right::Read, Some("")), (Right::Read, Some("/a//"))]
        {
            assert_eq!(grant(right, keys, false).unwrap_err().exit_code(), 2, "{right:?} {keys:?}");
        }
    }
}
