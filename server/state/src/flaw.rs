//! Flaws are bugs that a test plants on purpose, one at a time, to check that the simulation finds them. The list is in
//! docs/internals/simulation.md.
//!
//! Invariants:
//! - A release has no flaws: without debug assertions, [`Flaw::is_planted`] is always false and [`Flaw::put_in`] is
//!   missing.
//! - A flaw is active only in the thread that planted it. A simulation runs in one thread, so other tests are not
//!   affected.

use crate::codec::keys;
use crate::store::WriteBatch;

macro_rules! flaws {
    ($($(#[$doc:meta])* $flaw:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Flaw {
            $($(#[$doc])* $flaw,)*
        }

        impl Flaw {
            pub const ALL: [Self; [$(Self::$flaw),*].len()] = [$(Self::$flaw),*];
        }
    };
}

flaws! {
    /// The leader acknowledges a write before it is committed.
    AnswersBeforeCommit,
    /// The log reports entries as written before they are on disk.
    AcksBeforeWrite,
    /// A member does not write its vote to disk, so it can vote twice in a term after a restart.
    VoteNotSaved,
    /// The log is purged up to entries whose effects are not yet flushed to the store's disk.
    PurgesBeforeFlush,
    /// The store keeps the old applied position, so a restart applies entries a second time.
    AppliesAgain,
    /// A member installs a snapshot from which a part of the keys is missing.
    HalfSnapshot,
    /// The leader acknowledges the removal of a member but does not remove it, so the member still counts in the
    /// quorum.
    RemovedCounts,
    /// A write whose entry the leader discarded is answered as "not applied", though another leader may commit the
    /// entry.
    DiscardedIsNo,
    /// A write is answered as "not applied" because the last attempt failed, though an earlier one may have been
    /// applied.
    UnknownIsNo,
    /// The etcd API answers a write with unknown outcome by a status code after which etcd's clients repeat the write.
    InvitesRepeats,
    /// A leader that makes no progress keeps leading.
    StalledLeaderStays,
    /// A member that is far behind in applying counts as fit, and a successor is chosen by its log alone.
    BacklogIsFit,
    /// A leader whose disk alone is short keeps leading.
    ShortLeaderStays,
    /// A member installs a snapshot without verifying its blocks.
    InstallsDamage,
    /// Linearizable reads read the local state without a read barrier.
    NoBarrier,
    /// The leader answers read barriers without asking a quorum whether it still leads.
    TrustsStaleLeader,
    /// A read barrier accepts answers to appends that were sent before the barrier began.
    CreditsOldAnswers,
    /// A read that arrives during a barrier round takes the result of that round.
    JoinsRound,
    /// The window of request ids is empty after a restart or a snapshot.
    ForgetsRequestIds,
    /// A watch that is one revision behind the window of recent changes goes live anyway, and misses that revision.
    WindowEdge,
    /// A watch goes live one revision too late after it has read history, and misses changes.
    JointGap,
    /// A watch goes live one revision too early after it has read history, and repeats changes.
    JointRepeat,
    /// The changes of one transaction come in several messages that are not marked as fragments.
    TornTransaction,
    /// A watch reports that it has delivered everything up to a revision before it delivers the last changes.
    EarlyMark,
    /// A watch delivers the new value as the previous one.
    WrongPrevious,
    /// Reads at compacted revisions are answered.
    ServesCompacted,
    /// The leader renews a lease after it has proposed to end it.
    RenewsEnded,
    /// The leader answers keep-alives without asking a quorum whether it still leads.
    DeposedKeepAlive,
    /// A renewal does not clear the stored remaining time, so the next leader ends the lease too early.
    KeepsNote,
    /// A new leader gives leases only half of their TTL.
    HastyLeader,
    /// The time without a quorum counts against leases, if the leader keeps its term.
    OutageCounts,
    /// A lease that was renewed once never expires.
    Immortal,
    /// The end of a lease does not delete its keys.
    KeyOutlivesLease,
    /// A lock is granted though the contender key of the caller is deleted.
    GrantsToDead,
    /// The late clean-up of a lock attempt deletes the contender key though another attempt has rewritten it.
    LateCleanUp,
    /// A lock attempt that arrives after its retry withdraws the contender, though that holds.
    WithdrawsHolder,
    /// A lock attempt reports a hold whose keys another attempt has written last, and may still delete.
    ReportsUnsecured,
    /// Two exclusive contenders hold a lock at the same time.
    TwoHolders,
    /// Two transactions get the same revision.
    ReusesRevision,
    /// A member checks the rights of a write when the request arrives. Apply does not check them again.
    ChecksRightsEarly,
    /// Compares of transactions always hold.
    IgnoresCompares,
    /// Members store different times for the same entry.
    MembersDiffer,
    /// A purge deletes versions that are still readable.
    CompactsTooMuch,
    /// A directory does not get the revision at which a child was deleted.
    StaleDirectory,
    /// The read cache misses some changes.
    StaleReadCache,
    /// The writes of a session's run are sent as independent concurrent writes, so they may take effect in any order.
    RunUnordered,
    /// A reply to a session does not wait for the events up to the state that it shows.
    ReplyBeforeEvent,
    /// A session's new watch is set, and its queued events are sent, before the reply that sets it.
    EventBeforeWatchReply,
    /// The resume of a session does not raise the lease's holder, so writes of the older connection still take effect.
    ResumeWithoutClaim,
    /// A member that cannot write results keeps its health checks.
    StalledCheckerStays,
    /// A member that hears no leader keeps its health checks, because its renewals still arrive.
    DeafCheckerStays,
    /// A member that catches up takes expiries that were far apart for one mass loss.
    CountsOldLosses,
    /// The record of a protection stays until its lease ends, which a new leader delays.
    RecordOutlivesProtection,
    /// An agent whose attempts to join were slow pauses for longer than its lease.
    PausesBeyondLease,
    /// A member that starts during a protection gives it its whole time again.
    ProlongsProtection,
    /// A read of a service does not wait until the protection has seen the latest expiries.
    ReadsBeforeProtection,
    /// A watch of a service resumes after a protection as if its client had no expired instances.
    ResumeKeepsExpired,
    /// A member writes the key of its checks again instead of renewing the lease.
    RewritesCheckerKey,
    /// The failed probe of one member decides alone.
    ProbeDecidesAlone,
    /// A cursor of the store passes deleted keys beyond its range. A test outside the simulation counts them.
    CursorWithoutBounds,
    /// An answer that its client does not read keeps its room. A test outside the simulation finds it.
    KeepsUnread,
    /// A restored cluster begins at the revision that its restore has chosen. The search of recoveries finds it.
    RestoreKeepsItsRank,
    /// A recovery at a new address replaces no cluster, although it is no copy. The search of recoveries finds it.
    RecoveryRunsApart,
    /// A JWT of any issuer counts. Tests outside the simulation find this flaw, and all after it.
    JwtIgnoresIssuer,
    /// A JWT for another audience logs in.
    JwtIgnoresAudience,
    /// A JWT works after its `exp`, and without one.
    JwtIgnoresExpiry,
    /// A JWT works before its `nbf`.
    JwtIgnoresStart,
    /// A JWT logs in with a wrong signature.
    JwtIgnoresSignature,
    /// A JWT chooses its own algorithm, such as `none`.
    JwtTrustsAlgorithm,
    /// A JWT logs in with an extension that it calls critical.
    JwtIgnoresCritical,
    /// A `*` in a claim of a JWT matches bindings.
    JwtClaimIsPattern,
    /// A JWT that matches the bindings of two users becomes the first one.
    JwtTakesFirstUser,
    /// A JWT acts as a user with the role `root`.
    JwtGetsRoot,
    /// The open calls of a JWT go on after its binding is removed.
    JwtOutlivesBinding,
}

#[cfg(debug_assertions)]
thread_local! {
    static PUT_IN: std::cell::Cell<Option<Flaw>> = const { std::cell::Cell::new(None) };
    static ASKED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    static REACHED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

impl Flaw {
    /// Whether this flaw is active in this thread.
    #[inline]
    pub fn is_planted(self) -> bool {
        #[cfg(debug_assertions)]
        {
            let is_planted = PUT_IN.get() == Some(self);
            if is_planted {
                REACHED.set(REACHED.get() + 1);
            }
            is_planted
        }
        #[cfg(not(debug_assertions))]
        {
            false
        }
    }

    /// Activates a flaw in this thread, or none.
    #[cfg(debug_assertions)]
    pub fn put_in(flaw: Option<Self>) {
        PUT_IN.set(flaw);
        ASKED.set(0);
        REACHED.set(0);
    }

    /// How often this thread has run code with the active flaw.
    #[cfg(debug_assertions)]
    pub fn reached() -> u64 {
        REACHED.get()
    }

    /// If this flaw is active: true at every `one_in`-th call.
    pub fn happens(self, one_in: u64) -> bool {
        #[cfg(debug_assertions)]
        return self.is_planted()
            && ASKED.with(|asked| {
                asked.set(asked.get() + 1);
                asked.get().is_multiple_of(one_in)
            });
        #[cfg(not(debug_assertions))]
        return false && one_in > 0;
    }
}

/// The deletion for [`Flaw::HalfSnapshot`].
pub fn half_of_a_store() -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.delete_range([keys::table::CURRENT], keys::current(b"/sim/3"));
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "what another thread sees is what is tested")]
    fn one_flaw_is_active_and_only_in_its_thread() {
        assert!(Flaw::ALL.iter().all(|flaw| !flaw.is_planted()));
        #[cfg(debug_assertions)]
        {
            Flaw::put_in(Some(Flaw::NoBarrier));
            assert_eq!(Flaw::ALL.iter().filter(|flaw| flaw.is_planted()).count(), 1);
            let elsewhere = std::thread::spawn(|| Flaw::NoBarrier.is_planted()).join();
            assert!(!elsewhere.unwrap());
            Flaw::put_in(None);
            assert!(!Flaw::NoBarrier.is_planted());
        }
    }
}
