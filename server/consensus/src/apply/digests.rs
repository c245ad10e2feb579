//! Compares the digests of all members, to find a store that differs. Each member asks all voters and judges itself.
//! The hashes of scrubs are compared in the same way. They come less often, and cover the whole content.
//!
//! Invariants:
//! - Only digests of the same log index are compared, and only where a majority of the voters has one.
//! - Members whose digest is in the minority are named, and leave service. Without a majority, no member is named. Then
//!   all are suspect, and writes are refused until the case is settled.
//! - A learner compares itself with the majority, and has no say.
//! - "No majority" is concluded only when none is possible any more. A voter whose scrub still runs may yet decide.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::runbook::Symptom;
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::MemberId;
use quorate_proto::peer::{DigestPair, DigestsRequest, DigestsResponse};
use quorate_state::digest::DigestMark;
use quorate_state::outcome::Fault;
use quorate_state::scrub::DEFINITION;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tokio::time::Instant;

use crate::MemberRecord;
use crate::handle::Consensus;
use crate::peers::links::{Links, Purpose};
use crate::store::state_dir::REJOIN_ADVICE;

const INTERVAL: Duration = Duration::from_secs(30);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const KINDS: [&str; 3] = ["the running digest", "the scrub's hash of the whole content", "the newest running digest"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// All digests that could be compared are equal.
    Equal,
    /// The digests of these members differ from the majority's.
    Minority {
        /// The newest log index at which they differ.
        log_index: u64,
        members: Vec<MemberId>,
    },
    /// No digest has a majority of the voters.
    NoMajority { log_index: u64 },
}

/// Digests of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digests {
    pub pairs: Vec<DigestPair>,
    /// The member may yet add a digest for this log index or a later one. `u64::MAX`: it is not waited for.
    pub open: u64,
}

/// Compares the digests of the newest log index that decides.
pub fn compare(voters: usize, answers: &BTreeMap<MemberId, Digests>) -> Verdict {
    let majority = voters / 2 + 1;
    let mut by_index: BTreeMap<u64, BTreeMap<u64, Vec<MemberId>>> = BTreeMap::new();
    for (member, Digests { pairs, .. }) in answers {
        for DigestPair { log_index, digest } in pairs {
            by_index.entry(*log_index).or_default().entry(*digest).or_default().push(*member);
        }
    }
    for (log_index, mut by_digest) in by_index.into_iter().rev() {
        let holders: Vec<MemberId> = by_digest.values().flatten().copied().collect();
        if holders.len() < majority {
            continue;
        }
        if by_digest.len() == 1 {
            return Verdict::Equal;
        }
        let most = by_digest.values().map(Vec::len).max().unwrap_or_default();
        if most >= majority {
            by_digest.retain(|_, members| members.len() < majority);
            return Verdict::Minority { log_index, members: by_digest.into_values().flatten().collect() };
        }
        let to_come = answers.iter().filter(|(id, pairs)| pairs.open <= log_index && !holders.contains(id));
        if most + to_come.count() < majority {
            return Verdict::NoMajority { log_index };
        }
    }
    Verdict::Equal
}

/// Compares the digests of a learner with those that a majority of the voters has.
fn compare_learner(learner: MemberId, own: &Digests, voters: usize, answers: &BTreeMap<MemberId, Digests>) -> Verdict {
    let theirs = || answers.values().flat_map(|answer| &answer.pairs);
    let is_agreed = |pair: &DigestPair| theirs().filter(|other| *other == pair).count() > voters / 2;
    let differs =
        |own: &&DigestPair| theirs().any(|pair| pair.log_index == own.log_index && pair != *own && is_agreed(pair));
    let wrong = own.pairs.iter().rfind(differs);
    wrong.map_or(Verdict::Equal, |pair| Verdict::Minority { log_index: pair.log_index, members: vec![learner] })
}

/// Compares this member's digests with the others' now and then, and stops the member if its data is wrong.
#[derive(Clone)]
pub struct Comparison {
    pub consensus: Consensus,
    pub links: Arc<Links>,
    pub tasks: Tasks,
}

impl Comparison {
    /// Never ends.
    pub async fn run(self) -> Result<(), Infallible> {
        let mut tick = tokio::time::interval_at(Instant::now() + INTERVAL, INTERVAL);
        loop {
            tick.tick().await;
            self.once().await;
        }
    }

    /// Makes one comparison. Members that do not answer are left out.
    pub async fn once(&self) {
        let voters: Vec<MemberRecord> =
            self.consensus.status().members.into_iter().filter(|member| !member.learner).collect();
        if voters.is_empty() {
            // The members are not known yet. That does not settle an earlier finding.
            return;
        }
        let asked = voters.iter().map(|voter| async move { (voter.id, self.ask(voter).await) });
        let answers = join_all(asked).await.into_iter();
        let answers: Vec<_> = answers.filter_map(|(member, answer)| Some((member, split(answer?)))).collect();
        let id = self.consensus.id();
        let is_learner = voters.iter().all(|voter| voter.id != id);
        let of_learner = is_learner.then(|| self.consensus.store_digests().ok()).flatten().map(split);
        let mut diverged = None;
        for (kind, what) in KINDS.into_iter().enumerate() {
            let digests = answers.iter().map(|(member, all)| (*member, all[kind].clone())).collect();
            diverged = diverged.max(self.act_on(what, &compare(voters.len(), &digests)));
            if let Some(own) = &of_learner {
                self.act_on(what, &compare_learner(id, &own[kind], voters.len(), &digests));
            }
        }
        self.consensus.set_diverged(diverged);
    }

    /// Stops this member if its data is wrong. Gives the log index at which no digest has a majority.
    fn act_on(&self, what: &str, verdict: &Verdict) -> Option<u64> {
        match verdict {
            Verdict::Equal => None,
            Verdict::Minority { log_index, members } if members.contains(&self.consensus.id()) => {
                self.tasks.fail(format!(
                    "{what} at log index {log_index} differs from the majority's: the data of this member, {}, is wrong; \
                     {REJOIN_ADVICE}",
                    self.consensus.id()
                ));
                None
            }
            // Those members stop themselves. The majority's data is right.
            Verdict::Minority { log_index, members } => {
                tracing::error!(what, log_index, ?members, "members differ from the majority and will stop");
                None
            }
            Verdict::NoMajority { log_index } => {
                let see = Symptom::Diverged.link();
                tracing::error!(what, log_index, see, "members differ and there is no majority; writes are refused");
                Some(*log_index)
            }
        }
    }

    async fn ask(&self, member: &MemberRecord) -> Option<DigestsResponse> {
        if member.id == self.consensus.id() {
            return self.consensus.store_digests().ok();
        }
        let target = (member.id.get(), member.peer_address.as_str());
        let answer = self
            .links
            .call(target, Purpose::Forward, DigestsRequest {}, async |mut peer, request| peer.digests(request).await);
        match tokio::time::timeout(ASK_TIMEOUT, answer).await {
            Ok(Ok(answer)) => Some(answer),
            Ok(Err(reason)) => {
                tracing::debug!(member = %member.id, reason, "a member does not answer with its digests");
                None
            }
            Err(_) => None,
        }
    }
}

impl Consensus {
    /// The stored digests of this member.
    pub fn store_digests(&self) -> Result<DigestsResponse, Fault> {
        // `open` must be read before the digests. Otherwise a scrub that ends in between would be missing from both.
        let next = self.applied_now().next_index;
        let scrub_open = self.scrubs().running().map_or(next, |running| running.min(next));
        let store = self.store();
        let view = View::new(store.snapshot())?;
        let pair = |mark: DigestMark| DigestPair { log_index: mark.index, digest: mark.digest };
        Ok(DigestsResponse {
            pairs: view.digests()?.into_iter().map(pair).collect(),
            current: Some(pair(view.digest())),
            scrub_open,
            scrubs: view.scrubs()?.into_iter().map(pair).collect(),
            scrub_definition: DEFINITION,
        })
    }
}

/// The digests of a member, in the order of [`KINDS`]. Ignores the scrub hashes of a program that computes them
/// differently.
fn split(answer: DigestsResponse) -> [Digests; 3] {
    let scrubs = if answer.scrub_definition == DEFINITION {
        Digests { pairs: answer.scrubs, open: answer.scrub_open }
    } else {
        Digests { pairs: Vec::new(), open: u64::MAX }
    };
    // A member that is at another index now can decide at the next comparison.
    let current = Digests { pairs: Vec::from_iter(answer.current), open: 0 };
    [Digests { pairs: answer.pairs, open: u64::MAX }, scrubs, current]
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pair = (u64, u64);

    fn digests(pairs: &[Pair], open: u64) -> Digests {
        let pair = |(log_index, digest): &Pair| DigestPair { log_index: *log_index, digest: *digest };
        Digests { pairs: pairs.iter().map(pair).collect(), open }
    }

    fn member(id: u64) -> MemberId {
        MemberId::new(id).unwrap()
    }

    fn verdict(voters: usize, pairs: &[(u64, &[Pair])]) -> Verdict {
        let pairs = pairs.iter().map(|(id, pairs)| (*id, *pairs, u64::MAX)).collect::<Vec<_>>();
        open_verdict(voters, &pairs)
    }

    fn open_verdict(voters: usize, pairs: &[(u64, &[Pair], u64)]) -> Verdict {
        let of = |(id, pairs, open): &(u64, &[Pair], u64)| (member(*id), digests(pairs, *open));
        compare(voters, &pairs.iter().map(of).collect())
    }

    #[test]
    fn the_minority_value_is_named() {
        let pairs: &[(u64, &[Pair])] =
            &[(1, &[(1024, 7), (2048, 8)]), (2, &[(1024, 7), (2048, 8)]), (3, &[(1024, 7), (2048, 9)])];
        assert_eq!(verdict(3, pairs), Verdict::Minority { log_index: 2048, members: vec![member(3)] });
    }

    #[test]
    fn a_member_that_lags_is_compared_at_an_older_index() {
        assert_eq!(verdict(3, &[(1, &[(1024, 7), (2048, 8)]), (2, &[(1024, 7)]), (3, &[])]), Verdict::Equal);
        assert_eq!(verdict(3, &[(1, &[(1024, 7)])]), Verdict::Equal, "one member alone decides nothing");
    }

    #[test]
    fn without_a_majority_no_member_is_named() {
        assert_eq!(verdict(3, &[(1, &[(1024, 7)]), (2, &[(1024, 8)])]), Verdict::NoMajority { log_index: 1024 });
    }

    #[test]
    fn a_voter_whose_scrub_still_runs_may_decide() {
        let (one, two): (&[Pair], &[Pair]) = (&[(9, 7), (20, 7)], &[(9, 7), (20, 8)]);
        let third = |pairs, open| open_verdict(3, &[(1, one, 21), (2, two, 21), (3, pairs, open)]);
        assert_eq!(third(&[(9, 7)], 20), Verdict::Equal, "its scrub runs, or has not begun");
        assert_eq!(third(&[(9, 7)], 21), Verdict::NoMajority { log_index: 20 }, "it has skipped this index");
        assert_eq!(third(&[(9, 7), (20, 8)], 21), Verdict::Minority { log_index: 20, members: vec![member(1)] });
        assert_eq!(third(&[(9, 3)], 20), Verdict::Minority { log_index: 9, members: vec![member(3)] });
        assert_eq!(open_verdict(3, &[(1, one, 21), (2, two, 21)]), Verdict::NoMajority { log_index: 20 });
        let five = [(1, one, 21), (2, two, 21), (3, &[(20, 6)][..], 21), (4, &[][..], 20), (5, &[][..], 21)];
        assert_eq!(open_verdict(5, &five), Verdict::NoMajority { log_index: 20 }, "one alone cannot settle it");
    }

    #[test]
    fn hashes_of_another_definition_are_ignored() {
        let (running, scrubs) = (digests(&[(1024, 1)], u64::MAX), digests(&[(1030, 2)], 1040));
        let answer = DigestsResponse {
            pairs: running.pairs.clone(),
            scrub_open: scrubs.open,
            scrubs: scrubs.pairs.clone(),
            scrub_definition: DEFINITION,
            current: None,
        };
        assert_eq!(split(answer.clone())[..2], [running.clone(), scrubs]);
        let other = DigestsResponse { scrub_definition: DEFINITION + 1, ..answer };
        assert_eq!(split(other)[..2], [running, digests(&[], u64::MAX)]);
    }

    #[test]
    fn a_learner_is_wrong_only_against_a_majority() {
        let against = |voters: [u64; 3]| {
            let answers = (1..).zip(voters).map(|(id, digest)| (member(id), digests(&[(9, digest)], 0))).collect();
            compare_learner(member(4), &digests(&[(9, 7)], 0), 3, &answers)
        };
        assert_eq!(against([8, 8, 7]), Verdict::Minority { log_index: 9, members: vec![member(4)] });
        assert_eq!(against([7, 7, 8]), Verdict::Equal);
        assert_eq!(against([5, 6, 8]), Verdict::Equal);
    }
}
