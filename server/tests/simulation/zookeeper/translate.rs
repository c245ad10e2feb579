//! Translates between the records of the checker and those of the wire.
//!
//! Invariants:
//! - An error that no correct member gives to these requests has no translation.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_tests::checkers::history::Octets;
use quorate_tests::checkers::zookeeper::{Call, Event, EventKind, Read, Shown, Step, Watch, WatchKind};
use quorate_zookeeper_wire as wire;
use quorate_zookeeper_wire::{
    ANY_VERSION, Acl, AddWatchMode, Create, CreateOp, ErrorCode, EventType, ItemResult, Mode, Request, Response,
    Watches, WriteItem,
};

use crate::clients::DIRECTORY;

pub fn request(call: &Call) -> Request {
    match call {
        Call::Write(steps) if steps.len() > 1 => Request::Multi(steps.iter().map(item).collect()),
        Call::Write(steps) => match item(&steps[0]) {
            WriteItem::Create(create) => Request::Create(create),
            WriteItem::Delete { path, version } => Request::Delete { path, version },
            WriteItem::SetData { path, data, version } => Request::SetData { path, data, version },
            WriteItem::Check { .. } => panic!("a check needs a multi"),
        },
        Call::Read { read: Read::Data, path, watch } => Request::GetData { path: text(path), watch: *watch },
        Call::Read { read: Read::Exists, path, watch } => Request::Exists { path: text(path), watch: *watch },
        Call::Read { read: Read::Children, path, watch } => Request::GetChildren { path: text(path), watch: *watch },
        Call::AddWatch(Watch { kind, path }) => {
            let mode = if *kind == WatchKind::Recursive { AddWatchMode::Recursive } else { AddWatchMode::Persistent };
            Request::AddWatch { path: text(path), mode: mode.number() }
        }
        Call::SetWatches { since, watches } => set_watches(*since, watches),
        Call::Sync => Request::Sync { path: DIRECTORY.to_owned() },
        Call::Ping => Request::Ping,
        Call::Close => Request::CloseSession,
    }
}

pub fn shown(call: &Call, result: &Result<Response, ErrorCode>) -> Option<Shown> {
    let failed = |code: &ErrorCode| {
        matches!(code, ErrorCode::NoNode | ErrorCode::NodeExists | ErrorCode::BadVersion).then_some(Shown::Failed)
    };
    match result {
        Err(code) => failed(code),
        Ok(Response::Multi(items)) => {
            let code =
                items.iter().find_map(|item| if let ItemResult::Failed(code) = item { Some(code) } else { None });
            code.map_or(Some(Shown::Done), failed)
        }
        Ok(Response::Data { data, stat }) => {
            Some(Shown::Node { value: data.as_deref().map(Octets::from), modified: stat.mzxid })
        }
        Ok(Response::Stat(stat)) if matches!(call, Call::Read { .. }) => {
            Some(Shown::Node { value: None, modified: stat.mzxid })
        }
        Ok(Response::Children(names)) => Some(Shown::Children(names.iter().map(Octets::from).collect())),
        Ok(_) => Some(Shown::Done),
    }
}

pub fn event(event: wire::Event) -> Event {
    let kind = match event.kind {
        EventType::Created => EventKind::Created,
        EventType::Deleted => EventKind::Deleted,
        EventType::DataChanged => EventKind::Changed,
        EventType::ChildrenChanged => EventKind::Children,
    };
    Event { zxid: event.zxid, kind, path: event.path.into() }
}

fn item(step: &Step) -> WriteItem {
    let data = |value: &Octets| Some(Bytes::copy_from_slice(value.as_slice()));
    let expected = |version: &Option<i64>| version.map_or(ANY_VERSION, |version| version as i32);
    match step {
        Step::Create { path, value, ephemeral } => WriteItem::Create(Create {
            op: CreateOp::Create2,
            path: text(path),
            data: data(value),
            acl: Acl::open(),
            mode: if *ephemeral { Mode::EphemeralSequential } else { Mode::Persistent }.number(),
        }),
        Step::Set { path, value, version } => {
            WriteItem::SetData { path: text(path), data: data(value), version: expected(version) }
        }
        Step::Delete { path } => WriteItem::Delete { path: text(path), version: ANY_VERSION },
        Step::Check { path, version } => WriteItem::Check { path: text(path), version: expected(version) },
    }
}

fn set_watches(zxid: i64, watches: &BTreeSet<Watch>) -> Request {
    let paths = |kind| watches.iter().filter(|watch| watch.kind == kind).map(|watch| text(&watch.path)).collect();
    let lists = Watches {
        zxid,
        data: paths(WatchKind::Data),
        exist: paths(WatchKind::Exist),
        child: paths(WatchKind::Child),
        persistent: paths(WatchKind::Persistent),
        recursive: paths(WatchKind::Recursive),
    };
    if lists.persistent.is_empty() && lists.recursive.is_empty() {
        Request::SetWatches(lists)
    } else {
        Request::SetWatches2(lists)
    }
}

fn text(path: &Octets) -> String {
    String::from_utf8(path.as_slice().to_vec()).unwrap()
}
