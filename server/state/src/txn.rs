//! Transactions: compares, then one of two lists of operations. Transactions may be nested.
//!
//! Invariants:
//! - All compares see the state before the first operation, also those of nested transactions.
//! - An operation sees the effects of earlier ones. All changes have one revision.
//! - A transaction puts a key at most once, and does not both put and delete it.
//! - If one operation is rejected, the transaction changes nothing.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Revision};

use crate::codec::records::Head;
use crate::command::{Compare, RangeQuery, Relation, Span, Target, Txn, TxnOp};
use crate::draft::{Draft, Stop};
use crate::flaw::Flaw;
use crate::history::{self, NEWEST};
use crate::outcome::{Meta, RangeDone, Rejection, TxnDone, TxnResult};
use crate::scan::{self, Wanted};
use crate::store::Read;

/// The keys that a transaction has put and deleted so far.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    puts: BTreeSet<Key>,
    deleted: Vec<Span>,
}

impl Touched {
    pub(crate) fn put(&mut self, key: &Key) -> Result<(), Rejection> {
        if self.deleted.iter().any(|span| history::holds(span, key.as_bytes())) || !self.puts.insert(key.clone()) {
            cov_mark::hit!(duplicate_put);
            return Err(Rejection::DuplicateKey { key: key.clone() });
        }
        Ok(())
    }

    pub(crate) fn delete(&mut self, span: &Span) -> Result<(), Rejection> {
        if let Some(key) = self.puts.iter().find(|key| history::holds(span, key.as_bytes())) {
            cov_mark::hit!(delete_of_a_put_key);
            return Err(Rejection::DuplicateKey { key: key.clone() });
        }
        self.deleted.push(span.clone());
        Ok(())
    }
}

impl<S: Read> Draft<'_, S> {
    pub(crate) fn txn(&mut self, txn: &Txn) -> Result<TxnDone, Stop> {
        let mut succeeded = Vec::new();
        choose_branches(&self.store, txn, &mut succeeded)?;
        self.touched = Some(Touched::default());
        let done = self.atomically(|draft| draft.run(txn, &mut succeeded.into_iter()));
        self.touched = None;
        done
    }

    /// Runs a whole command, and undoes its writes if it is rejected. Inside another call, that one undoes them.
    pub(crate) fn atomically<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Stop>) -> Result<T, Stop> {
        if self.store.has_begun() {
            return run(self);
        }
        let head = self.head;
        self.store.begin();
        let done = run(self);
        if matches!(done, Err(Stop::Rejected(_))) {
            cov_mark::hit!(txn_rolled_back);
            self.roll_back(head);
        } else {
            self.store.commit();
        }
        done
    }

    /// Undoes the writes since the overlay's transaction began, at this head.
    pub(crate) fn roll_back(&mut self, head: Head) {
        self.store.rollback();
        self.head = head;
        self.changes.clear();
        self.lease_changes.clear();
        self.node_writes.clear();
        self.node_events.iter_mut().for_each(Vec::clear);
    }

    /// `successes` says which branch to run, here and in nested transactions.
    fn run(&mut self, txn: &Txn, successes: &mut impl Iterator<Item = bool>) -> Result<TxnDone, Stop> {
        let succeeded = successes.next().unwrap_or(false);
        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        let mut results = Vec::with_capacity(branch.len());
        for op in branch {
            results.push(match op {
                TxnOp::Range(query) => TxnResult::Range(range(&self.store, &self.head, query)?),
                TxnOp::Put(put) => TxnResult::Put(self.put(put)?),
                TxnOp::Delete(delete) => TxnResult::Delete(self.delete(delete)?),
                TxnOp::Txn(nested) => TxnResult::Txn(self.run(nested, successes)?),
            });
        }
        Ok(TxnDone { succeeded, results })
    }
}

/// Runs a transaction that only reads. One that would write is rejected.
pub(crate) fn read_only<R: Read>(read: &R, head: &Head, txn: &Txn) -> Result<TxnDone, Stop> {
    let succeeded = compare_all(read, txn)?;
    let branch = if succeeded { &txn.then } else { &txn.otherwise };
    let mut results = Vec::with_capacity(branch.len());
    for op in branch {
        results.push(match op {
            TxnOp::Range(query) => TxnResult::Range(range(read, head, query)?),
            TxnOp::Txn(nested) => TxnResult::Txn(read_only(read, head, nested)?),
            TxnOp::Put(_) | TxnOp::Delete(_) => {
                return Err(Rejection::Invalid("a transaction that writes goes through the log".into()).into());
            }
        });
    }
    Ok(TxnDone { succeeded, results })
}

/// Finds out whether a transaction succeeds, then the same for the nested ones that will run, in order.
fn choose_branches<R: Read>(read: &R, txn: &Txn, succeeded: &mut Vec<bool>) -> Result<(), Stop> {
    let succeeds = compare_all(read, txn)?;
    succeeded.push(succeeds);
    for op in if succeeds { &txn.then } else { &txn.otherwise } {
        if let TxnOp::Txn(nested) = op {
            choose_branches(read, nested, succeeded)?;
        }
    }
    Ok(())
}

/// Whether all compares of a transaction hold. Invalid ones are rejected, also behind one that does not hold.
fn compare_all<R: Read>(read: &R, txn: &Txn) -> Result<bool, Stop> {
    let mut holds = true;
    for compare in &txn.compares {
        check_compare(compare)?;
        holds = holds && (self::compare(read, compare)? || Flaw::IgnoresCompares.is_planted());
    }
    Ok(holds)
}

fn range<R: Read>(read: &R, head: &Head, query: &RangeQuery) -> Result<RangeDone, Stop> {
    let revision = match query.revision {
        None => NEWEST,
        Some(asked) if asked > head.revision => {
            cov_mark::hit!(txn_reads_future);
            return Err(Rejection::FutureRevision { asked, current: head.revision }.into());
        }
        Some(asked) if asked < head.compacted => {
            cov_mark::hit!(txn_reads_compacted);
            return Err(Rejection::Compacted { asked, compacted: head.compacted }.into());
        }
        Some(asked) => asked,
    };
    Ok(history::range(read, query, revision)?)
}

fn compare<R: Read>(read: &R, compare: &Compare) -> Result<bool, Stop> {
    let wants_value = matches!(compare.target, Target::Value(_));
    if let Span::Key(key) = &compare.span {
        let meta = history::current(read, key.as_bytes())?;
        let value = match meta.filter(|_| wants_value) {
            Some(meta) => history::value_of(read, key, &meta)?.value,
            None => Bytes::new(),
        };
        return Ok(relates(compare, meta.as_ref(), &value));
    }
    let (mut all, mut none) = (true, true);
    for bounds in history::bounds_of(&compare.span) {
        if wants_value {
            scan::scan(read, &bounds, NEWEST, Wanted::VALUES, |kv| {
                (all, none) = (relates(compare, Some(&kv.meta), &kv.value), false);
                Ok(all)
            })?;
        } else {
            scan::scan_current(read, &bounds, false, |_, meta| {
                (all, none) = (relates(compare, Some(&meta), b""), false);
                Ok(all)
            })?;
        }
        if !all {
            break;
        }
    }
    if none && compare.empty_as_missing {
        cov_mark::hit!(empty_range_as_missing_key);
        return Ok(relates(compare, None, b""));
    }
    Ok(all)
}

fn check_compare(compare: &Compare) -> Result<(), Rejection> {
    match (&compare.target, compare.relation) {
        (Target::Exists(_), Relation::Greater | Relation::Less) => {
            cov_mark::hit!(existence_has_no_order);
            Err(Rejection::Invalid("the existence of a key can only be compared as equal or not equal".into()))
        }
        _ => Ok(()),
    }
}

/// Whether `key.property <relation> target` holds for one key.
fn relates(compare: &Compare, meta: Option<&Meta>, value: &[u8]) -> bool {
    let number = |of: fn(&Meta) -> i64, target: i64| Some(meta.map_or(0, of).cmp(&target));
    let revision = |of: fn(&Meta) -> Revision, target: &Revision| Some(meta.map_or(Revision::ZERO, of).cmp(target));
    let ordering = match &compare.target {
        Target::Version(target) => number(|meta| meta.version, *target),
        Target::CreateRevision(target) => revision(|meta| meta.create_revision, target),
        Target::ModRevision(target) => revision(|meta| meta.mod_revision, target),
        Target::Lease(target) => number(|meta| LeaseId::wire(meta.lease), LeaseId::wire(*target)),
        Target::Exists(target) => Some(meta.is_some().cmp(target)),
        // A missing key matches no comparison of values, not even "not equal".
        Target::Value(target) => meta.map(|_| value.cmp(&target[..])),
    };
    ordering.is_some_and(|ordering| match compare.relation {
        Relation::Equal => ordering == Ordering::Equal,
        Relation::NotEqual => ordering != Ordering::Equal,
        Relation::Greater => ordering == Ordering::Greater,
        Relation::Less => ordering == Ordering::Less,
    })
}
