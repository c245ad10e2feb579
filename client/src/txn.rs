//! Transactions: they check conditions, then run one of two lists of operations, in one revision.
//!
//! Invariants:
//! - A transaction that only reads carries no write id.

use quorate_proto::{Key, LeaseId, Revision, v1};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::fenced_write::{Fence, fenceable, refuse_fenced_operations, unexpected_result};
use crate::kv::{Delete, Get, Put, Range, awaited, fresh, noted, repeatable};
use crate::types::IntoBytes;

mod response;

pub use response::{OpResult, TxnResponse};

/// The relation between a key's property and the value in a [`Compare`].
///
/// ```no_run
/// use quorate::{Compare, Relation};
/// let changed_three_times = Compare::version("/a", Relation::Greater, 3);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// =
    Equal,
    /// ≠
    NotEqual,
    /// >
    Greater,
    /// <
    Less,
}

/// A condition on one key, or on every key of a range.
///
/// ```no_run
/// use quorate::{Compare, Relation, Revision};
/// let free = Compare::absent("/lock");
/// let unchanged = Compare::mod_revision("/a", Relation::Equal, Revision(7));
/// let all_old = Compare::version("/a/", Relation::Greater, 1).for_prefix();
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Compare(v1::Compare);

impl Compare {
    /// The key exists.
    pub fn exists(key: impl IntoBytes) -> Self {
        Self::of(key, Relation::Equal, v1::compare::Target::Exists(true))
    }

    /// The key does not exist.
    pub fn absent(key: impl IntoBytes) -> Self {
        Self::of(key, Relation::Equal, v1::compare::Target::Exists(false))
    }

    /// The key has this value. The condition is false when the key does not exist.
    pub fn value_is(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::value(key, Relation::Equal, value)
    }

    /// The key's value has this relation to `value`, compared bytewise. The condition is false when the key does not
    /// exist.
    pub fn value(key: impl IntoBytes, relation: Relation, value: impl IntoBytes) -> Self {
        Self::of(key, relation, v1::compare::Target::Value(value.into_bytes()))
    }

    /// The key's version has this relation to `version`. The version is 1 at creation and grows with each change; a
    /// missing key has 0.
    pub fn version(key: impl IntoBytes, relation: Relation, version: i64) -> Self {
        Self::of(key, relation, v1::compare::Target::Version(version))
    }

    /// The revision at which the key was created has this relation to `revision`; a missing key has 0.
    ///
    /// ```no_run
    /// use quorate::{Compare, Relation, Revision};
    /// let compare = Compare::create_revision("/lock/mine", Relation::Equal, Revision(7));
    /// ```
    pub fn create_revision(key: impl IntoBytes, relation: Relation, revision: Revision) -> Self {
        Self::of(key, relation, v1::compare::Target::CreateRevision(revision.get()))
    }

    /// The revision of the key's last change has this relation to `revision`; a missing key has 0.
    ///
    /// ```no_run
    /// use quorate::{Compare, Relation, Revision};
    /// let compare = Compare::mod_revision("/a", Relation::Less, Revision(7));
    /// ```
    pub fn mod_revision(key: impl IntoBytes, relation: Relation, revision: Revision) -> Self {
        Self::of(key, relation, v1::compare::Target::ModRevision(revision.get()))
    }

    /// The key belongs to this lease, or with `None` to no lease.
    pub fn lease(key: impl IntoBytes, lease: impl Into<Option<LeaseId>>) -> Self {
        Self::of(key, Relation::Equal, v1::compare::Target::LeaseId(LeaseId::wire(lease.into())))
    }

    /// Checks every key from this one to `end` (exclusive) instead of one key. An empty `end` means no end. The
    /// condition is true when the range has no keys.
    ///
    /// ```no_run
    /// use quorate::{Compare, Relation};
    /// let compare = Compare::version("/a", Relation::Less, 2).for_range_to("/b");
    /// ```
    #[must_use]
    pub fn for_range_to(mut self, end: impl IntoBytes) -> Self {
        self.0.range_end = end.into_bytes();
        self.0.to_end = self.0.range_end.is_empty();
        self
    }

    /// Checks every key that starts with this one. The condition is true when there is no such key.
    ///
    /// ```no_run
    /// use quorate::{Compare, Relation};
    /// let compare = Compare::version("/a/", Relation::Less, 2).for_prefix();
    /// ```
    #[must_use]
    pub fn for_prefix(self) -> Self {
        let end = Key::prefix_end(&self.0.key).unwrap_or_default();
        self.for_range_to(end)
    }

    fn of(key: impl IntoBytes, relation: Relation, target: v1::compare::Target) -> Self {
        let relation = match relation {
            Relation::Equal => v1::compare::Relation::Equal,
            Relation::NotEqual => v1::compare::Relation::NotEqual,
            Relation::Greater => v1::compare::Relation::Greater,
            Relation::Less => v1::compare::Relation::Less,
        };
        let (key, relation) = (key.into_bytes(), relation.into());
        Self(v1::Compare { key, relation, target: Some(target), ..Default::default() })
    }
}

impl From<Compare> for Vec<Compare> {
    fn from(compare: Compare) -> Self {
        vec![compare]
    }
}

/// One operation of a [`Txn`]. It sees the effects of the operations before it.
///
/// A [`Put`](crate::Put), [`Delete`](crate::Delete), [`Get`](crate::Get) or [`Range`](crate::Range) of a client can be
/// used as an operation too, with its options. A fence belongs to the whole transaction: see [`TxnCall::fence`].
///
/// ```no_run
/// # fn example(client: quorate::Client) {
/// use quorate::{Op, Txn};
/// let txn = Txn::new()
///     .then(Op::put("/a", "1"))
///     .then(client.put("/b", "2").expect_present().previous())
///     .then(Op::prefix("/c/"));
/// # }
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Op(v1::TxnOp);

impl Op {
    /// Reads one key.
    pub fn get(key: impl IntoBytes) -> Self {
        v1::txn_op::Op::Get(v1::GetRequest { key: key.into_bytes(), ..Default::default() }).into()
    }

    /// Reads the keys that start with these bytes: at most 1 000.
    pub fn prefix(prefix: impl IntoBytes) -> Self {
        let start = prefix.into_bytes();
        let end = Key::prefix_end(&start).unwrap_or_default();
        v1::txn_op::Op::Range(v1::RangeRequest { start, end, ..Default::default() }).into()
    }

    /// Writes one key.
    pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        v1::txn_op::Op::Put(v1::PutRequest { key, value, ..Default::default() }).into()
    }

    /// Deletes one key.
    pub fn delete(key: impl IntoBytes) -> Self {
        v1::txn_op::Op::Delete(v1::DeleteRequest { key: key.into_bytes(), ..Default::default() }).into()
    }

    /// Deletes a path and everything below it.
    pub fn delete_subtree(path: impl IntoBytes) -> Self {
        let scope = v1::delete_request::Scope::Subtree.into();
        v1::txn_op::Op::Delete(v1::DeleteRequest { key: path.into_bytes(), scope, ..Default::default() }).into()
    }

    /// Runs a nested transaction.
    ///
    /// ```no_run
    /// use quorate::{Compare, Op, Txn};
    /// let op = Op::txn(Txn::when(Compare::absent("/a")).then(Op::put("/a", "1")));
    /// ```
    pub fn txn(txn: Txn) -> Self {
        v1::txn_op::Op::Txn(txn.0).into()
    }
}

impl From<v1::txn_op::Op> for Op {
    fn from(op: v1::txn_op::Op) -> Self {
        Self(v1::TxnOp { op: Some(op) })
    }
}

/// A transaction. If all conditions hold, the `then` operations run, else the `otherwise` operations. They run in one
/// revision, all or nothing.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use quorate::{Compare, Op, Txn};
/// let taken = client
///     .txn(Txn::when(Compare::absent("/leader"))
///         .then(Op::put("/leader", "me"))
///         .otherwise(Op::get("/leader")))
///     .await?;
/// println!("{}", if taken.succeeded { "this process leads" } else { "another process leads" });
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
#[must_use = "a transaction does nothing until a client runs it"]
pub struct Txn(v1::TxnRequest);

impl Txn {
    /// Creates a transaction without conditions.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a transaction with one condition, or with a list of conditions.
    ///
    /// ```no_run
    /// use quorate::{Compare, Txn};
    /// let one = Txn::when(Compare::exists("/a"));
    /// let two = Txn::when(vec![Compare::exists("/a"), Compare::absent("/b")]);
    /// ```
    pub fn when(compares: impl Into<Vec<Compare>>) -> Self {
        Self::new().and(compares)
    }

    /// Adds a condition, or a list of conditions.
    ///
    /// ```no_run
    /// use quorate::{Compare, Txn};
    /// let two = Txn::when(Compare::exists("/a")).and(Compare::absent("/b"));
    /// ```
    pub fn and(mut self, compares: impl Into<Vec<Compare>>) -> Self {
        self.0.compares.extend(compares.into().into_iter().map(|compare| compare.0));
        self
    }

    /// Adds an operation that runs when all conditions hold.
    pub fn then(mut self, op: impl Into<Op>) -> Self {
        self.0.then.push(op.into().0);
        self
    }

    /// Adds an operation that runs when a condition does not hold.
    ///
    /// ```no_run
    /// use quorate::{Compare, Op, Txn};
    /// let txn = Txn::when(Compare::absent("/a")).then(Op::put("/a", "1")).otherwise(Op::get("/a"));
    /// ```
    pub fn otherwise(mut self, op: impl Into<Op>) -> Self {
        self.0.otherwise.push(op.into().0);
        self
    }
}

/// A transaction that is ready to be sent; made by [`Client::txn`].
///
/// A condition that does not hold is no error: see [`TxnResponse::succeeded`]. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client, txn: quorate::Txn) -> quorate::Result<()> {
/// let answer = client.txn(txn).deadline(std::time::Duration::from_secs(1)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct TxnCall {
    client: Client,
    request: v1::TxnRequest,
    fences: Vec<Fence>,
    options: CallOptions,
}

awaited!(TxnCall => TxnResponse);
repeatable!(TxnCall);
noted!(TxnCall);
fenceable!(TxnCall);
fresh!(TxnCall);

impl TxnCall {
    async fn run(self) -> Result<TxnResponse> {
        refuse_fenced_operations(&self.request)?;
        if self.fences.is_empty() {
            return Ok(self.client.run(self.request, self.options).await?.into());
        }
        match Box::pin(self.client.run_fenced(v1::txn_op::Op::Txn(self.request), &self.fences, self.options)).await? {
            OpResult::Txn(txn) => Ok(txn),
            _ => Err(unexpected_result()),
        }
    }
}

impl Client {
    /// Runs a transaction.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use quorate::{Op, Txn};
    /// client.txn(Txn::new().then(Op::put("/a", "1")).then(Op::put("/b", "2"))).await?;
    /// # Ok(()) }
    /// ```
    pub fn txn(&self, txn: Txn) -> TxnCall {
        TxnCall { client: self.clone(), request: txn.0, fences: Vec::new(), options: CallOptions::default() }
    }
}

// A request keeps its options. Deadline, freshness and write id belong to the whole transaction. So does a fence, but
// dropping it would be unsafe: the transaction is refused instead.

impl From<Get> for Op {
    fn from(get: Get) -> Self {
        v1::txn_op::Op::Get(v1::GetRequest { read: None, ..get.request }).into()
    }
}

impl From<Range> for Op {
    fn from(range: Range) -> Self {
        v1::txn_op::Op::Range(range.into_op()).into()
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Self {
        v1::txn_op::Op::Put(v1::PutRequest { fence: Fence::mark(&put.fences), ..put.request }).into()
    }
}

impl From<Delete> for Op {
    fn from(delete: Delete) -> Self {
        v1::txn_op::Op::Delete(v1::DeleteRequest { fence: Fence::mark(&delete.fences), ..delete.request }).into()
    }
}
