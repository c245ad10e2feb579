//! Translates grants between messages and the rights of the state machine.
//!
//! Invariants:
//! - A right that was granted by a message is shown as the same message, or as one that means the same.

use bytes::Bytes;
use quorate_proto::v1::grant::{Access as WireAccess, What};
use quorate_proto::{Key, Path, v1};
use quorate_state::accounts::{Access, Right};
use quorate_state::command::Span;

use crate::answers::errors::{Refusal, Result};
use crate::requests::validate;

/// The smallest key. The state machine starts a range without a lower bound here.
const FIRST_KEY: &[u8] = b"\0";

/// The right that a request names.
pub fn right(grant: Option<v1::Grant>) -> Result<Right> {
    let missing = || Refusal::invalid("the grant is empty; set key, subtree, prefix, range, cluster or snapshot");
    let grant = grant.ok_or_else(missing)?;
    let access = grant.access();
    let span = match grant.what.ok_or_else(missing)? {
        What::Cluster(true) => return Ok(Right::Cluster),
        What::Snapshot(true) => return Ok(Right::Snapshot),
        What::Compact(true) => return Ok(Right::Compact),
        What::Rules(true) => return Ok(Right::Rules),
        What::Rules(false) => return Err(Refusal::invalid("rules is true or left out")),
        What::Cluster(false) | What::Snapshot(false) | What::Compact(false) => {
            return Err(Refusal::invalid("compact, cluster and snapshot are true or left out"));
        }
        What::Key(key) => Span::Key(Key::new(key)?),
        // The root is a directory, but no path.
        What::Subtree(path) if path == "/" => prefix(path.into())?,
        What::Subtree(path) => Span::Subtree(Path::new(path)?),
        What::Prefix(start) => prefix(start)?,
        What::Range(v1::KeyRange { start, end }) => validate::bounds(start, end)?,
    };
    let access = match access {
        WireAccess::Read => Access::Read,
        WireAccess::Write => Access::Write,
        WireAccess::ReadWrite => Access::ReadWrite,
        WireAccess::Unspecified => {
            return Err(Refusal::invalid("a grant on keys needs its access: READ, WRITE or READ_WRITE"));
        }
    };
    Ok(Right::Keys { span, access })
}

fn prefix(start: Bytes) -> Result<Span> {
    let end = Key::prefix_end(&start).unwrap_or_default();
    validate::bounds(start, end)
}

/// The message for a right.
pub fn wire(right: Right) -> v1::Grant {
    let (span, access) = match right {
        Right::Cluster => return v1::Grant { access: 0, what: Some(What::Cluster(true)) },
        Right::Snapshot => return v1::Grant { access: 0, what: Some(What::Snapshot(true)) },
        Right::Compact => return v1::Grant { access: 0, what: Some(What::Compact(true)) },
        Right::Rules => return v1::Grant { access: 0, what: Some(What::Rules(true)) },
        Right::Keys { span, access } => (span, access),
    };
    let access = match access {
        Access::Read => WireAccess::Read,
        Access::Write => WireAccess::Write,
        Access::ReadWrite => WireAccess::ReadWrite,
    };
    v1::Grant { access: access.into(), what: Some(keys(span)) }
}

fn keys(span: Span) -> What {
    match span {
        Span::Key(key) => What::Key(key.into_bytes()),
        Span::Subtree(path) => What::Subtree(String::from_utf8_lossy(path.as_bytes()).into_owned()),
        Span::Range { start, end } => {
            let start = if &start[..] <= FIRST_KEY { Bytes::new() } else { start };
            if Key::prefix_end(&start) == end {
                return What::Prefix(start);
            }
            What::Range(v1::KeyRange { start, end: end.unwrap_or_default() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(access: WireAccess, what: What) -> v1::Grant {
        v1::Grant { access: access.into(), what: Some(what) }
    }

    fn range(start: &'static str, end: &'static str) -> What {
        What::Range(v1::KeyRange { start: start.into(), end: end.into() })
    }

    #[test]
    fn a_grant_is_shown_as_it_was_made() {
        let same = [
            What::Key("/a/b".into()),
            What::Subtree("/a/b".into()),
            What::Prefix("/a/b".into()),
            What::Prefix(Bytes::new()),
            range("a", "c"),
            range("a", ""),
            range("", "c"),
        ];
        for what in same {
            for access in [WireAccess::Read, WireAccess::Write, WireAccess::ReadWrite] {
                let made = grant(access, what.clone());
                assert_eq!(wire(right(Some(made.clone())).unwrap()), made);
            }
        }
        for (made, shown) in [
            (range("", ""), What::Prefix(Bytes::new())),
            (range("a", "b"), What::Prefix("a".into())),
            (range("\0", "c"), range("", "c")),
            (What::Subtree("/".into()), What::Prefix("/".into())),
        ] {
            let read = |what| grant(WireAccess::Read, what);
            assert_eq!(wire(right(Some(read(made))).unwrap()), read(shown));
        }
        for what in [What::Cluster(true), What::Snapshot(true), What::Compact(true), What::Rules(true)] {
            let made = grant(WireAccess::Unspecified, what);
            assert_eq!(wire(right(Some(made.clone())).unwrap()), made);
        }
    }

    #[test]
    fn a_grant_that_means_nothing_is_refused_with_the_reason() {
        let read = |what| Some(grant(WireAccess::Read, what));
        for (made, words) in [
            (None, "empty"),
            (Some(v1::Grant::default()), "empty"),
            (Some(grant(WireAccess::Unspecified, What::Key("a".into()))), "READ_WRITE"),
            (Some(v1::Grant { access: 99, what: Some(What::Key("a".into())) }), "READ_WRITE"),
            (read(What::Cluster(false)), "left out"),
            (read(What::Key(Bytes::new())), "empty"),
            (read(What::Subtree("a".into())), "\"/a\""),
            (read(What::Prefix(vec![b'a'; 17_000].into())), "17000 bytes"),
            (read(range("b", "a")), "before it starts"),
        ] {
            let refusal = right(made).unwrap_err();
            assert!(refusal.message.contains(words), "{words:?}: {}", refusal.message);
        }
    }
}
