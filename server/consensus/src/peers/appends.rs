//! A follower's end of a stream of appends or heartbeats.
//!
//! Invariants:
//! - Answers keep the order of the requests. So after one request was dropped, no later one of its stream is answered.
//! - A heartbeat names an entry that this member has acknowledged. If the member lacks it, its disk was put back to an
//!   older copy. Its vote could then elect a leader without acknowledged writes, so it ends, and does not start again.

use std::future::ready;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use quorate_proto::MemberId;
use quorate_proto::peer::Frame;
use tokio::sync::oneshot;
use tonic::Status;

use crate::Consensus;
use crate::cluster::fitness::Fitness;
use crate::data_dir::{DataDir, DataDirError, Mark};
use crate::peers::contact::AppendsFrom;
use crate::peers::links::note_damage;
use crate::peers::rpc_codec::{decode_append, encode_appended};
use crate::peers::snapshot_send::invalid;
use crate::types::TypeConfig;

type AppendRequest = AppendEntriesRequest<TypeConfig>;

struct AppendReader {
    consensus: Consensus,
    data_dir: Arc<DataDir>,
    from: MemberId,
    heard: AppendsFrom,
    is_dropping: bool,
}

/// The answers to the frames of a member.
pub(super) fn serve<S>(
    consensus: &Consensus,
    data_dir: Arc<DataDir>,
    from: MemberId,
    frames: S,
) -> BoxStream<'static, Result<Frame, Status>>
where
    S: Stream<Item = Result<Frame, Status>> + Send + 'static,
{
    let (heard, received) = (consensus.contacts().open(from), consensus.parts.tasks.metrics.received_from(from.get()));
    let mut reader = AppendReader { consensus: consensus.clone(), data_dir, from, heard, is_dropping: false };
    // A refusal ends the requests, and follows the answers. The sender then backs off.
    let (refuse, refusal) = oneshot::channel();
    let requests = frames.scan(Some(refuse), move |refuse, frame| {
        let Ok(frame) = frame.inspect_err(|error| note_damage(from.get(), error)) else { return ready(None) };
        received.inc_by(frame.body.len() as u64);
        ready(reader.read(frame).map_err(|status| refuse.take().map(|refuse| refuse.send(status))).ok())
    });
    let answering = consensus.clone();
    let answers = consensus.raft().stream_append(requests.filter_map(ready)).map(move |answer| match answer {
        Ok(answer) => Ok(Frame { body: encode_appended(&answer), vitals: Some(answering.vitals()) }),
        Err(fatal) => Err(Status::unavailable(fatal.to_string())),
    });
    answers.chain(futures::stream::once(refusal).filter_map(|refusal| ready(refusal.ok().map(Err)))).boxed()
}

impl AppendReader {
    /// `None`: the request is dropped.
    fn read(&mut self, frame: Frame) -> Result<Option<AppendRequest>, Status> {
        let request = decode_append(frame.body).map_err(|error| {
            tracing::error!(from = %self.from, %error, "an append cannot be read");
            invalid(error)
        })?;
        self.heard.arrived();
        if let Some(vitals) = frame.vitals {
            self.consensus.contacts().progress.note(self.from.get(), vitals);
            self.check_acknowledged(&request)?;
        }
        // Entries would pile up in memory for as long as the disk hangs. The leader sends them again.
        self.is_dropping |= !request.entries.is_empty() && self.consensus.condition().fitness == Fitness::HungDisk;
        Ok((!self.is_dropping).then_some(request))
    }

    fn check_acknowledged(&self, heartbeat: &AppendRequest) -> Result<(), Status> {
        let (log, tasks) = (&self.consensus.parts.log, &self.consensus.parts.tasks);
        // A snapshot reaches the store before the log notes it.
        let next = log.last().map_or(0, |id| id.index + 1).max(self.consensus.applied_now().next_index);
        // A newer leader may have removed entries of an older one.
        if heartbeat.prev_log_id.is_none_or(|id| id.index < next) || heartbeat.vote.leader_id.term < log.term() {
            return Ok(());
        }
        if let Err(error) = self.data_dir.set(Mark::Outdated) {
            tracing::error!(%error, "the data directory was not marked as outdated");
        }
        let outdated = DataDirError::Outdated { path: self.data_dir.path().to_owned() };
        tasks.fail(outdated.to_string());
        Err(invalid(outdated))
    }
}
