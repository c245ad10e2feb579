//! The calls of `Config` that close a subtree, open it, and move it to another cluster.
//!
//! Invariants:
//! - Reading and moving need the role `root`, because the records pass all access lists, and have the hashes in them.
//! - A page and the check of its close come from one view.

use prost::Message as _;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight};
use quorate_proto::v1;
use quorate_proto::v1::move_subtree_request::Step;
use quorate_state::rules::{
    Arrival, Close, MOVED_RECORDS_MAX, MoveStep, MovedRecord, OtherCluster, RuleChange, RuleOwner, SubtreePage,
    SubtreeQuery,
};

use super::config::{subtree, write};
use super::rules::rule;
use crate::answers::errors::{Refusal, Result};
use crate::requests::validate;

pub(super) async fn close_subtree(
    call: Call,
    mut request: v1::CloseSubtreeRequest,
) -> Result<v1::CloseSubtreeResponse> {
    let (id, path) = (validate::request_id(request.id.as_ref())?, subtree(&request.path)?);
    let set = call.close_subtree(id, path.clone(), validate::note(&mut request.note)?).await?;
    let rule = set.rule.map(|it| rule(&RuleOwner::Operator.at(path.into_bytes()), it));
    Ok(v1::CloseSubtreeResponse { header: Some(set.written.header), log_index: set.written.log_index, rule })
}

pub(super) async fn open_subtree(call: Call, mut request: v1::OpenSubtreeRequest) -> Result<v1::OpenSubtreeResponse> {
    let call = call.with_note(validate::note(&mut request.note)?);
    let change = RuleChange::Move(Box::new(MoveStep::Open { accepts_loss: request.accept_loss }));
    let written = write(&call, request.id.as_ref(), subtree(&request.path)?, change).await?;
    Ok(v1::OpenSubtreeResponse { header: Some(written.header), log_index: written.log_index })
}

pub(super) async fn read_subtree(call: Call, request: v1::ReadSubtreeRequest) -> Result<v1::ReadSubtreeResponse> {
    let v1::ReadSubtreeRequest { path, close_id, cursor, only_counts, skip_leased } = request;
    let query = SubtreeQuery { path: subtree(&path)?, cursor, only_counts, skips_leased: skip_leased };
    let read = move |view: &StoreView<'_>| {
        let (rule, _) = view.rule(&RuleOwner::Operator.at(query.path.to_bytes()))?.unwrap_or_default();
        if let (true, Err(rejection)) = (close_id != 0, rule.close_of(&query.path, close_id)) {
            return Ok(Err(rejection));
        }
        let SubtreePage { records, keys, leased, instances, in_use, next: next_cursor, .. } =
            view.subtree_page(&query)?;
        let in_use = in_use.into_iter().map(|(key, user)| v1::KeyInUse { key: key.into_bytes(), user }).collect();
        let page = v1::ReadSubtreeResponse { header: None, records, keys, leased, instances, in_use, next_cursor };
        Ok(Ok((page, view.revision())))
    };
    let read = call.read_answer(Freshness::LINEARIZABLE, Needs::Root, Weight::Heavy, read, |found| {
        found.as_ref().map_or(0, |(page, _)| page.encoded_len())
    });
    let (page, revision) = read.await??;
    Ok(v1::ReadSubtreeResponse { header: Some(call.header(revision)), ..page })
}

pub(super) async fn move_subtree(call: Call, request: v1::MoveSubtreeRequest) -> Result<v1::MoveSubtreeResponse> {
    let (id, path, is_dry_run) = (request.id, subtree(&request.path)?, request.dry_run);
    let step = step_of(request)?;
    if is_dry_run {
        let tried = call
            .read(Freshness::LINEARIZABLE, Needs::Root, Weight::Heavy, move |view| Ok(view.try_move(&path, &step)?));
        tried.await??;
        return Ok(v1::MoveSubtreeResponse { header: Some(call.header(call.member().revision())), log_index: 0 });
    }
    let written = write(&call, id.as_ref(), path, RuleChange::Move(Box::new(step))).await?;
    Ok(v1::MoveSubtreeResponse { header: Some(written.header), log_index: written.log_index })
}

pub(super) fn step_of(mut request: v1::MoveSubtreeRequest) -> Result<MoveStep> {
    let other = request.other.take().filter(|other| other.id != 0);
    let mut other = other.ok_or_else(|| Refusal::invalid("the request names no other cluster; set other.id"))?;
    let (other, close_id) = (OtherCluster { id: other.id, name: validate::note(&mut other.name)? }, request.close_id);
    Ok(match request.step() {
        Step::Unspecified => return Err(Refusal::invalid("the request has no step; name one")),
        Step::Expect => MoveStep::Expect { source: other, close_id },
        Step::Promise => MoveStep::Promise { destination: other, close_id },
        Step::Complete => MoveStep::Complete { source_id: other.id, close_id },
        Step::Confirm => MoveStep::Confirm { destination_id: other.id, close_id },
        Step::Fill if request.records.len() > MOVED_RECORDS_MAX => {
            return Err(Refusal::too_large(format!("the request has more than {MOVED_RECORDS_MAX} records; split it")));
        }
        Step::Fill => {
            let records = request.records.iter().map(MovedRecord::decode).collect::<Result<_, _>>();
            let records = records.map_err(|error| {
                Refusal::invalid(format!(
                    "a record cannot be read: {error}; upgrade this cluster to the source's release"
                ))
            })?;
            MoveStep::Fill { source_id: other.id, close_id, records }
        }
    })
}

pub(super) fn close(Close { id, note, destination, is_confirmed }: Close) -> v1::RuleClose {
    v1::RuleClose { id, note, destination: destination.map(cluster), confirmed: is_confirmed }
}

pub(super) fn arrival(Arrival { source, close_id, is_complete }: Arrival) -> v1::RuleArrival {
    v1::RuleArrival { source: Some(cluster(source)), close_id, complete: is_complete }
}

fn cluster(OtherCluster { id, name }: OtherCluster) -> v1::OtherCluster {
    v1::OtherCluster { id, name }
}
