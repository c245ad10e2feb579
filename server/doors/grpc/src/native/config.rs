//! `Config`: readers and rollouts. `rules.rs` has its calls for rules, and `moves.rs` those for closed subtrees.
//!
//! Invariants:
//! - A reader's stream that ends without `leaving` counts as broken, however it ends.

use std::time::Duration;

use futures::stream;
use prost::Message as _;
use quorate_member::{Call, Freshness, Needs, ReaderStream, StoreView, Weight, Written};
use quorate_proto::v1::config_server::Config;
use quorate_proto::{Key, LeaseId, v1};
use quorate_state::command::Command;
use quorate_state::outcome::Done;
use quorate_state::rules::{OFFERED_BYTES_MAX, Offer, Rollout, RuleChange, RuleOwner, overlap, span_of};
use quorate_state::versions;
use quorate_state::view::ReadError;
use tonic::{Request, Response, Status, Streaming};

use super::moves::{close_subtree, move_subtree, open_subtree, read_subtree};
use super::rules::{delete_rule, forget, list_rules, set_rule, try_rule};
use super::whole_keys::edits;
use super::{fenced, timed_call, unary};
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result, relabel_too_large, unexpected_outcome};
use crate::requests::limits::ANSWER_BYTES_MAX;
use crate::requests::validate;
use crate::{Reply, ReplyStream};

const NAME_BYTES_MAX: usize = 128;
/// The tag and the length of a field take at most this much of an answer.
const FIELD_BYTES: usize = 5;
/// A reader has this long for its first message.
const FIRST_REPORT_WITHIN: Duration = Duration::from_secs(10);

pub struct ConfigService;

/// A path, or `/`. A slash at the end does not count.
pub(super) fn subtree(path: &str) -> Result<Key> {
    let path = path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path);
    Ok(Key::new(validate::directory(path.to_owned())?)?)
}

pub(super) fn text_of(path: &[u8]) -> String {
    String::from_utf8_lossy(path).into_owned()
}

fn lease(id: i64) -> Result<LeaseId> {
    LeaseId::new(id).ok_or_else(|| Refusal::invalid("lease_id is 0; grant a lease for the rollout, and name it"))
}

pub(super) async fn write(call: &Call, id: Option<&v1::WriteId>, path: Key, change: RuleChange) -> Result<Written> {
    submit(call, id, Command::Rules { path, owner: RuleOwner::Operator, change }).await
}

pub(super) async fn submit(call: &Call, id: Option<&v1::WriteId>, command: Command) -> Result<Written> {
    let id = validate::request_id(id)?;
    call.until_state_version(versions::since(&command)).await?;
    Ok(call.write(id, command).await?)
}

fn rollout(path: &[u8], running: &Rollout) -> v1::Rollout {
    v1::Rollout {
        path: text_of(path),
        candidate_id: running.id,
        lease_id: running.offer.lease.get(),
        author: Some(convert::author(running.authorship.clone())),
        step: running.offer.step.clone(),
        readers: running.offer.readers.iter().cloned().collect(),
        edits: running.offer.edits.len() as u64,
        ..Default::default()
    }
}

/// A rollout with as many of its readers and changes as fit into `room_bytes`, which they use up.
fn with_changes(
    view: &StoreView<'_>,
    path: &[u8],
    running: &Rollout,
    room_bytes: &mut usize,
) -> Result<v1::Rollout, ReadError> {
    let mut fits = |bytes: usize| room_bytes.checked_sub(bytes + FIELD_BYTES).map(|left| *room_bytes = left).is_some();
    let mut listed = rollout(path, running);
    convert::name_tokens(view, [&mut listed.author])?;
    listed.readers.retain(|name| fits(name.len()));
    for edit in &running.offer.edits {
        let before = view.get(&edit.key, None)?.map(|kv| kv.value);
        let change = v1::RolloutChange { key: edit.key.to_bytes(), before, after: edit.value.clone() };
        if !fits(change.encoded_len()) {
            break;
        }
        listed.changes.push(change);
    }
    listed.changes_omitted =
        listed.changes.len() < running.offer.edits.len() || listed.readers.len() < running.offer.readers.len();
    Ok(listed)
}

async fn list_rollouts(call: Call, request: v1::ListRolloutsRequest) -> Result<v1::ListRolloutsResponse> {
    let (sender, asked) = (call.sender(), subtree(&request.path)?);
    let read = move |view: &StoreView<'_>| {
        let (mut list, mut room_bytes) = (v1::ListRolloutsResponse::default(), ANSWER_BYTES_MAX);
        for (path, running) in &view.rules()?.rollouts {
            if overlap(path, asked.as_bytes()) && sender.has(view, &Needs::Keys(span_of(path)))? {
                list.rollouts.push(with_changes(view, path, running, &mut room_bytes)?);
            }
        }
        Ok((list, view.revision()))
    };
    let read =
        call.read_answer(Freshness::LINEARIZABLE, Needs::Login, Weight::Heavy, read, |(list, _)| list.encoded_len());
    let (list, revision) = read.await?;
    Ok(v1::ListRolloutsResponse { header: Some(call.header(revision)), ..list })
}

async fn readers(call: Call, request: v1::ReadersRequest) -> Result<v1::ReadersResponse> {
    let (found, rollouts) = call.readers(text_of(subtree(&request.path)?.as_bytes())).await?;
    let rollouts = rollouts.into_iter().map(|(path, running)| rollout(&path, &running));
    Ok(v1::ReadersResponse {
        header: Some(call.header(call.member().revision())),
        rollouts: rollouts.collect(),
        ..found
    })
}

pub(super) fn offer_of(mut request: v1::OfferRequest) -> Result<Offer> {
    if request.edits.iter().map(|edit| edit.key.len() + edit.value.len()).sum::<usize>() > OFFERED_BYTES_MAX {
        return Err(Refusal::too_large(format!("a rollout changes at most {OFFERED_BYTES_MAX} bytes; split it")));
    }
    let (lease, step) = (lease(request.lease_id)?, validate::note(&mut request.step)?);
    Ok(Offer { lease, edits: edits(request.edits)?, readers: request.readers.into_iter().collect(), step })
}

async fn offer(call: Call, mut request: v1::OfferRequest) -> Result<v1::OfferResponse> {
    let (call, id, path) = (call.with_note(validate::note(&mut request.note)?), request.id, subtree(&request.path)?);
    let written = write(&call, id.as_ref(), path, RuleChange::Offer(Box::new(offer_of(request)?))).await?;
    let Done::Rules(candidate_id) = written.done else { return Err(unexpected_outcome(&written.done)) };
    Ok(v1::OfferResponse { header: Some(written.header), log_index: written.log_index, candidate_id })
}

async fn finish(call: Call, mut request: v1::FinishRequest) -> Result<v1::FinishResponse> {
    let (call, change) =
        (call.with_note(validate::note(&mut request.note)?), RuleChange::Finish(lease(request.lease_id)?));
    let written = write(&call, request.id.as_ref(), subtree(&request.path)?, change).await?;
    Ok(v1::FinishResponse { header: Some(written.header), log_index: written.log_index })
}

async fn abort(call: Call, mut request: v1::AbortRequest) -> Result<v1::AbortResponse> {
    let call = call.with_note(validate::note(&mut request.note)?);
    let change = RuleChange::Abort { id: request.candidate_id, has_failed: request.failed };
    let written = write(&call, request.id.as_ref(), subtree(&request.path)?, change).await?;
    Ok(v1::AbortResponse { header: Some(written.header), log_index: written.log_index })
}

async fn open_reader(call: &Call, first: Option<v1::ReadRequest>) -> Result<ReaderStream> {
    let first = first.ok_or_else(|| Refusal::invalid("the stream has no first message; send path and name at once"))?;
    if !(1..=NAME_BYTES_MAX).contains(&first.name.len()) {
        return Err(Refusal::invalid(format!("the name of a reader has 1 to {NAME_BYTES_MAX} bytes; choose another")));
    }
    Ok(call.open_reader(v1::ReadRequest { path: text_of(subtree(&first.path)?.as_bytes()), ..first }).await?)
}

/// Takes reports until there is a response. `None` ends the stream.
async fn serve(
    reader: &mut ReaderStream,
    reports: &mut Streaming<v1::ReadRequest>,
) -> Result<Option<v1::ReadResponse>, Status> {
    loop {
        let report = tokio::select! {
            biased;
            response = reader.next() => return Ok(Some(response.map_err(Refusal::from)?)),
            report = reports.message() => report.map_err(relabel_too_large)?,
        };
        let Some(report) = report else { return Ok(None) };
        let is_last = report.leaving;
        reader.report(report);
        if is_last {
            return Ok(None);
        }
    }
}

#[tonic::async_trait]
impl Config for ConfigService {
    type ReadStream = ReplyStream<v1::ReadResponse>;

    async fn read(&self, mut request: Request<Streaming<v1::ReadRequest>>) -> Reply<Self::ReadStream> {
        let call = timed_call(&mut request)?;
        let mut reports = request.into_inner();
        let first = tokio::time::timeout(FIRST_REPORT_WITHIN, reports.message()).await.unwrap_or(Ok(None))?;
        let reader = open_reader(&call, first).await?;
        Ok(Response::new(Box::pin(stream::try_unfold((reader, reports), async |(mut reader, mut reports)| {
            let response = serve(&mut reader, &mut reports).await?;
            Ok::<_, Status>(response.map(|response| (response, (reader, reports))))
        }))))
    }

    async fn set_rule(&self, request: Request<v1::SetRuleRequest>) -> Reply<v1::SetRuleResponse> {
        unary(request, set_rule).await
    }

    async fn try_rule(&self, request: Request<v1::TryRuleRequest>) -> Reply<v1::TryRuleResponse> {
        unary(request, try_rule).await
    }

    async fn delete_rule(&self, request: Request<v1::DeleteRuleRequest>) -> Reply<v1::DeleteRuleResponse> {
        unary(request, delete_rule).await
    }

    async fn list_rules(&self, request: Request<v1::ListRulesRequest>) -> Reply<v1::ListRulesResponse> {
        unary(request, list_rules).await
    }

    async fn forget(&self, request: Request<v1::ForgetRequest>) -> Reply<v1::ForgetResponse> {
        unary(request, forget).await
    }

    async fn readers(&self, request: Request<v1::ReadersRequest>) -> Reply<v1::ReadersResponse> {
        unary(request, readers).await
    }

    async fn offer(&self, request: Request<v1::OfferRequest>) -> Reply<v1::OfferResponse> {
        fenced(request, offer).await
    }

    async fn finish(&self, request: Request<v1::FinishRequest>) -> Reply<v1::FinishResponse> {
        fenced(request, finish).await
    }

    async fn list_rollouts(&self, request: Request<v1::ListRolloutsRequest>) -> Reply<v1::ListRolloutsResponse> {
        unary(request, list_rollouts).await
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Reply<v1::AbortResponse> {
        unary(request, abort).await
    }

    async fn close_subtree(&self, request: Request<v1::CloseSubtreeRequest>) -> Reply<v1::CloseSubtreeResponse> {
        unary(request, close_subtree).await
    }

    async fn open_subtree(&self, request: Request<v1::OpenSubtreeRequest>) -> Reply<v1::OpenSubtreeResponse> {
        unary(request, open_subtree).await
    }

    async fn read_subtree(&self, request: Request<v1::ReadSubtreeRequest>) -> Reply<v1::ReadSubtreeResponse> {
        unary(request, read_subtree).await
    }

    async fn move_subtree(&self, request: Request<v1::MoveSubtreeRequest>) -> Reply<v1::MoveSubtreeResponse> {
        unary(request, move_subtree).await
    }
}
