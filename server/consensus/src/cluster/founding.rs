//! Chooses the member that begins a new cluster. The listed members agree on it once all of them have answered that
//! they are empty. An operator may allow a majority instead.
//!
//! The chosen member, the founder, begins the cluster alone and records the other listed names as awaited. Every other
//! member then claims its name: it is added as a learner, and gets a vote once it has caught up. A member that appears
//! much later does the same. Clients are served once a majority of the names has votes.
//!
//! # Why one list never makes two clusters
//! The choice is made by Paxos (Lamport, "Paxos Made Simple"). Each empty member is an acceptor for its name.
//! - A majority of the names accepts the founder. Any two majorities share a name, so a later proposer learns of an
//!   accepted founder and has to propose it again. This also holds for a slow third that sees a majority of its own.
//! - A pledge is on disk before it is answered. So a crash between any two steps forgets nothing.
//! - A member that belongs to a cluster makes no more pledges, and a directory belongs to one cluster for ever.
//!
//! This relies on the directories. Members that have lost their disks look like new ones, and only a member with data
//! can tell the difference. So each member must have answered.
//!
//! Example: `a`, `b` and `c` are listed, and `c` is down. `a` asks `b` for a promise in ballot (1, a), then to accept
//! `a`. `b` accepts and `a` crashes. `c` appears and asks `b` for a promise in ballot (2, c). `b` answers that it has
//! accepted `a`, so `c` proposes `a` too, and both wait until `a` is back.

use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_base::config::Start;
use quorate_proto::MemberId;
use quorate_proto::peer::{self, FoundRequest, FoundResponse};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::data_dir::{DataDir, DataDirError};

/// Metadata of a refused `hello`, with the kind of [`Starting`].
const STARTING: &str = "quorate-starting";
/// More metadata of a restored member: the revision of its snapshot.
const RESTORED_FROM: &str = "quorate-restored-from";

/// Why a running member cannot say yet to which cluster it belongs. It may have data, so no cluster is founded meanwhile.
///
/// It says so by a refusal, because older programs take every answer without members for that of an empty member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Starting {
    /// It opens its databases.
    Opening,
    /// It was restored, and waits for its turn. Older programs do not tell the revision of their snapshot.
    Restored(Option<i64>),
}

impl Starting {
    pub(crate) fn refusal(self) -> Status {
        let (kind, message) = match self {
            Self::Opening => ("opening", "it is starting"),
            Self::Restored(_) => ("restored", "it is starting from a restored snapshot"),
        };
        let mut refusal = Status::unavailable(message);
        refusal.metadata_mut().insert(STARTING, MetadataValue::from_static(kind));
        if let Self::Restored(Some(revision)) = self {
            refusal.metadata_mut().insert(RESTORED_FROM, revision.into());
        }
        refusal
    }

    /// `None`: the refusal has another reason.
    pub fn of(refusal: &Status) -> Option<Self> {
        let kind = refusal.metadata().get(STARTING)?;
        let revision = refusal.metadata().get(RESTORED_FROM).and_then(|text| text.to_str().ok()?.parse().ok());
        Some(if kind.as_bytes() == b"restored" { Self::Restored(revision) } else { Self::Opening })
    }
}

/// Whether a member has refused a `hello` because it is starting.
pub fn is_starting(refusal: &Status) -> bool {
    Starting::of(refusal).is_some()
}

/// The answers of the listed members to one round of questions, if none of them has a cluster.
#[derive(Debug, Clone, Copy)]
pub struct Turnout {
    pub listed: usize,
    /// This member counts too.
    pub empty: usize,
    pub is_any_starting: bool,
}

impl Turnout {
    /// Whether the empty members may begin a cluster. A member that does not answer may have all the data.
    pub fn allows_founding(self, with_majority: bool) -> bool {
        let needed = if with_majority { self.listed / 2 + 1 } else { self.listed };
        self.empty >= needed && !self.is_any_starting
    }

    /// Tells an operator why a majority is not enough.
    pub fn advice(self) -> Option<&'static str> {
        (self.allows_founding(true) && !self.allows_founding(false)).then_some(
            "a first start needs all listed members, because a silent one may have the data of this cluster; start it, \
             or add --found-with majority if it has never had any",
        )
    }
}

/// Identifies one attempt to choose a founder. A higher ballot replaces a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Ballot {
    /// Higher than every round that the proposer has seen.
    pub round: u64,
    /// Id of the proposing member, so that two proposers never have the same ballot.
    pub proposer: u64,
}

/// What a member has promised to proposers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pledge {
    /// The member takes part in no ballot below this one.
    pub promised: Ballot,
    /// The last founder that the member accepted, and the ballot of that.
    pub accepted: Option<(Ballot, MemberId)>,
}

impl Pledge {
    /// Promises to take part in `ballot`, and accepts `founder` if there is one. A higher promise stays as it is.
    pub fn answer(&mut self, ballot: Ballot, founder: Option<MemberId>) {
        if ballot < self.promised {
            return;
        }
        self.promised = ballot;
        if let Some(founder) = founder {
            self.accepted = Some((ballot, founder));
        }
    }
}

/// One attempt to choose a founder, in a round above `seen`. The error is the highest round of the answers.
///
/// `names` is the number of listed names. `members` are the running members, this one first. `ask` gives a member's
/// pledge after it was asked, or `None` without an answer.
pub async fn choose<F>(
    members: &[MemberId],
    names: usize,
    seen: u64,
    ask: impl Fn(MemberId, Ballot, Option<MemberId>) -> F,
) -> Result<MemberId, u64>
where
    F: Future<Output = Option<Pledge>>,
{
    let Some((own, others)) = members.split_first() else { return Err(seen) };
    let ballot = Ballot { round: seen.saturating_add(1), proposer: own.get() };
    let mut chosen = None;
    // The first round asks for promises. The second one asks to accept the founder that the promises allow.
    for _ in 0..2 {
        // This member answers first. Its own pledge keeps it from using a ballot twice.
        let mut pledges = vec![ask(*own, ballot, chosen).await];
        pledges.extend(join_all(others.iter().map(|member| ask(*member, ballot, chosen))).await);
        let pledges: Vec<Pledge> = pledges.into_iter().flatten().collect();
        let agreed = || pledges.iter().filter(|pledge| pledge.promised == ballot);
        if agreed().count() <= names / 2 {
            return Err(pledges.iter().map(|pledge| pledge.promised.round).max().unwrap_or(0).max(ballot.round));
        }
        let accepted = || agreed().filter_map(|pledge| pledge.accepted).max().map(|(_, founder)| founder);
        chosen = chosen.or_else(accepted).or(Some(*own));
    }
    chosen.ok_or(seen)
}

/// This member's part as an acceptor.
pub struct Acceptor {
    data_dir: Arc<DataDir>,
    /// The listed names, sorted. Empty for a member that was started without `--cluster`.
    names: Vec<String>,
    /// `None`, except during the member's first start with `--cluster`.
    pledge: Mutex<Option<Pledge>>,
    /// Whether this member may take part in founding a cluster.
    pub(crate) may_found: bool,
    /// A majority of the listed members is enough for that.
    pub(crate) founds_with_majority: bool,
    /// A cluster that this member founds has access control.
    pub(crate) founds_secured: bool,
}

impl Acceptor {
    /// Reads the pledge of an earlier start.
    pub fn open(
        data_dir: Arc<DataDir>,
        start: &Start,
        may_found: bool,
        founds_with_majority: bool,
        founds_secured: bool,
    ) -> Result<Self, DataDirError> {
        let mut names: Vec<String> = start.listed().iter().map(|(name, _)| name.clone()).collect();
        names.sort();
        let note = data_dir.founding(Note::decode)?;
        let binds = |note: &&Note| note.pledge.accepted.is_some() && data_dir.identity().cluster.is_none();
        if let Some(note) = note.as_ref().filter(binds).filter(|note| note.names != names) {
            return Err(DataDirError::OtherList { path: data_dir.path().to_owned(), names: note.names.join(", ") });
        }
        Ok(Self {
            names,
            pledge: Mutex::new(note.map(|note| note.pledge)),
            data_dir,
            may_found,
            founds_with_majority,
            founds_secured,
        })
    }

    /// Whether the first start of this member is in progress.
    pub fn is_open(&self) -> bool {
        self.pledge.lock().is_some()
    }

    /// Whether this member proposes no founder beside one with `root-password-file`. An accepted founder may be chosen already.
    pub(crate) fn leaves_founding_to_secured(&self) -> bool {
        !self.founds_secured && self.pledge.lock().is_some_and(|pledge| pledge.accepted.is_none())
    }

    /// Begins or continues the first start. Gives the highest round that this member has promised.
    pub fn begin(&self) -> Result<u64, DataDirError> {
        let mut pledge = self.pledge.lock();
        if pledge.is_none() {
            self.write(Pledge::default())?;
        }
        Ok(pledge.get_or_insert_default().promised.round)
    }

    /// Ends the first start.
    pub fn end(&self) -> Result<(), DataDirError> {
        let mut pledge = self.pledge.lock();
        self.data_dir.end_founding()?;
        *pledge = None;
        Ok(())
    }

    fn write(&self, pledge: Pledge) -> Result<(), DataDirError> {
        self.data_dir.set_founding(&Note { names: self.names.clone(), pledge }.encode())
    }

    /// Answers a proposer. The pledge is on disk before this returns.
    fn answer(&self, names: &[String], ballot: Ballot, founder: Option<MemberId>) -> Result<Pledge, Status> {
        if self.names.is_empty() {
            return Err(Status::invalid_argument("it was started without --cluster"));
        }
        if !self.may_found {
            return Err(Status::failed_precondition("its cluster-state is existing"));
        }
        if names != self.names {
            let (own, other) = (self.names.join(", "), names.join(", "));
            return Err(Status::invalid_argument(format!(
                "its --cluster lists {own}, not {other}; correct one of them"
            )));
        }
        let mut pledge = self.pledge.lock();
        let Some(before) = pledge.filter(|_| self.data_dir.identity().cluster.is_none()) else {
            return Err(Status::unavailable("it is not ready, or belongs to a cluster"));
        };
        let mut now = before;
        now.answer(ballot, founder);
        if now != before {
            self.write(now).map_err(|error| Status::unavailable(error.to_string()))?;
            *pledge = Some(now);
        }
        Ok(now)
    }

    /// Answers a proposer's message.
    pub fn found(&self, request: &FoundRequest) -> Result<FoundResponse, Status> {
        let ballot = request.ballot.map_or_else(Ballot::default, read);
        let pledge = self.answer(&request.names, ballot, MemberId::new(request.founder))?;
        let (accepted, founder) = pledge.accepted.unzip();
        Ok(FoundResponse {
            promised: Some(wire(pledge.promised)),
            accepted: accepted.map(wire),
            founder: founder.map_or(0, MemberId::get),
        })
    }

    pub fn request(&self, ballot: Ballot, founder: Option<MemberId>) -> FoundRequest {
        let founder = founder.map_or(0, MemberId::get);
        FoundRequest { ballot: Some(wire(ballot)), names: self.names.clone(), founder }
    }
}

/// Decodes the pledge of another member.
pub fn read_pledge(answer: FoundResponse) -> Pledge {
    let promised = answer.promised.map_or_else(Ballot::default, read);
    Pledge { promised, accepted: answer.accepted.map(read).zip(MemberId::new(answer.founder)) }
}

fn wire(ballot: Ballot) -> peer::Ballot {
    peer::Ballot { round: ballot.round, proposer: ballot.proposer }
}

fn read(ballot: peer::Ballot) -> Ballot {
    Ballot { round: ballot.round, proposer: ballot.proposer }
}

/// A pledge as the data directory keeps it until the first start is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub names: Vec<String>,
    pub pledge: Pledge,
}

impl Note {
    /// Text that an operator can read.
    pub fn encode(&self) -> String {
        let Pledge { promised, accepted } = self.pledge;
        let accepted = accepted.map_or_else(
            || "none".to_owned(),
            |(ballot, founder)| format!("{} {:016x} {founder}", ballot.round, ballot.proposer),
        );
        let names = self.names.join(",");
        format!("names {names}\npromised {} {:016x}\naccepted {accepted}\n", promised.round, promised.proposer)
    }

    /// `None` for a text that [`Note::encode`] did not write.
    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let names = lines.next()?.strip_prefix("names ")?.split(',').map(str::to_owned).collect();
        let id = |text: &str| u64::from_str_radix(text, 16).ok();
        let ballot = |text: &str| {
            let (round, proposer) = text.split_once(' ')?;
            Some(Ballot { round: round.parse().ok()?, proposer: id(proposer)? })
        };
        let promised = ballot(lines.next()?.strip_prefix("promised ")?)?;
        let accepted = match lines.next()?.strip_prefix("accepted ")? {
            "none" => None,
            accepted => {
                let (accepted, founder) = accepted.rsplit_once(' ')?;
                Some((ballot(accepted)?, MemberId::new(id(founder)?)?))
            }
        };
        lines.next().is_none().then_some(Self { names, pledge: Pledge { promised, accepted } })
    }
}

#[cfg(test)]
mod tests;
