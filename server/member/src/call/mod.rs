//! One request of a client: who sent it, and until when it waits. Only a [`Call`] reads or writes.
//!
//! | file | what a call does there |
//! |---|---|
//! | `connection` | begins: it is counted, and its sender is recognised |
//! | `needs` | states what it needs. All guards of a read follow from that |
//! | `write`, `read`, `answer`, `watches`, `changes` | uses keys |
//! | `withheld` | keeps refused values out of the log |
//! | `fences` | writes only while locks are held |
//! | `run`, `nodes` | serves a session whose writes, reads and events keep their order |
//! | `rights`, `login` | checks rights, renews leases, and logs users in |
//! | `rules`, `schemas` | sets rules, and checks values against their schemas |
//! | `reader`, `readers` | serves a program that reads configuration, and lists all such programs |
//! | `load` | measures who causes load |
//! | `operator` | changes members, saves snapshots, and reloads settings |
//!
//! Locks are built on these, in [`crate::locks`]. Discovery also gets the abilities in `trusted`.
//!
//! Invariants:
//! - A door gets a call only from a [`Connection`], or from another call. So each call of a door has a meter.
//! - The timer, the keys for the audit log and the dry run are private to this module. So no caller can forget one.

pub(crate) mod answer;
pub(crate) mod changes;
pub(crate) mod cipher;
pub(crate) mod compact;
pub(crate) mod connection;
mod fences;
mod load;
mod login;
pub(crate) mod needs;
pub(crate) mod nodes;
mod old_copies;
pub(crate) mod operator;
pub(crate) mod read;
pub(crate) mod reader;
mod readers;
pub(crate) mod request_ids;
mod rights;
pub(crate) mod rules;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod schemas;
pub(crate) mod trusted;
pub(crate) mod watches;
mod withheld;
pub(crate) mod write;

use std::sync::Arc;

use quorate_base::error::{LimitReached, RequestError};
use quorate_base::runtime::due;
use quorate_base::telemetry::metrics::{Histogram, HistogramTimer, Metrics};
use quorate_proto::Revision;
use quorate_proto::v1::Header;
use quorate_state::command::{Author, Fence, Principal};
use tokio::time::Instant;
use tonic::Code;

use crate::access::Meter;
use crate::access::meter::OpenStep;
use crate::{KnownMethod, Member};

/// Clones belong to the same request. It is measured until the last of them is dropped.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a separate property of a request")]
pub struct Call {
    pub(crate) member: Arc<Member>,
    who: Principal,
    deadline: Instant,
    /// `None`: the member itself makes the call.
    meter: Option<Arc<Meter>>,
    /// `None`: the author of its writes follows from `who` and `meter`.
    author: Option<Arc<Author>>,
    /// Its writes take effect only while all of these hold.
    fences: Option<Arc<[Fence]>>,
    /// Its writes may wait briefly for another write, so that both share one log entry.
    may_wait: bool,
    /// Its writes report health or release a lock.
    is_vital: bool,
    /// Its transactions are those of a client, so a branch that does not run may have a secret.
    has_foreign_branches: bool,
    /// Its reads see the old copies of subtrees that have moved.
    sees_old_copies: bool,
}

impl Member {
    /// A call for the member's own jobs. It has all rights and no limits.
    pub(crate) fn own_call(self: &Arc<Self>) -> Call {
        Call::new(self, Principal::Cluster, None)
    }
}

impl Call {
    pub(crate) fn new(member: &Arc<Member>, who: Principal, meter: Option<Arc<Meter>>) -> Self {
        let (member, deadline) = (Arc::clone(member), due::default());
        Self {
            member,
            who,
            deadline,
            meter,
            author: None,
            fences: None,
            may_wait: false,
            is_vital: false,
            has_foreign_branches: false,
            sees_old_copies: false,
        }
    }

    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    pub fn who(&self) -> &Principal {
        &self.who
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Counts the bytes of the call, and takes its result in steps. Most doors need only [`Self::end`].
    pub fn meter(&self) -> Option<&Arc<Meter>> {
        self.meter.as_ref()
    }

    /// The header of a response that reflects `revision`.
    pub fn header(&self, revision: Revision) -> Header {
        self.member.header(revision)
    }

    /// The same call with another deadline. A new call has ten seconds.
    #[must_use]
    pub fn until(self, deadline: Instant) -> Self {
        Self { deadline, ..self }
    }

    /// The same call without its credentials.
    #[must_use]
    pub fn anonymous(self) -> Self {
        Self { who: Principal::Nobody, ..self }
    }

    /// One request inside a stream or a session. It is counted with its `bytes`, and recorded as a call of `method`.
    pub fn request(&self, method: Option<&KnownMethod>, bytes: usize) -> Result<Self, LimitReached> {
        let meter = self.meter.as_ref().map(|stream| stream.request(method));
        if let Some(meter) = &meter {
            method.inspect(|method| meter.measure(method, None));
            meter.begin_request(bytes).inspect_err(|reached| meter.limited(reached))?;
        }
        Ok(Self::new(&self.member, self.who.clone(), meter))
    }

    /// One request of a session, with its own `method` in the audit log and the metrics. A refusal is not recorded,
    /// because the door makes its client wait: it finishes the earlier requests, and asks again after the retry time.
    pub fn admit(&self, method: &KnownMethod, bytes: usize) -> Result<Self, LimitReached> {
        let meter = self.meter.as_ref().map(|session| session.admit(method, bytes)).transpose()?;
        Ok(Self::new(&self.member, self.who.clone(), meter))
    }

    /// Records the result for the audit log and the metrics. A call that ends without one counts as cancelled.
    pub fn end(&self, code: Code, message: &str) {
        let Some(meter) = &self.meter else { return };
        meter.ended(code);
        if code == Code::Ok { meter.succeeded() } else { meter.failed(code, message) }
    }

    /// The same call with the rights of the member. The audit log and the history still name the client.
    pub(crate) fn of_cluster(self) -> Self {
        Self { author: Some(Arc::new(self.author())), who: Principal::Cluster, ..self }
    }

    /// The same call with a note for the revisions that it makes.
    #[must_use]
    pub fn with_note(self, note: String) -> Self {
        if note.is_empty() { self } else { Self { author: Some(Arc::new(Author { note, ..self.author() })), ..self } }
    }

    /// The same call, whose writes pass the rules of subtrees. They then need the right to change the cluster.
    #[must_use]
    pub fn overriding_rules(self) -> Self {
        Self { author: Some(Arc::new(Author { overrides: true, ..self.author() })), ..self }
    }

    fn author(&self) -> Author {
        self.author.as_deref().cloned().unwrap_or_else(|| {
            let address = self.meter().and_then(|meter| meter.address()).map(|from| from.ip().to_canonical());
            Author { address, ..Author::of(self.who.clone()) }
        })
    }

    /// The same call for writes that report health or release a lock. The quota does not refuse them, because clients
    /// would then use dead instances, or wait for a lock without a holder.
    #[must_use]
    pub fn vital(self) -> Self {
        Self { is_vital: true, ..self }
    }

    /// Its transactions are refused if any branch violates a schema with `x-sealed`.
    #[must_use]
    pub fn with_foreign_branches(self) -> Self {
        Self { has_foreign_branches: true, ..self }
    }

    pub(crate) fn unhurried(self, may_wait: bool) -> Self {
        Self { may_wait, ..self }
    }

    /// Whether the connection of the client has ended. Otherwise a call that is dropped was cancelled.
    pub(crate) fn has_lost_connection(&self) -> bool {
        self.meter.as_ref().is_some_and(|meter| meter.link().is_broken())
    }

    /// Measures the time until the result is dropped. The member's own calls do not count.
    fn timed(&self, histogram: fn(&Metrics) -> &Histogram) -> Option<HistogramTimer> {
        self.meter.is_some().then(|| histogram(&self.member.tasks.metrics).start_timer())
    }

    fn step(&self, name: &'static str) -> OpenStep<'_> {
        OpenStep::begin(name, self.meter.as_deref())
    }

    fn met(&self, error: &RequestError) {
        self.meter().inspect(|meter| meter.met(error));
    }
}
