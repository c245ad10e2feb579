//! How people write grants: a right, and the keys that it is for.
//!
//! | keys | meaning |
//! |---|---|
//! | `/a/b` | one key |
//! | `/a/b/` | a path and everything below it |
//! | `/a/b*` | all keys that start with `/a/b` |
//! | `/a../b` | the keys from `/a` to before `/b` |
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
range (/a../b, without /b). Locks, elections and services are keys too: services are below /services/.";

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
    #[arg(long, requires = "keys")]
    pub exact: bool,
}

impl GrantArgs {
    pub fn grant(self) -> Result<Grant, Failure> {
        let access = match self.right {
            Right::Cluster | Right::Snapshot if self.keys.is_some() => {
                return Err(Failure::Usage("cluster and snapshot are rights without keys; leave out KEYS".to_owned()));
            }
            Right::Cluster => return Ok(Grant::Cluster),
            Right::Snapshot => return Ok(Grant::Snapshot),
            Right::Read => Access::Read,
            Right::Write => Access::Write,
            Right::ReadWrite => Access::ReadWrite,
        };
        let keys = self.keys.map(OsString::into_vec).filter(|keys| !keys.is_empty());
        let missing = || Failure::Usage("name the KEYS, such as /config/ for everything below /config".to_owned());
        let keys = keys.ok_or_else(missing)?;
        let keys = if self.exact { KeySet::key(keys) } else { key_set(&keys)? };
        Ok(Grant::keys(access, keys))
    }
}

fn key_set(typed: &[u8]) -> Result<KeySet, Failure> {
    if let Some(dots) = typed.windows(2).position(|pair| pair == b"..") {
        return Ok(KeySet::range(&typed[..dots], &typed[dots + 2..]));
    }
    match typed {
        b"/" => Ok(KeySet::prefix("/")),
        [prefix @ .., b'*'] => Ok(KeySet::prefix(prefix)),
        [path @ .., b'/'] => {
            let path = Path::new(Bytes::copy_from_slice(path)).map_err(|error| Failure::Usage(error.to_string()))?;
            Ok(KeySet::subtree(String::from_utf8_lossy(path.as_bytes())))
        }
        key => Ok(KeySet::key(key)),
    }
}

/// The right and the keys of a grant.
pub fn texts(grant: &Grant) -> (&'static str, String) {
    match grant {
        Grant::Keys(access, keys) => (access_text(*access), keys_text(keys)),
        Grant::Cluster => ("cluster", "-".to_owned()),
        Grant::Snapshot => ("snapshot", "-".to_owned()),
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

fn keys_text(keys: &KeySet) -> String {
    match keys {
        KeySet::Key(key) => {
            let is_plain = key_set(key).is_ok_and(|read| read == *keys);
            if is_plain { printable(key) } else { format!("{} --exact", printable(key)) }
        }
        KeySet::Subtree(path) => format!("{}/", printable(path.as_bytes())),
        KeySet::Prefix(prefix) => format!("{}*", printable(prefix)),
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
        GrantArgs { right, keys: keys.map(OsString::from), exact }.grant()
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
        for (right, keys) in
            [(Right::Cluster, Some("/a")), (Right::Read, None), (Right::Read, Some("")), (Right::Read, Some("a/"))]
        {
            assert_eq!(grant(right, keys, false).unwrap_err().exit_code(), 2, "{right:?} {keys:?}");
        }
    }
}
