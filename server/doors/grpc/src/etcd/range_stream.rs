//! `RangeStream`: a range in chunks, all of one revision.
//!
//! Invariants:
//! - The merged chunks equal the response of `Range` at the revision of the first chunk. Only the last chunk has a
//!   header, `more` and the count.
//! - One chunk is read at a time, when the client has taken the one before. If the revision is compacted meanwhile, the
//!   stream ends with an error. Only a range that is not sorted by key is read at once.
//! - The caller needs the right to read the whole range for each chunk.

use futures::stream::{self, StreamExt as _};
use quorate_base::error::RequestError;
use quorate_member::{Call, Freshness, Needs, Weight};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::{Key, Revision};
use quorate_state::command::{RangeQuery, Refine, Span};
use quorate_state::outcome::RangeDone;

use super::errors::EtcdError;
use super::{answers, header, kv, requests};
use crate::ReplyStream;
use crate::answers::sizes;

/// The number of keys in the first chunk. The next chunks approach [`CHUNK_BYTES`].
const FIRST_KEYS: usize = 10;
const CHUNK_BYTES: usize = 1_572_864;

type Chunks = ReplyStream<pb::RangeStreamResponse>;

/// Checks the request and reads the first chunk.
pub async fn open(call: Call, request: pb::RangeRequest) -> Result<Chunks, EtcdError> {
    let (serializable, order, target) = (request.serializable, request.sort_order, request.sort_target);
    let query = requests::range(request)?;
    let is_by_key = order == SortOrder::Ascend as i32 && target == SortTarget::Key as i32;
    if order != SortOrder::None as i32 && !is_by_key {
        return Err(EtcdError::not_streamed("custom sort orders"));
    }
    if (Refine { sort: None, window_first: false, ..query.refine }) != Refine::default() {
        return Err(EtcdError::not_streamed("revision filters"));
    }
    if !serializable {
        call.barrier().await?;
    }
    if query.refine.sort.is_some() {
        let (done, revision) = kv::read(&call, query).await?;
        return Ok(cut(answers::range(done, header(call.member(), revision))));
    }
    let asked = query.span.clone();
    let mut reader = ChunkReader { call, asked, query, chunk_keys: FIRST_KEYS, revision: None, sent: 0, over: false };
    // An error in the request refuses the call itself, before a stream begins.
    let first = reader.next().await?;
    let others = stream::unfold(Some(reader), |reader| async {
        let mut reader = reader.filter(|reader| !reader.over)?;
        match reader.next().await {
            Ok(chunk) => Some((Ok(chunk), Some(reader))),
            Err(error) => Some((Err(EtcdError::from(error).into()), None)),
        }
    });
    Ok(Box::pin(stream::once(async { Ok(first) }).chain(others)))
}

/// Splits a response into chunks.
fn cut(mut answer: pb::RangeResponse) -> Chunks {
    let (mut chunks, mut kvs, mut bytes) = (Vec::new(), Vec::new(), 0);
    for kv in std::mem::take(&mut answer.kvs) {
        if bytes >= CHUNK_BYTES {
            chunks.push(pb::RangeResponse { kvs: std::mem::take(&mut kvs), ..pb::RangeResponse::default() });
            bytes = 0;
        }
        bytes += kv.key.len() + kv.value.len();
        kvs.push(kv);
    }
    chunks.push(pb::RangeResponse { kvs, ..answer });
    let chunk = |response| Ok(pb::RangeStreamResponse { range_response: Some(response) });
    Box::pin(stream::iter(chunks.into_iter().map(chunk)))
}

/// The part of a range that is still to be read.
struct ChunkReader {
    call: Call,
    /// The whole range of the request. `query` has the part that is left.
    asked: Span,
    query: RangeQuery,
    chunk_keys: usize,
    revision: Option<Revision>,
    sent: u64,
    over: bool,
}

impl ChunkReader {
    async fn next(&mut self) -> Result<pb::RangeStreamResponse, RequestError> {
        let limit = self.query.limit.map_or(self.chunk_keys, |limit| limit.min(self.chunk_keys));
        let chunk = RangeQuery { limit: Some(limit), count_all: false, ..self.query.clone() };
        let (mut done, revision) = if self.query.count_only {
            kv::read(&self.call, self.query.clone()).await?
        } else {
            let read = self.call.read(Freshness::LOCAL, Needs::Keys(self.asked.clone()), Weight::Heavy, move |view| {
                Ok((view.range(&chunk)?, view.revision()))
            });
            read.await.inspect(|(done, _)| self.call.count_read(sizes::of_range(done)))?
        };
        let pinned = *self.revision.get_or_insert(revision);
        self.query.revision.get_or_insert(pinned);
        self.sent += u64::try_from(done.kvs.len()).unwrap_or(u64::MAX);
        let left = self.query.limit.map(|left| left.saturating_sub(done.kvs.len()));
        self.over = !done.more || left == Some(0);
        if !self.over {
            self.go_on(&done, left);
            let kvs = done.kvs.into_iter().map(answers::key_value).collect();
            let response = pb::RangeResponse { kvs, ..pb::RangeResponse::default() };
            return Ok(pb::RangeStreamResponse { range_response: Some(response) });
        }
        if !self.query.count_only {
            done.count = if done.more { self.count_all().await? } else { self.sent };
        }
        let response = answers::range(done, header(self.call.member(), pinned));
        Ok(pb::RangeStreamResponse { range_response: Some(response) })
    }

    fn go_on(&mut self, done: &RangeDone, left: Option<usize>) {
        let bytes: usize = done.kvs.iter().map(|kv| kv.key.as_bytes().len() + kv.value.len()).sum();
        if bytes < CHUNK_BYTES / 2 {
            self.chunk_keys = self.chunk_keys.saturating_mul(2);
        } else if bytes > CHUNK_BYTES * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
        self.query.span = self.after(done);
        self.query.limit = left;
    }

    /// The part of the range after the last key that was read.
    fn after(&self, done: &RangeDone) -> Span {
        match (&self.query.span, done.kvs.last()) {
            (Span::Range { end, .. }, Some(last)) => {
                Span::Range { start: Key::after(last.key.as_bytes()).into(), end: end.clone() }
            }
            (span, _) => span.clone(),
        }
    }

    /// The number of keys, including those beyond the limit.
    async fn count_all(&self) -> Result<u64, RequestError> {
        let query = RangeQuery { span: self.asked.clone(), limit: None, count_only: true, ..self.query.clone() };
        Ok(kv::read(&self.call, query).await?.0.count)
    }
}
