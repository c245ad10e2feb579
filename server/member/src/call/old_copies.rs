//! Refuses the requests of clients that would read a subtree which has moved to another cluster.
//!
//! Invariants:
//! - The keys of a read follow from its [`Needs`], so no door can forget this check. It comes after that of the rights.
//! - The refusal is that of a rule. Clients skip keys that they may not read, so a denial would look like a missing key.
//! - The member's own jobs pass, and so do the writes with which instances end.

use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_state::accounts::{Access, Right};
use quorate_state::command::{Command, Envelope, Principal, Span, Txn, TxnOp};
use quorate_state::nodes::read_span;
use quorate_state::outcome::Rejection;
use quorate_state::rules::span_of;
use quorate_state::view::ReadError;

use super::needs::node_span;
use super::write::Attempt;
use crate::{Call, Member, Needs, SenderRights, StoreView, Weight};

/// Checks the reads of one call. `None`: they may see old copies.
pub(super) struct OldCopyGuard(Option<Arc<Member>>);

impl Call {
    /// The same call, whose reads also see the old copy of a subtree that has moved.
    #[must_use]
    pub fn with_old_copies(self) -> Self {
        Self { sees_old_copies: true, ..self }
    }

    pub(super) fn old_copy_guard(&self) -> OldCopyGuard {
        OldCopyGuard((!self.sees_old_copies && self.who != Principal::Cluster).then(|| Arc::clone(&self.member)))
    }

    /// Refuses a copy or a client's transaction that reads or compares an old copy, unless it overrides the rules.
    pub(super) async fn refuse_old_copies(&self, envelope: &Envelope, attempt: Attempt) -> Result<(), RequestError> {
        let mut spans = Vec::new();
        match &envelope.command {
            _ if envelope.author.as_ref().is_some_and(|author| author.overrides) => {}
            Command::Txn(txn) if self.has_foreign_branches => add_reads(txn, &mut spans),
            Command::CopyTree(copy) => spans.push(span_of(copy.from.as_bytes())),
            _ => {}
        }
        if spans.is_empty() {
            return Ok(());
        }
        let member = Arc::clone(&self.member);
        match self.read_view(Weight::Light, move |view| member.hub.old_copies().check(view, &spans)).await? {
            Ok(()) => Ok(()),
            Err(refusal) => self.refuse_unless_done(envelope, attempt, refusal).await,
        }
    }
}

impl OldCopyGuard {
    /// Whether the sender has what it needs, and reads no old copy.
    pub(super) fn verdict(
        &self,
        view: &StoreView<'_>,
        sender: &SenderRights,
        needs: &Needs,
    ) -> Result<Result<(), Rejection>, ReadError> {
        let verdict = sender.verdict(view, needs)?;
        let member = self.0.as_ref().filter(|member| verdict.is_ok() && member.hub.old_copies().exist());
        let Some(member) = member else { return Ok(verdict) };
        let mut spans = Vec::new();
        add_spans(needs, &mut spans);
        member.hub.old_copies().check(view, &spans)
    }
}

/// Adds the keys that a request shows. The read before a write shows none.
fn add_spans(needs: &Needs, spans: &mut Vec<Span>) {
    match needs {
        Needs::Listing(span) | Needs::Keys(span) | Needs::Right(Right::Keys { span, access: Access::Read }) => {
            spans.push(span.clone());
        }
        Needs::Node(path) => spans.push(node_span(path)),
        Needs::NodeOrWay(path) => spans.push(read_span(path)),
        Needs::Command(command) => match &**command {
            Command::Txn(txn) if only_reads(txn) => add_reads(txn, spans),
            _ => {}
        },
        Needs::All(all) => all.iter().for_each(|needs| add_spans(needs, spans)),
        _ => {}
    }
}

fn add_reads(txn: &Txn, spans: &mut Vec<Span>) {
    spans.extend(txn.compares.iter().map(|compare| compare.span.clone()));
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Range(query) => spans.push(query.span.clone()),
            TxnOp::Txn(nested) => add_reads(nested, spans),
            TxnOp::Put(_) | TxnOp::Delete(_) => {}
        }
    }
}

fn only_reads(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.otherwise).all(|op| match op {
        TxnOp::Range(_) => true,
        TxnOp::Txn(nested) => only_reads(nested),
        TxnOp::Put(_) | TxnOp::Delete(_) => false,
    })
}
