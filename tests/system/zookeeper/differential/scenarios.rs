//! Fixed sequences: the nodes outside a base, and the habits of large programs.

use bytes::Bytes;
use quorate_zookeeper_wire::permission::{ALL, CREATE, DELETE, READ};
use quorate_zookeeper_wire::{Acl, Create, Mode, REQUEST_BYTES_MAX, ReadItem, Request, Watches, WriteItem};

use super::generate::below;
use super::step::{Action, LAST_SEEN, Step};

type Scenario = (&'static str, fn() -> Vec<Step>);

/// The first two need servers that no other sequence has used.
pub const SCENARIOS: [Scenario; 10] = [
    ("the reserved nodes", reserved_nodes),
    ("the root", root),
    ("a broker of Kafka", broker),
    ("the fence of Hadoop's resource manager", fence),
    ("a long queue", queue),
    ("a watch on a bad path", bad_path),
    ("the largest request", largest_request),
    ("a multi of many small items", long_multi),
    ("watchers with different logins", watchers),
    ("odd paths", odd_paths),
];

fn create(path: &str, mode: Mode) -> WriteItem {
    WriteItem::Create(Create::new(path, None, mode))
}

fn set(path: &str, data: &'static str, version: i32) -> WriteItem {
    WriteItem::SetData { path: path.to_owned(), data: Some(data.into()), version }
}

fn delete(path: &str) -> WriteItem {
    WriteItem::Delete { path: path.to_owned(), version: -1 }
}

fn one_by_one(session: usize, requests: impl IntoIterator<Item = Request>) -> Vec<Step> {
    requests.into_iter().map(|request| Step::send(session, request)).collect()
}

/// Each read of a node. Those that can set a watch do so.
fn reads(path: &str) -> Vec<Request> {
    let (path, watch) = (|| path.to_owned(), true);
    vec![
        Request::Exists { path: path(), watch },
        Request::GetData { path: path(), watch },
        Request::GetChildren { path: path(), watch },
        Request::GetChildren2 { path: path(), watch },
        Request::GetAcl { path: path() },
        Request::GetAllChildrenNumber { path: path() },
        Request::MultiRead(vec![ReadItem::GetData { path: path() }, ReadItem::GetChildren { path: path() }]),
    ]
}

fn reserved_nodes() -> Vec<Step> {
    let paths = ["/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
    let mut requests: Vec<Request> = paths.into_iter().chain(["/zookeeper/none"]).flat_map(reads).collect();
    for path in paths {
        requests.extend([delete(path).into(), create(path, Mode::Persistent).into()]);
        requests.push(Request::CheckWatches { path: path.to_owned(), kind: 2 });
    }
    requests.extend([set(paths[1], "x", -1), create("/zookeeper/config/x", Mode::Persistent)].map(Request::from));
    let all = || paths.map(str::to_owned).to_vec();
    requests.push(Request::SetWatches(Watches {
        zxid: 0,
        data: all(),
        exist: all(),
        child: all(),
        ..Watches::default()
    }));
    one_by_one(0, requests)
}

fn root() -> Vec<Step> {
    // For the empty path, ZooKeeper counts the root among its own descendants.
    let of_empty_path = reads("").into_iter().filter(|read| !matches!(read, Request::GetAllChildrenNumber { .. }));
    let mut steps = one_by_one(1, reads("/").into_iter().chain(of_empty_path));
    steps.push(Step::send(2, Request::AddWatch { path: "/".to_owned(), mode: 1 }));
    for change in [
        delete("/"),
        create("/", Mode::Persistent),
        create("", Mode::Persistent),
        set("", "x", -1),
        create("/", Mode::Sequential),
        create("/s", Mode::EphemeralSequential),
        create("/zookeeper-not", Mode::Persistent),
        create("/😀", Mode::Persistent),
        set("/", "x", 1),
        set("/", "x", 0),
        set("/", "y", 1),
        delete("/0000000000"),
    ] {
        steps.push(Step::send(0, change.into()));
        steps.push(Step { session: 1, action: Action::Send(reads("/")) });
    }
    let set_acl = |acl, aversion| Request::SetAcl { path: "/".to_owned(), acl, aversion };
    let no_create = vec![Acl::anyone(ALL & !CREATE)];
    steps
        .extend(one_by_one(0, [set_acl(no_create, 0), create("/x", Mode::Persistent).into(), set_acl(Acl::open(), 1)]));
    steps.push(Step::send(0, Request::CloseSession));
    steps
}

/// A broker creates and sets its node in one multi. The controller misses a restart, and learns of it after a resume.
fn broker() -> Vec<Step> {
    let (ids, id) = (below(""), below("/1"));
    let register = Request::Multi(vec![create(&id, Mode::Ephemeral), set(&id, "host", 0)]);
    let watches = Watches { zxid: LAST_SEEN, data: vec![id.clone()], child: vec![ids.clone()], ..Watches::default() };
    [
        one_by_one(0, [create(&ids, Mode::Persistent).into(), register.clone()]),
        one_by_one(1, [reads(&ids), reads(&id)].concat()),
        vec![Step { session: 1, action: Action::Disconnect }, Step::send(2, register.clone())],
        one_by_one(0, [Request::CloseSession, register]),
        one_by_one(1, [vec![Request::SetWatches(watches)], reads(&ids), reads(&id)].concat()),
    ]
    .concat()
}

/// Only the active manager may create and delete children. Each of its writes proves that with a node that it deletes again.
fn fence() -> Vec<Step> {
    let (parent, lock, state) = (below(""), below("/lock"), below("/state"));
    let take_over = |login: &'static str| {
        let acl = vec![Acl::anyone(ALL & !CREATE & !DELETE), Acl::new(CREATE | DELETE | READ, "auth", "")];
        let login = Request::Auth { scheme: "digest".to_owned(), credentials: login.into() };
        [login, Request::SetAcl { path: parent.clone(), acl, aversion: -1 }]
    };
    let write = Request::Multi(vec![create(&lock, Mode::Persistent), set(&state, "x", -1), delete(&lock)]);
    [
        one_by_one(0, [&parent, &state].map(|path| create(path, Mode::Persistent).into())),
        one_by_one(2, [Request::AddWatch { path: parent.clone(), mode: 0 }]),
        one_by_one(0, take_over("rm1:secret").into_iter().chain([write.clone()])),
        one_by_one(1, take_over("rm2:secret").into_iter().chain([write.clone()])),
        one_by_one(0, [vec![write], reads(&parent), reads(&state)].concat()),
    ]
    .concat()
}

/// The burst is longer than one run of writes, and the multi is as long as that of `deleteall`.
fn queue() -> Vec<Step> {
    let (parent, item) = (below(""), below("/item-"));
    let deletes = (0..1_000).map(|number| delete(&format!("{item}{number:010}"))).collect();
    vec![
        Step::send(0, create(&parent, Mode::Persistent).into()),
        Step::send(1, Request::AddWatch { path: parent.clone(), mode: 1 }),
        Step::send(0, Request::AddWatch { path: parent.clone(), mode: 0 }),
        Step { session: 0, action: Action::Send(vec![create(&item, Mode::Sequential).into(); 1_000]) },
        Step { session: 2, action: Action::Send(reads(&parent)) },
        Step::send(2, Request::Multi(deletes)),
        Step::send(2, create(&item, Mode::Sequential).into()),
    ]
}

fn bad_path() -> Vec<Step> {
    let path = || below("/");
    one_by_one(0, [Request::Exists { path: path(), watch: true }, Request::RemoveWatches { path: path(), kind: 2 }])
}

/// The largest frame is served. One more byte ends the connection, and the session lives on.
fn largest_request() -> Vec<Step> {
    let path = below("");
    // The xid, the operation, two lengths and the version take four bytes each.
    let most = REQUEST_BYTES_MAX - 20 - path.len();
    let set = |bytes| Request::SetData { path: path.clone(), data: Some(Bytes::from(vec![b'x'; bytes])), version: -1 };
    let get = Request::GetData { path: path.clone(), watch: false };
    one_by_one(0, [create(&path, Mode::Ephemeral).into(), set(most), set(most + 1), get])
}

fn long_multi() -> Vec<Step> {
    let checks = vec![WriteItem::Check { path: below(""), version: 0 }; 10_001];
    one_by_one(0, [create(&below(""), Mode::Persistent).into(), Request::Multi(checks)])
}

/// Session 0 owns the nodes, and session 2 has no login. Session 1 repeats its two logins in the other order after a move.
fn watchers() -> Vec<Step> {
    let login = |text: &'static str| Request::Auth { scheme: "digest".to_owned(), credentials: text.into() };
    let (base, secret, child) = (below(""), below("/secret"), below("/secret/child"));
    let guarded = |path: &str, mode| {
        WriteItem::Create(Create { acl: vec![Acl::new(ALL, "auth", "")], ..Create::new(path, None, mode) })
    };
    let watches = [
        Request::AddWatch { path: base.clone(), mode: 1 },
        Request::AddWatch { path: base.clone(), mode: 0 },
        Request::AddWatch { path: secret.clone(), mode: 0 },
        Request::Exists { path: secret.clone(), watch: true },
    ];
    let (closed, open) = (guarded(&secret, Mode::Persistent), create(&child, Mode::Persistent));
    let changes = [closed, set(&secret, "x", -1), open, delete(&child), delete(&secret)];
    let mut steps = one_by_one(0, [create(&base, Mode::Persistent).into()]);
    for logins in [["ann:one", "bob:two"], ["bob:two", "ann:one"]] {
        steps.extend(one_by_one(1, logins.map(login).into_iter().chain(watches.clone())));
        steps.extend(one_by_one(2, watches.clone()));
        steps.extend(one_by_one(0, [login("ann:one")].into_iter().chain(changes.clone().map(Request::from))));
        steps.push(Step::send(2, Request::CheckWatches { path: secret.clone(), kind: 2 }));
        let reborn = [create(&secret, Mode::Persistent), delete(&secret), guarded(&secret, Mode::Ephemeral)];
        steps.extend(one_by_one(0, [Request::Multi([&changes[..], &reborn].concat()), Request::CloseSession]));
        steps.push(Step { session: 1, action: Action::Move });
    }
    steps
}

/// No spelling of a path reaches the node `/a/b`, and no escape is decoded.
fn odd_paths() -> Vec<Step> {
    let mut steps = one_by_one(0, ["", "/a", "/a/b"].map(|path| create(&below(path), Mode::Persistent).into()));
    for odd in
        ["/a//b", "/a/b/", "/a/b//", "/a/./b", "/a/b/.", "/a/../a/b", "/a%2Fb", "/a/%62", "/a\\b", "/a/b ", "/a/*"]
    {
        let path = below(odd);
        let writes = [delete(&path), set(&path, "x", -1), create(&path, Mode::Persistent)].map(Request::from);
        let burst = [writes.to_vec(), reads(&path), reads(&below("/a/b"))].concat();
        steps.push(Step { session: 0, action: Action::Send(burst) });
    }
    steps
}
