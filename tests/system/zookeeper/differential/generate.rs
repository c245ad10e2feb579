//! Random steps that collide: they use few paths, low versions, and the sequential names that come next.
//!
//! Invariants:
//! - A sequence depends only on its seed.
//! - No timer changes the tree: each TTL is long, and the container never loses a child.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_zookeeper_wire::permission::{ADMIN, ALL, CREATE, DELETE, READ, WRITE};
use quorate_zookeeper_wire::{Acl, Create, CreateOp, Mode, Op, ReadItem, Request, Watches, WriteItem};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::step::{Action, BASE, LAST_SEEN, SESSIONS, Step};

/// Paths below the base. As keys, `/a-é` sorts between `/a` and its children.
const PATHS: [&str; 13] = ["", "/a", "/a", "/a", "/b", "/b", "/a/x", "/a/x", "/a/y", "/a/x/z", "/b/x", "/a-é", "/..a"];
const NUMBERED: [&str; 5] = ["/a/s0000000000", "/a/s0000000001", "/a/s0000000002", "/a/0000000001", "/b/s0000000000"];
const PREFIXES: [&str; 7] = ["/a/s", "/a/s", "/a/s", "/a/", "/b/s", "/", "/a/."];
const BAD_PATHS: [&str; 13] = [
    "/",
    "//a",
    "/a/",
    "/a//x",
    "/a/.",
    "/a/..",
    "/./a",
    "/a/\0",
    "/no/\0",
    "/\u{1}",
    "/a/\u{9f}",
    "/a/\u{fff0}",
    "/\u{f8ff}/x",
];
const CONTAINER: &str = "/box";
const IN_CONTAINER: &str = "/box/x";

const DATA: [Option<&[u8]>; 6] = [None, Some(b""), Some(b"x"), Some(b"yy"), Some(b"\0\xff"), Some(b"x")];
const TTL_MS_MAX: i64 = (1 << 40) - 1;

const LOGINS: [&str; 5] = ["ann:one", "ann:one", "bob:two", "ann:wrong", "no colon"];
/// The scheme and the id of valid entries. The digests are those of `ann:one` and `bob:two`.
const IDS: [(&str, &str); 13] = [
    ("world", "anyone"),
    ("world", "anyone"),
    ("world", "anyone"),
    ("digest", "ann:grDcJ7OS1jCu/cG2TyJHw/I9L8o="),
    ("digest", "bob:yqVrLFrvoaI9z9fohteaNPJvRu8="),
    ("auth", ""),
    ("auth", "ignored"),
    ("ip", "127.0.0.1"),
    ("ip", "127.9.9.9/8"),
    ("ip", "127.0.0.2/31"),
    ("ip", "::1/128"),
    ("sasl", "ann"),
    ("x509", "CN=ann"),
];
const BAD_IDS: [(&str, &str); 9] = [
    ("world", "ann"),
    ("digest", "ann"),
    ("digest", "ann:"),
    ("digest", "a:b:c"),
    ("ip", "127.0.0"),
    ("ip", "127.0.0.1/33"),
    ("super", ""),
    ("unknown", "x"),
    ("", ""),
];
const PERMISSIONS: [i32; 10] =
    [ALL, ALL, READ, ADMIN, 0, ALL & !READ, ALL & !WRITE, ALL & !CREATE, ALL & !DELETE, ALL & !ADMIN];

struct Generator {
    random: StdRng,
    /// Half of the sequences have only open ACLs, so that most of their writes succeed.
    has_acls: bool,
    /// The disconnected sessions, in the order of their return.
    away: VecDeque<usize>,
}

pub fn sequence(seed: u64) -> Vec<Step> {
    let mut generator =
        Generator { random: StdRng::seed_from_u64(seed), has_acls: seed % 2 == 1, away: VecDeque::new() };
    let parents = ["", "/a"].map(|path| Request::Create(Create::new(below(path), None, Mode::Persistent)));
    let mut steps = vec![Step { session: 0, action: Action::Send(parents.into()) }];
    for session in 0..SESSIONS {
        steps.push(Step { session, action: Action::Send(generator.some(1..4, Generator::watch)) });
    }
    steps.extend(generator.some(20..70, Generator::step));
    steps.push(Step { session: 1, action: Action::Send(whole_tree()) });
    steps.extend((0..SESSIONS).map(|session| Step::send(session, Request::CloseSession)));
    steps
}

pub fn below(path: &str) -> String {
    format!("{BASE}{path}")
}

fn whole_tree() -> Vec<Request> {
    let paths: BTreeSet<String> = PATHS.into_iter().chain(NUMBERED).map(below).collect();
    let reads = |path: String| {
        let (data, children) = (path.clone(), path.clone());
        [
            Request::GetData { path: data, watch: false },
            Request::GetChildren2 { path: children, watch: false },
            Request::GetAcl { path },
        ]
    };
    paths.into_iter().flat_map(reads).collect()
}

impl Generator {
    fn step(&mut self) -> Step {
        if self.one_in(4)
            && let Some(session) = self.away.pop_front()
        {
            return Step::send(session, self.set_watches());
        }
        let present: Vec<usize> = (0..SESSIONS).filter(|session| !self.away.contains(session)).collect();
        let session = self.pick(&present);
        let action = match self.random.random_range(0..100) {
            0..12 => Action::Send(self.some(2..12, Self::request)),
            12..16 if present.len() > 1 => {
                self.away.push_back(session);
                Action::Disconnect
            }
            16 => Action::Move,
            17..19 => Action::Send([self.some(0..3, Self::request), vec![Request::CloseSession]].concat()),
            19..22 => self.damaged(),
            22..30 if self.has_acls => Action::Send(vec![self.login()]),
            // ZooKeeper checks a write against the old ACL while a `setACL` is in flight. So this one ends its burst.
            30..42 if self.has_acls => {
                let set = Request::SetAcl { path: self.path(), acl: self.acl(), aversion: self.version() };
                Action::Send([self.some(0..2, Self::request), vec![set]].concat())
            }
            _ => Action::Send(vec![self.request()]),
        };
        Step { session, action }
    }

    /// A request that may be part of a burst. ZooKeeper answers the others ahead of its queue.
    fn request(&mut self) -> Request {
        match self.random.random_range(0..100) {
            0..37 => self.change().into(),
            // The operation and the mode disagree. Inside a multi, ZooKeeper has other answers to that.
            37 => {
                let ttl = CreateOp::Ttl { ttl_ms: 3_600_000 };
                let (op, mode) =
                    self.pick(&[(ttl, 0), (ttl, 4), (ttl, 7), (CreateOp::Create, 5), (CreateOp::Create2, 6)]);
                Request::Create(Create { op, mode, ..self.create() })
            }
            38..52 => Request::Multi(self.multi()),
            52..70 => self.watch(),
            70..75 => {
                let (path, kind) = (self.path(), self.pick(&[1, 2, 2, 3, 3, 3, 4, 5, 4, 5, 0]));
                if self.one_in(2) {
                    Request::CheckWatches { path, kind }
                } else {
                    Request::RemoveWatches { path, kind }
                }
            }
            _ => self.read(),
        }
    }

    fn read(&mut self) -> Request {
        let (path, watch) = (self.path(), false);
        match self.random.random_range(0..16) {
            0 | 1 => Request::Exists { path, watch },
            2 | 3 => Request::GetData { path, watch },
            4 => Request::GetChildren { path, watch },
            5 | 6 => Request::GetChildren2 { path, watch },
            7 | 8 => Request::GetAcl { path },
            9 => Request::GetAllChildrenNumber { path },
            10 | 11 => {
                let other = self.pick(&["", "/", " ", "/ba", "b"]).to_owned();
                Request::GetEphemerals { prefix: if self.one_in(2) { path } else { other } }
            }
            12 | 13 => Request::MultiRead(self.some(0..5, Self::read_item)),
            14 => Request::Sync { path },
            _ => self.pick(&[Request::Ping, Request::WhoAmI]),
        }
    }

    fn read_item(&mut self) -> ReadItem {
        let path = self.path();
        if self.one_in(2) { ReadItem::GetData { path } } else { ReadItem::GetChildren { path } }
    }

    fn watch(&mut self) -> Request {
        let (path, watch) = (self.path(), true);
        match self.random.random_range(0..14) {
            0..3 => Request::Exists { path, watch },
            3..6 => Request::GetData { path, watch },
            6 | 7 => Request::GetChildren { path, watch },
            8 | 9 => Request::GetChildren2 { path, watch },
            10 => Request::AddWatch { path: below(""), mode: 1 },
            _ => Request::AddWatch { path, mode: self.pick(&[0, 0, 0, 0, 0, 1, 1, 1, 2]) },
        }
    }

    fn set_watches(&mut self) -> Request {
        let zxid = self.pick(&[LAST_SEEN, LAST_SEEN, LAST_SEEN, LAST_SEEN, 0, i64::MAX]);
        let [data, exist, child] = [(); 3].map(|()| self.some(0..4, Self::path));
        let one_shot = Watches { zxid, data, exist, child, ..Watches::default() };
        if self.one_in(2) {
            return Request::SetWatches(one_shot);
        }
        let [persistent, recursive] = [(); 2].map(|()| self.some(0..3, Self::path));
        Request::SetWatches2(Watches { persistent, recursive, ..one_shot })
    }

    fn change(&mut self) -> WriteItem {
        match self.random.random_range(0..10) {
            0..5 => WriteItem::Create(self.create()),
            5..8 => WriteItem::SetData { path: self.path(), data: self.data(), version: self.version() },
            _ => WriteItem::Delete { path: self.path(), version: self.version() },
        }
    }

    fn multi(&mut self) -> Vec<WriteItem> {
        if self.one_in(2) {
            return self.history_of_one_node();
        }
        self.some(0..4, |generator| {
            let check = WriteItem::Check { path: generator.path(), version: generator.version() };
            if generator.one_in(4) { check } else { generator.change() }
        })
    }

    /// Items that all succeed if the first one does, and if the node has no children.
    fn history_of_one_node(&mut self) -> Vec<WriteItem> {
        let (path, mut exists) = (below(self.pick(&["/a", "/b", "/a/x", "/a/y", "/a-é"])), self.one_in(3));
        self.some(2..6, |generator| {
            let (path, data, version) = (path.clone(), generator.data(), -1);
            let mode = generator.pick(&[Mode::Persistent, Mode::Persistent, Mode::Ephemeral]);
            let item = match generator.random.random_range(0..8) {
                _ if !exists => {
                    WriteItem::Create(Create { acl: generator.create_acl(), ..Create::new(path, data, mode) })
                }
                0..3 => WriteItem::SetData { path, data, version },
                3 => WriteItem::Check { path, version: generator.version() },
                4 => WriteItem::Create(Create::new(path + "/s", data, Mode::Sequential)),
                _ => WriteItem::Delete { path, version },
            };
            exists = !matches!(item, WriteItem::Delete { .. });
            item
        })
    }

    fn create(&mut self) -> Create {
        let op = self.pick(&[CreateOp::Create, CreateOp::Create2]);
        let ttl = CreateOp::Ttl { ttl_ms: self.pick(&[3_600_000, 3_600_000, TTL_MS_MAX, TTL_MS_MAX + 1, 0, -1]) };
        let prefix = if self.one_in(8) { self.path() } else { below(self.pick(&PREFIXES)) };
        // A number after the base itself would come from the root, which all sequences share.
        let prefix = if prefix == BASE { below("/") } else { prefix };
        let (op, mode, path) = match self.random.random_range(0..40) {
            0..14 => (op, 0, self.path()),
            14..20 => (op, 1, self.path()),
            20..25 => (op, 2, prefix),
            25..30 => (op, 3, prefix),
            30 | 31 => (CreateOp::Container, 4, below(CONTAINER)),
            32 => (op, 0, below(IN_CONTAINER)),
            33..36 => (ttl, 5, self.path()),
            36 | 37 => (ttl, 6, prefix),
            _ => (op, self.pick(&[7, -1]), self.path()),
        };
        Create { op, path, data: self.data(), acl: self.create_acl(), mode }
    }

    fn create_acl(&mut self) -> Vec<Acl> {
        if self.has_acls && self.one_in(3) { self.acl() } else { Acl::open() }
    }

    fn acl(&mut self) -> Vec<Acl> {
        if self.one_in(20) {
            return Vec::new();
        }
        let mut acl = self.some(1..4, |generator| {
            let (scheme, id) = if generator.one_in(15) { generator.pick(&BAD_IDS) } else { generator.pick(&IDS) };
            Acl::new(generator.pick(&PERMISSIONS), scheme, id)
        });
        if self.one_in(5) {
            acl.push(acl[0].clone());
        }
        acl
    }

    fn login(&mut self) -> Request {
        let scheme = if self.one_in(8) { self.pick(&["ip", "unknown", "world", "sasl"]) } else { "digest" };
        Request::Auth { scheme: scheme.to_owned(), credentials: self.pick(&LOGINS).into() }
    }

    fn damaged(&mut self) -> Action {
        let (path, text) = (self.path(), String::new);
        match self.random.random_range(0..10) {
            0..4 => match self.request() {
                // These have no record.
                request @ (Request::Ping | Request::WhoAmI) => Action::Padded(request),
                request => Action::Cut(request, self.random.random_range(1..30)),
            },
            4 => Action::Padded(self.request()),
            5 => Action::SentAs(Request::Multi(vec![self.change()]), Op::MultiRead),
            6 => Action::SentAs(Request::MultiRead(vec![self.read_item()]), Op::Multi),
            7 => Action::Send(vec![Request::Unknown { op: self.pick(&[0, 10, 23, 108, -1, 9_999]) }]),
            8 => Action::Send(vec![Request::Check { path, version: -1 }]),
            _ => Action::Send(vec![Request::Reconfig {
                joining: text(),
                leaving: "9".into(),
                members: text(),
                config_id: -1,
            }]),
        }
    }

    fn path(&mut self) -> String {
        match self.random.random_range(0..100) {
            0..4 => below(self.pick(&BAD_PATHS)),
            4 => self.pick(&["a", "a/b"]).to_owned(),
            5..17 => below(self.pick(&NUMBERED)),
            17 | 18 => below(CONTAINER),
            _ => below(self.pick(&PATHS)),
        }
    }

    fn data(&mut self) -> Option<Bytes> {
        self.pick(&DATA).map(Bytes::from_static)
    }

    fn version(&mut self) -> i32 {
        self.pick(&[-1, -1, -1, -1, -1, -1, 0, 0, 0, 1, 1, 2, -2])
    }

    fn some<T>(&mut self, count: std::ops::Range<usize>, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.random.random_range(count)).map(|_| one(self)).collect()
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all.choose(&mut self.random).expect("a choice").clone()
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }
}
