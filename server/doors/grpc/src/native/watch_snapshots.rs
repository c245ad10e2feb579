//! Reads the state for watches with `snapshot`: at their start, and when their next revision is compacted.
//!
//! Invariants:
//! - All pages of a state have one revision. If that is compacted meanwhile, the state begins again.
//! - A stream reads one page at a time, and only while its client takes messages. A large page needs room.
//! - A watch is either in the session or reads its state, never both.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::stream::{self, AbortHandle, BoxStream, SelectAll, StreamExt as _};
use quorate_base::error::RequestError;
use quorate_base::runtime::due;
use quorate_member::watch::{RoomClaim, Scope, StreamRoom, WatchSpec};
use quorate_member::{Call, Freshness, Weight};
use quorate_proto::Revision;
use quorate_state::command::{RangeQuery, Span, Txn, TxnOp};
use quorate_state::outcome::{KeyValue, Rejection, TxnResult};
use tokio::sync::Semaphore;
use tonic::Code;

use crate::answers::sizes;
use crate::requests::limits::PAGE_DEFAULT;

/// With two values of the largest size, a page stays below the 4 MiB that gRPC's clients accept by default.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A part of the state.
pub struct StatePage {
    pub revision: Revision,
    pub kvs: Vec<KeyValue>,
    pub is_first: bool,
    pub is_last: bool,
    claim: Option<RoomClaim>,
}

/// A watch with `snapshot`.
pub struct SnapshotWatch {
    pub spec: WatchSpec,
    /// The client has got the message `created`.
    pub is_announced: bool,
    /// `None`: the watch is in the session.
    reading: Option<AbortHandle>,
}

/// The watches with `snapshot` of one stream, by their tags.
pub struct SnapshotWatches {
    call: Call,
    watches: HashMap<u64, SnapshotWatch>,
    pages: SelectAll<BoxStream<'static, (u64, Result<StatePage, RequestError>)>>,
    turn: Arc<Semaphore>,
    reading: usize,
    room: StreamRoom,
    /// The room of the page that the stream is sending.
    claim: Option<RoomClaim>,
}

impl SnapshotWatches {
    pub fn new(call: Call, room: StreamRoom) -> Self {
        let turn = Arc::new(Semaphore::new(1));
        Self { call, watches: HashMap::new(), pages: SelectAll::new(), turn, reading: 0, room, claim: None }
    }

    pub fn insert(&mut self, tag: u64, spec: WatchSpec) {
        self.watches.insert(tag, SnapshotWatch { spec, is_announced: false, reading: None });
    }

    pub fn contains(&self, tag: u64) -> bool {
        self.watches.contains_key(&tag)
    }

    pub fn get(&mut self, tag: u64) -> Option<&mut SnapshotWatch> {
        self.watches.get_mut(&tag)
    }

    pub fn remove(&mut self, tag: u64) {
        self.stop_reading(tag);
        self.watches.remove(&tag);
    }

    /// The number of watches that read their state.
    pub fn reading(&self) -> usize {
        self.reading
    }

    /// Begins to read the state of a watch. False: it is no watch with `snapshot`.
    pub fn read(&mut self, tag: u64) -> bool {
        self.stop_reading(tag);
        let Some(watch) = self.watches.get_mut(&tag) else { return false };
        let (call, turn, scope) = (self.call.clone(), Arc::clone(&self.turn), watch.spec.interest.scope.clone());
        let configuration_only = watch.spec.configuration_only;
        let reader = StateReader { call, turn, room: self.room.clone(), scope, configuration_only, rest: Rest::All };
        let pages =
            stream::try_unfold(reader, |mut reader| async move { Ok(reader.next().await?.map(|page| (page, reader))) });
        let (pages, abort) = stream::abortable(pages.map(move |page| (tag, page)));
        self.pages.push(pages.boxed());
        watch.reading = Some(abort);
        self.reading += 1;
        true
    }

    /// The next page of any watch. After an error or the last page, that watch no longer reads. The page before must
    /// be sent.
    pub fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<(u64, Result<StatePage, RequestError>)> {
        self.claim = None;
        let Some((tag, mut page)) = ready!(self.pages.poll_next_unpin(cx)) else { return Poll::Pending };
        self.claim = page.as_mut().ok().and_then(|page| page.claim.take());
        if page.as_ref().map_or(true, |page| page.is_last) {
            self.stop_reading(tag);
        }
        Poll::Ready((tag, page))
    }

    fn stop_reading(&mut self, tag: u64) {
        if let Some(abort) = self.watches.get_mut(&tag).and_then(|watch| watch.reading.take()) {
            abort.abort();
            self.reading -= 1;
        }
    }
}

/// The keys that are still to be read.
enum Rest {
    All,
    Of(Span, Revision),
    None,
}

struct StateReader {
    call: Call,
    turn: Arc<Semaphore>,
    room: StreamRoom,
    scope: Scope,
    configuration_only: bool,
    rest: Rest,
}

impl StateReader {
    async fn next(&mut self) -> Result<Option<StatePage>, RequestError> {
        match std::mem::replace(&mut self.rest, Rest::None) {
            Rest::None => return Ok(None),
            Rest::Of(span, revision) => match self.page(vec![span], Some(revision)).await {
                Err(RequestError::Rejected(Rejection::Compacted { .. })) => {}
                page => return page.map(Some),
            },
            // Before the turn, so that many new watches share a round.
            Rest::All => self.call.clone().until(due::default()).barrier().await?,
        }
        self.page(self.scope.spans(), None).await.map(Some)
    }

    /// Only the last span may be a range.
    async fn page(&mut self, spans: Vec<Span>, at: Option<Revision>) -> Result<StatePage, RequestError> {
        let _turn = self.turn.acquire().await;
        // The whole state counts as one request. A refusal of a later page would make the client begin again for ever.
        let counted = at.is_none().then(|| self.call.request(None, 0)).transpose()?;
        counted.inspect(|request| request.end(Code::Ok, ""));
        let end = match spans.last() {
            Some(Span::Range { end, .. }) => end.clone(),
            _ => None,
        };
        let weight = if matches!(self.scope, Scope::Key(_)) { Weight::Light } else { Weight::Heavy };
        let (limit, bytes_max) = (Some(PAGE_DEFAULT), Some(PAGE_BYTES_MAX));
        let range = |span| TxnOp::Range(RangeQuery { revision: at, limit, bytes_max, ..RangeQuery::all(span) });
        let txn = Txn { then: spans.into_iter().map(range).collect(), ..Txn::default() };
        let mut granted = None;
        let (done, newest, claim) = loop {
            let call = self.call.clone().until(due::default()).with_current_rights().await?;
            let (done, newest) = call.read_txn(Freshness::LOCAL, txn.clone(), weight).await?;
            let need = match self.room.try_take(sizes::of_txn(&done), granted) {
                Ok(claim) => break (done, newest, claim),
                Err(need) => need,
            };
            drop(done);
            granted = Some(self.room.clone().wait_for(need).await);
        };
        let (revision, mut kvs, mut more) = (at.unwrap_or(newest), Vec::new(), false);
        for result in done.results {
            if let TxnResult::Range(range) = result {
                kvs.extend(range.kvs);
                more = range.more;
            }
        }
        if let Some(last) = kvs.last().filter(|_| more) {
            self.rest = Rest::Of(Span::Range { start: [last.key.as_bytes(), b"\0"].concat().into(), end }, revision);
        }
        // Both spans of the subtree `/` have the key `/`.
        kvs.dedup_by(|one, other| one.key == other.key);
        kvs.retain(|kv| self.scope.holds(&kv.key));
        if self.configuration_only {
            kvs = self.call.only_configuration(kvs).await?;
        }
        Ok(StatePage { revision, kvs, is_first: at.is_none(), is_last: matches!(self.rest, Rest::None), claim })
    }
}
