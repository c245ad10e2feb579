//! The requests that this member answers by itself: reads, and those about watches.
//!
//! A request that sets watches takes four steps, which give the rules 2 and 3 of [`super`]:
//! 1. Announce the watches.
//! 2. Read.
//! 3. Send the events up to the state that was read. They match only older watches.
//! 4. Reply, and set the watches. Later events are still in the queue.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_member::{Call, Position};
use quorate_state::flaw::Flaw;
use quorate_state::nodes::{LONG_STEPS_MAX, PlacedNode};
use quorate_zookeeper_wire::{
    AddWatchMode, ErrorCode, Event, EventType, Identity, ItemResult, ReadItem, Request, Response, WatchKind, Watches,
};
use tokio::time::Instant;
use tonic::Code;

use super::{STALL_MAX, SessionConnection, Ticket};
use crate::hangup::{Hangup, end};
use crate::paths::{NodeTarget, is_within};
use crate::reads::{NodeAnswer, Query, is_light};
use crate::socket::Stream;
use crate::watches::{CHILD, DATA, Kinds, PERSISTENT, RECURSIVE, kinds_of};

/// The lists of `setWatches`.
#[derive(Clone, Copy)]
enum RestoredList {
    Data,
    Exist,
    Child,
    Lasting(Kinds),
}

impl<'d, S: Stream> SessionConnection<'_, 'd, S> {
    /// `request` is `None` for a cut record.
    pub(super) async fn answer_locally(
        &mut self,
        ticket: &Ticket<'d>,
        call: &Call,
        request: Option<Request>,
    ) -> Result<(), Hangup> {
        if let Some(asked) = request.as_ref().and_then(as_query) {
            return self.read(ticket, call, asked, None).await;
        }
        let result = match request {
            Some(Request::MultiRead(items)) => return self.read_many(ticket, call, &items).await,
            Some(Request::SetWatches(watches) | Request::SetWatches2(watches)) => {
                return self.restore_watches(ticket, call, watches).await;
            }
            Some(Request::GetEphemerals { prefix }) => {
                let (found, at) = self.reader.ephemerals(call, self.session.claim().lease, prefix).await?;
                self.catch_up(at).await?;
                self.reply(ticket, ended(call, found));
                return Ok(());
            }
            Some(Request::Sync { path }) => Box::pin(self.sync(call)).await.map(|()| Ok(Response::Path(path)))?,
            Some(Request::CheckWatches { path, kind }) => self.find_watches(&path, kind, false).await?,
            Some(Request::RemoveWatches { path, kind }) => self.find_watches(&path, kind, true).await?,
            Some(Request::Ping) => Ok(Response::Empty),
            Some(Request::WhoAmI) => {
                let identities = self.logins.who_am_i().into_iter().map(|(scheme, user)| Identity { scheme, user });
                Ok(Response::Identities(identities.collect()))
            }
            // kazoo 2.8 can send this request, but does not know the code `ReconfigDisabled`.
            Some(Request::Reconfig { .. }) => Err(ErrorCode::NoAuth),
            Some(Request::Multi(items)) if items.len() > LONG_STEPS_MAX => Err(ErrorCode::BadArguments),
            Some(Request::Exists { .. }) => Err(ErrorCode::BadArguments),
            Some(Request::Check { .. } | Request::Unknown { .. }) => Err(ErrorCode::Unimplemented),
            _ => Err(ErrorCode::Marshalling),
        };
        let code = result.as_ref().err().copied();
        end(call, code);
        self.reply(ticket, result);
        if code == Some(ErrorCode::Unimplemented) { Err(Hangup::Because("the operation is unknown")) } else { Ok(()) }
    }

    /// Reads one node. `watch` is the kind of watch to set on it, or 0. Without `placed`, it reads the present state.
    pub(super) async fn read(
        &mut self,
        ticket: &Ticket<'d>,
        call: &Call,
        (path, query, watch): (&str, Query, Kinds),
        placed: Option<PlacedNode>,
    ) -> Result<(), Hangup> {
        let target = self.door.root.target(path);
        let watched = target.as_ref().filter(|_| watch != 0).cloned();
        if let Some(Err(reached)) = watched.as_ref().map(|target| self.watches.announce(target, watch)) {
            return self.reply_refusal(ticket, call, reached.into());
        }
        let (mut found, at) = self.read_nodes(call, vec![(target, query)], placed).await?;
        let found = found.pop().unwrap_or(Ok(Err(ErrorCode::NoNode)));
        self.catch_up(at).await?;
        if let Some(target) = &watched {
            let watches_missing = matches!(query, Query::Exists | Query::Watch);
            let is_set = matches!(found, Ok(Ok(_))) || (watches_missing && found == Ok(Err(ErrorCode::NoNode)));
            // The reply follows before any further event.
            self.watches.settle(target, watch, is_set);
            if Flaw::EventBeforeWatchReply.is_planted() {
                tokio::time::sleep(Duration::from_millis(5)).await;
                self.send_events(Position::END).await?;
            }
        }
        // ClickHouse probes below `/keeper` when it starts, and fails if that is refused.
        let is_probe = matches!(found, Err(quorate_state::outcome::Rejection::Access(_))) && is_within(path, "/keeper");
        let result = match found {
            Ok(_) if query == Query::Watch => ended(call, Ok(Ok(Response::WatchAdded))),
            found => ended(call, found),
        };
        self.reply(ticket, if is_probe { Err(ErrorCode::NoNode) } else { result });
        Ok(())
    }

    /// A large list waits for room in the budget of answers, and keeps that until it is sent.
    async fn read_nodes(
        &mut self,
        call: &Call,
        queries: Vec<(Option<NodeTarget>, Query)>,
        placed: Option<PlacedNode>,
    ) -> Result<(Vec<NodeAnswer>, Position), Hangup> {
        if placed.is_some() || is_light(&queries) {
            let (found, at, bytes) = self.reader.read(call, queries, placed).await?;
            call.count_read(bytes);
            return Ok((found, at));
        }
        let reader = Arc::clone(&self.reader);
        let made = call.make_answer(|| reader.read(call, queries.clone(), None), |(.., bytes)| *bytes);
        // Boxed, so that the future of each request does not grow.
        let (found, at, _) = Box::pin(self.alive_during(made)).await??;
        self.reply_room = call.meter().and_then(|meter| meter.take_answer_room());
        Ok((found, at))
    }

    async fn read_many(&mut self, ticket: &Ticket<'d>, call: &Call, items: &[ReadItem]) -> Result<(), Hangup> {
        let queries = items.iter().map(|item| match item {
            ReadItem::GetData { path } => (self.door.root.target(path), Query::Data),
            ReadItem::GetChildren { path } => (self.door.root.target(path), Query::Children { with_stat: false }),
        });
        let (found, at) = self.read_nodes(call, queries.collect(), None).await?;
        self.catch_up(at).await?;
        end_with_first_refusal(call, &found);
        let results = found.into_iter().map(|found| match found.unwrap_or(Err(ErrorCode::NoAuth)) {
            Ok(Response::Data { data, stat }) => ItemResult::Data { data, stat },
            Ok(Response::Children(names)) => ItemResult::Children(names),
            other => ItemResult::Failed(other.err().unwrap_or(ErrorCode::RuntimeInconsistency)),
        });
        self.reply(ticket, Ok(Response::Multi(results.collect())));
        Ok(())
    }

    /// Sets the watches of an earlier connection again. One whose node has changed since fires at once. Past the limit of
    /// watches the connection closes, because clients ignore the reply.
    async fn restore_watches(&mut self, ticket: &Ticket<'d>, call: &Call, watches: Watches) -> Result<(), Hangup> {
        let Watches { zxid, data, exist, child, persistent, recursive } = watches;
        let lists = [
            (data, RestoredList::Data),
            (exist, RestoredList::Exist),
            (child, RestoredList::Child),
            (persistent, RestoredList::Lasting(PERSISTENT)),
            (recursive, RestoredList::Lasting(RECURSIVE)),
        ];
        let listed = lists.into_iter().flat_map(|(paths, list)| paths.into_iter().map(move |path| (path, list)));
        let listed: Vec<(Option<NodeTarget>, String, RestoredList)> =
            listed.map(|(path, list)| (self.door.root.target(&path), path, list)).collect();
        for (target, _, list) in &listed {
            let announced = target.as_ref().map_or(Ok(()), |target| self.watches.announce(target, list.kind()));
            announced.inspect_err(|reached| call.end(Code::ResourceExhausted, &reached.to_string()))?;
        }
        let queries = listed.iter().map(|(target, ..)| (target.clone(), Query::Watch)).collect();
        let (found, at) = self.read_nodes(call, queries, None).await?;
        self.catch_up(at).await?;
        end_with_first_refusal(call, &found);
        let mut settled = Vec::new();
        for ((target, path, list), found) in listed.into_iter().zip(found) {
            // A node without a key has no zxid for its data, and none for its children once they are gone.
            let can_lose_key = target.as_ref().is_some_and(|it| it.built_in.is_none() && it.key.as_bytes() != b"/");
            let is_newer =
                |changed| if changed == 0 && can_lose_key { at.revision.get() > zxid } else { changed > zxid };
            let missed = found.as_ref().ok().and_then(|found| list.missed(found.as_ref().ok(), is_newer));
            missed.inspect(|kind| Event::encode_parts(-1, *kind, &path, self.socket.frame()));
            settled.extend(target.map(|target| (target, list.kind(), found.is_ok() && missed.is_none())));
        }
        // A path may be listed twice. Its entry in the index must outlast the withdrawn watches.
        settled.sort_by_key(|(.., is_set)| !is_set);
        for (target, kind, is_set) in settled {
            self.watches.settle(&target, kind, is_set);
        }
        self.reply(ticket, Ok(Response::Empty));
        Ok(())
    }

    /// Answers `checkWatches` and `removeWatches`.
    async fn find_watches(
        &mut self,
        path: &str,
        kind: i32,
        removes: bool,
    ) -> Result<Result<Response, ErrorCode>, Hangup> {
        let Some(kinds) = WatchKind::from_number(kind).map(kinds_of) else { return Ok(Err(ErrorCode::Marshalling)) };
        self.send_events(Position::END).await?;
        let target = self.door.root.target(path).filter(|target| self.watches.has(target.key.as_bytes(), kinds));
        let Some(target) = target else { return Ok(Err(ErrorCode::NoWatcher)) };
        if removes {
            self.watches.remove(target.key.as_bytes(), kinds);
        }
        Ok(Ok(Response::Empty))
    }

    /// Later reads see every write that was acknowledged before.
    async fn sync(&mut self, call: &Call) -> Result<(), Hangup> {
        self.flush().await?;
        let passed =
            self.alive_during(std::pin::pin!(call.clone().until(Instant::now() + STALL_MAX).barrier())).await?;
        passed.map_err(RequestError::from).inspect_err(|error| call.end(Code::Unavailable, &error.to_string()))?;
        self.catch_up(call.member().position()).await
    }
}

impl RestoredList {
    fn kind(self) -> Kinds {
        match self {
            Self::Data | Self::Exist => DATA,
            Self::Child => CHILD,
            Self::Lasting(kind) => kind,
        }
    }

    /// The event that a watch has missed. `node` is the answer to [`Query::Watch`].
    fn missed(self, node: Option<&Response>, is_newer: impl Fn(i64) -> bool) -> Option<EventType> {
        match (self, node.and_then(Response::stat)) {
            (Self::Data | Self::Child, None) => Some(EventType::Deleted),
            (Self::Data, Some(stat)) if is_newer(stat.mzxid) => Some(EventType::DataChanged),
            (Self::Child, Some(stat)) if is_newer(stat.pzxid) => Some(EventType::ChildrenChanged),
            (Self::Exist, Some(_)) => Some(EventType::Created),
            _ => None,
        }
    }
}

/// The path, the query and the watch of a well-formed request about one node.
pub(super) fn as_query(request: &Request) -> Option<(&str, Query, Kinds)> {
    let once = |kind, watch: &bool| if *watch { kind } else { 0 };
    Some(match request {
        Request::Exists { path, watch: false } if !path.contains('\0') => (path, Query::Presence, 0),
        Request::Exists { path, watch } if !path.contains('\0') => (path, Query::Exists, once(DATA, watch)),
        Request::GetData { path, watch } => (path, Query::Data, once(DATA, watch)),
        Request::GetAcl { path } => (path, Query::Acl, 0),
        Request::GetChildren { path, watch } => (path, Query::Children { with_stat: false }, once(CHILD, watch)),
        Request::GetChildren2 { path, watch } => (path, Query::Children { with_stat: true }, once(CHILD, watch)),
        Request::GetAllChildrenNumber { path } => (path, Query::Descendants, 0),
        Request::AddWatch { path, mode } => match AddWatchMode::from_number(*mode)? {
            AddWatchMode::Persistent => (path, Query::Watch, PERSISTENT),
            AddWatchMode::Recursive => (path, Query::Watch, RECURSIVE),
        },
        _ => return None,
    })
}

/// Ends the call of a read, and gives its reply.
fn ended(call: &Call, found: NodeAnswer) -> Result<Response, ErrorCode> {
    match &found {
        Ok(result) => end(call, result.as_ref().err().copied()),
        Err(refused) => call.end(Code::PermissionDenied, &refused.to_string()),
    }
    found.unwrap_or(Err(ErrorCode::NoAuth))
}

/// Ends the call of a request about many nodes. It succeeds, but the audit log must show a refusal among them.
fn end_with_first_refusal(call: &Call, found: &[NodeAnswer]) {
    let refused = found.iter().find(|found| matches!(found, Err(_) | Ok(Err(ErrorCode::NoAuth))));
    let _ = ended(call, refused.cloned().unwrap_or(Ok(Ok(Response::Empty))));
}
