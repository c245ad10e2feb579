//! The keys and the kinds of change that a watch wants.
//!
//! Invariants:
//! - Children are paths: other keys are not in the tree. A subtree has the keys that a delete of the subtree deletes:
//!   every key that begins with its path and a `/`.
//! - A watch without puts misses no end of a key. One command may delete a key and create it again, which is one put.
//!   Such a watch gets this put as a delete, because the holder of a lock learns of its loss in this way.

use bytes::Bytes;
use quorate_proto::{Key, Path, Revision};
use quorate_state::command::Span;
use quorate_state::outcome::{Change, ChangeKind};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    Key(Key),
    /// The direct children of a directory, which is a path or `/`.
    Children(Bytes),
    /// A path and every key that begins with it and a `/`. `/` means every key that begins with `/`.
    Subtree(Bytes),
    /// `start <= key < end`. `None`: the range has no end.
    Range {
        start: Bytes,
        end: Option<Bytes>,
    },
    /// The keys of all these scopes, which must not overlap.
    AnyOf(Vec<Self>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interest {
    pub scope: Scope,
    pub puts: bool,
    pub deletes: bool,
}

impl Scope {
    pub fn holds(&self, key: &Key) -> bool {
        match self {
            Self::Key(wanted) => wanted == key,
            Self::Children(directory) => Path::of(key).is_some_and(|path| path.parent() == &directory[..]),
            Self::Subtree(top) => below(key.as_bytes(), top),
            Self::Range { start, end } => {
                key.as_bytes() >= &start[..] && end.as_ref().is_none_or(|end| key.as_bytes() < &end[..])
            }
            Self::AnyOf(scopes) => scopes.iter().any(|scope| scope.holds(key)),
        }
    }

    /// The keys that a client must be able to read if it watches this scope. For the children of a directory, these are
    /// all keys below it, because rights know only keys and ranges.
    pub fn spans(&self) -> Vec<Span> {
        match self {
            Self::Key(key) => vec![Span::Key(key.clone())],
            Self::Children(directory) => vec![Span::below(directory)],
            Self::Subtree(top) => Key::new(top.clone()).map(Span::Key).into_iter().chain([Span::below(top)]).collect(),
            Self::Range { start, end } => vec![Span::Range { start: start.clone(), end: end.clone() }],
            Self::AnyOf(scopes) => scopes.iter().flat_map(Self::spans).collect(),
        }
    }
}

impl Interest {
    /// Whether this kind of change is wanted, whatever its key is.
    pub fn wants_kind(&self, change: &Change) -> bool {
        match change.kind {
            ChangeKind::Put { .. } => self.puts || (self.deletes && is_recreation(change)),
            ChangeKind::Delete { .. } => self.deletes,
        }
    }

    pub fn wants(&self, change: &Change) -> bool {
        self.wants_kind(change) && self.scope.holds(&change.key)
    }
}

/// Whether a put has replaced a key by a new one of the same name.
pub(super) fn is_recreation(change: &Change) -> bool {
    let ChangeKind::Put { meta, .. } = &change.kind else { return false };
    change.previous != Revision::ZERO && meta.create_revision == meta.mod_revision
}

fn below(key: &[u8], top: &[u8]) -> bool {
    let top = top.strip_suffix(b"/").unwrap_or(top);
    key.strip_prefix(top).is_some_and(|rest| rest.first().is_none_or(|next| *next == b'/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(scope: &Scope, key: &str) -> bool {
        scope.holds(&Key::new(key.to_owned()).unwrap())
    }

    #[test]
    fn scopes_have_the_right_keys() {
        let children = || Scope::Children("/a".into());
        assert!(holds(&children(), "/a/b") && !holds(&children(), "/a/b/c") && !holds(&children(), "/a"));
        let subtree = || Scope::Subtree("/a".into());
        assert!(holds(&subtree(), "/a") && holds(&subtree(), "/a/b/c") && !holds(&subtree(), "/ab"));
        assert!(holds(&subtree(), "/a//b") && holds(&subtree(), "/a/"), "not paths, but deleted with the subtree");
        let all = || Scope::Subtree("/".into());
        assert!(holds(&all(), "/a") && holds(&all(), "//") && holds(&all(), "/") && !holds(&all(), "a"));
        assert!(holds(&Scope::Children("/".into()), "/a") && !holds(&Scope::Children("/".into()), "/a/b"));
        let range = || Scope::Range { start: "b".into(), end: Some("d".into()) };
        assert!(holds(&range(), "b") && holds(&range(), "cc") && !holds(&range(), "d") && !holds(&range(), "a"));
        assert!(holds(&Scope::Range { start: "b".into(), end: None }, "zz"));
        let any = || Scope::AnyOf(vec![subtree(), range()]);
        assert!(holds(&any(), "/a/b") && holds(&any(), "c") && !holds(&any(), "/b"));
    }

    #[test]
    fn a_watch_needs_rights_on_all_keys_that_it_may_report() {
        let range = |start: &'static str, end: &'static str| Span::Range { start: start.into(), end: Some(end.into()) };
        let key = |text: &'static str| Key::new(text).unwrap();
        assert_eq!(Scope::Key(key("/a")).spans(), [Span::Key(key("/a"))]);
        assert_eq!(Scope::Children("/a".into()).spans(), [range("/a/", "/a0")]);
        assert_eq!(Scope::Subtree("/a".into()).spans(), [Span::Key(key("/a")), range("/a/", "/a0")]);
        assert_eq!(Scope::Subtree("/".into()).spans(), [Span::Key(key("/")), range("/", "0")]);
        let open = || Scope::Range { start: "b".into(), end: None };
        let any = Scope::AnyOf(vec![Scope::Children("/".into()), open()]);
        assert_eq!(any.spans(), [range("/", "0"), Span::Range { start: "b".into(), end: None }]);
    }
}
