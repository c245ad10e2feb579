//! Compacted revisions cannot be read: once a compaction was acknowledged, reads of older revisions fail.
//!
//! Invariants:
//! - A read that started before the acknowledgement may succeed or fail.

use super::history::{History, Input, Outcome};
use super::{Verdict, Violation};

const RULE: &str = "compacted revisions cannot be read";

pub(crate) fn check(history: &History) -> Verdict {
    for operation in &history.operations {
        let (Input::Txn(txn), Outcome::Done { .. }) = (&operation.input, &operation.outcome) else { continue };
        if txn.at == 0 || txn.serializable {
            continue;
        }
        let known = history.compactions.iter().filter(|compaction| compaction.completed < operation.invoked);
        if let Some(compaction) = known.max_by_key(|compaction| compaction.revision)
            && txn.at < compaction.revision
        {
            return Err(Violation::new(RULE, format!("after {compaction:?} this read succeeded: {operation:?}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::history::{Action, ActionResult, Compaction, Operation, Response, Span, Txn};
    use super::*;

    /// The verdict on a read of revision `at`, after compactions to 10 (acknowledged at 100) and to 7 (at 200).
    fn broken_rule(at: i64, invoked: u64) -> Option<&'static str> {
        let action = Action::Read { span: Span::Key("/k".into()), limit: None };
        let outcome = Outcome::Done { revision: 20, response: Response::of(vec![ActionResult::Read(Vec::new())]) };
        let input = Input::Txn(Txn { at, ..Txn::of(action) });
        let read = Operation { client: 1, request: None, invoked, completed: invoked + 5, input, outcome };
        let compactions = vec![Compaction { revision: 10, completed: 100 }, Compaction { revision: 7, completed: 200 }];
        let history = History { compactions, operations: vec![read], ..History::default() };
        check(&history).err().map(|violation| violation.rule)
    }

    #[test]
    fn a_read_below_an_acknowledged_compaction_is_rejected() {
        assert_eq!(broken_rule(9, 101), Some(RULE));
        assert_eq!(broken_rule(9, 300), Some(RULE));
    }

    #[test]
    fn reads_of_the_compacted_revision_itself_of_the_newest_and_of_earlier_clients_pass() {
        assert_eq!(broken_rule(10, 101), None);
        assert_eq!(broken_rule(0, 101), None);
        assert_eq!(broken_rule(9, 100), None);
    }
}
