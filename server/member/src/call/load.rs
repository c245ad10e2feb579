//! Who and what causes load: requests, bytes and watches by caller and by subtree, and the stored size of subtrees.
//!
//! Nothing is stored, and nothing is counted until a caller asks. Each member then counts for the same short time.
//!
//! Invariants:
//! - No answer needs a quorum, because an overloaded cluster may have none.
//! - An answer names only keys that its caller may read.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message as _;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Work;
use quorate_proto::Key;
use quorate_proto::peer::LoadReport;
use quorate_proto::v1::sizes_response::Subtree;
use quorate_proto::v1::{LoadRow, SizesRequest, SizesResponse, TopRequest, TopResponse};
use quorate_state::command::{RangeQuery, Span};
use quorate_state::outcome::RangeDone;
use tokio::time::timeout;

use crate::load::recording::LoadCounts;
use crate::load::tally::{Grouping, HIGHEST, Tally};
use crate::{Call, Freshness, Member, MemberRecord, Needs, Weight};

const DEPTH_DEFAULT: usize = 2;
const WINDOW_MS_DEFAULT: u32 = 1_000;
const WINDOW_MS_MAX: u32 = 60_000;
/// Another member has this long for its answer, after the window. It may be busy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// One call for sizes reads this much, which takes some milliseconds.
const PAGE_KEYS: usize = 20_000;
const PAGE_BYTES: usize = 8 << 20;

impl Call {
    /// Measures the load of all members.
    pub async fn top(&self, mut request: TopRequest) -> Result<TopResponse, RequestError> {
        self.check(Needs::CLUSTER).await?;
        if request.window_ms == 0 {
            request.window_ms = WINDOW_MS_DEFAULT;
        }
        let (member, mut others) = (&self.member, self.member.consensus.status().members);
        others.retain(|other| other.id != member.identity.member_id && !other.client_address.is_empty());
        let asked = async { Ok(join_all(others.iter().map(|other| member.load_of(other, &request))).await) };
        let (own, answers) = futures::try_join!(member.measure_load(&request), asked)?;
        let (mut loads, mut missing) = (vec![own], Vec::new());
        for (other, answer) in others.iter().zip(answers) {
            loads.extend(answer.map_err(|reason| missing.push(format!("{}: {reason}", other.name))));
        }
        let (mut callers, mut subtrees) = (Tally::default(), Tally::default());
        for load in loads {
            callers.merge(&load.callers);
            subtrees.merge(&load.subtrees);
        }
        let subtrees = self.readable(subtrees.into_highest()).await?;
        Ok(TopResponse { window_ms: request.window_ms, callers: callers.into_highest(), subtrees, missing })
    }

    async fn readable(&self, rows: Vec<LoadRow>) -> Result<Vec<LoadRow>, RequestError> {
        let sender = self.sender();
        let read = self.read(Freshness::LOCAL, Needs::CLUSTER, Weight::Light, move |view| {
            let mut shown = Vec::new();
            for row in &rows {
                let key = Key::new(row.name.clone()).ok().filter(|_| !row.name.ends_with(b"/"));
                if sender.has(view, &Needs::Keys(key.map_or_else(|| with_prefix(&row.name), Span::Key)))? {
                    shown.push(row.clone());
                }
            }
            Ok(shown)
        });
        read.await
    }

    /// Counts one page of the keys in this member's store.
    pub async fn sizes(&self, request: SizesRequest) -> Result<SizesResponse, RequestError> {
        let SizesRequest { prefix, depth, cursor } = request;
        let grouping = grouping(&prefix, depth)?;
        if !cursor.is_empty() && !cursor.starts_with(&prefix) {
            return Err(RequestError::Invalid("the cursor belongs to another prefix; start without one"));
        }
        let span = Span::Range { start: cursor.max(prefix.clone()), end: Key::prefix_end(&prefix) };
        let query = RangeQuery { limit: Some(PAGE_KEYS), bytes_max: Some(PAGE_BYTES), ..RangeQuery::all(span) };
        let needs = Needs::Keys(with_prefix(&prefix));
        let call = self.clone().with_old_copies();
        call.read(Freshness::LOCAL, needs, Weight::Heavy, move |view| Ok(sizes_of(&view.range(&query)?, &grouping)))
            .await
    }
}

impl Member {
    /// Answers the question of another member.
    pub(crate) async fn report_load(self: &Arc<Self>, question: Bytes) -> Option<Bytes> {
        let load = self.measure_load(&TopRequest::decode(question).ok()?).await.ok()?;
        Some(LoadReport { load: Some(load.encode_to_vec().into()) }.encode_to_vec().into())
    }

    async fn load_of(&self, other: &MemberRecord, request: &TopRequest) -> Result<TopResponse, String> {
        let asked = self.consensus.report_of(other.id, &other.peer_address, request.encode_to_vec().into());
        let answer = timeout(window(request) + ANSWER_TIMEOUT, asked).await.map_err(|_| "it does not answer")??;
        let load = LoadReport::decode(answer).ok().and_then(|report| report.load).ok_or("it runs an older program")?;
        TopResponse::decode(load).map_err(|error| format!("the answer cannot be read: {error}"))
    }

    async fn measure_load(self: &Arc<Self>, request: &TopRequest) -> Result<TopResponse, RequestError> {
        if request.window_ms > WINDOW_MS_MAX {
            return Err(RequestError::Invalid("the window is longer than a minute; choose a shorter one"));
        }
        let stopping = || ConsensusError::ShuttingDown { happened: Happened::No }.into();
        let recording = self.meters.recordings.begin(grouping(&request.prefix, request.depth)?)?;
        if timeout(window(request), self.closing()).await.is_ok() {
            return Err(stopping());
        }
        let (member, counts) = (Arc::clone(self), recording.finish());
        self.tasks.blocking(Work::Look, move || member.with_open(counts)).await.map_err(|_| stopping())
    }

    /// Adds the open connections and watches. There can be millions, so it blocks its thread.
    fn with_open(&self, mut counts: LoadCounts) -> TopResponse {
        for link in self.seats.links() {
            link.count_open(&mut counts);
        }
        let watch = LoadRow { watches: 1, ..LoadRow::default() };
        for span in self.hub.watched() {
            counts.add_span(&span, None, &watch);
        }
        for path in self.hub.nodes().watched() {
            counts.add_key(&path, None, &watch);
        }
        let (callers, subtrees) = (counts.callers.into_highest(), counts.subtrees.into_highest());
        TopResponse { callers, subtrees, ..TopResponse::default() }
    }
}

fn window(request: &TopRequest) -> Duration {
    Duration::from_millis(request.window_ms.into())
}

fn grouping(prefix: &Bytes, depth: u32) -> Result<Grouping, RequestError> {
    if prefix.len() > Key::BYTES_MAX {
        return Err(RequestError::Invalid("the prefix is longer than any key"));
    }
    Ok(Grouping { prefix: prefix.clone(), depth: if depth == 0 { DEPTH_DEFAULT } else { depth as usize } })
}

fn with_prefix(prefix: &Bytes) -> Span {
    Span::Range { start: prefix.clone(), end: Key::prefix_end(prefix) }
}

/// The keys of a subtree are adjacent. So only the first and the last subtree of a page can have keys on other pages.
fn sizes_of(page: &RangeDone, grouping: &Grouping) -> SizesResponse {
    let groups = page.kvs.chunk_by(|a, b| grouping.name(a.key.as_bytes()) == grouping.name(b.key.as_bytes()));
    let mut subtrees: Vec<_> = groups
        .map(|kvs| Subtree {
            name: Bytes::copy_from_slice(grouping.name(kvs[0].key.as_bytes()).unwrap_or_default()),
            keys: kvs.len() as u64,
            stored_bytes: kvs.iter().map(|kv| (kv.key.as_bytes().len() + kv.value.len()) as u64).sum(),
        })
        .collect();
    let stored_bytes = subtrees.iter().map(|subtree| subtree.stored_bytes).sum();
    if subtrees.len() > HIGHEST + 2 {
        subtrees.rotate_right(1);
        subtrees[2..].sort_by_key(|subtree| Reverse(subtree.stored_bytes));
        subtrees.truncate(HIGHEST + 2);
    }
    let next_cursor = page.kvs.last().filter(|_| page.more).map(|last| Key::after(last.key.as_bytes()));
    SizesResponse {
        subtrees,
        keys: page.kvs.len() as u64,
        stored_bytes,
        next_cursor: next_cursor.unwrap_or_default().into(),
    }
}
