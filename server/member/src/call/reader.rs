//! The stream of one reader: its reports come in, and its candidates go out.
//!
//! Invariants:
//! - The first response follows a read barrier, so a reader that was away learns of the end of its candidate.
//! - A candidate is valid for one TTL after the last known renewal of its lease. An election or an outage adds no time.
//! - A member that knows of no such renewal neither offers the candidate, nor takes it from a reader that brings it.
//! - The right to read is checked before each candidate.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, join_all};
use quorate_base::error::shorten::shortened;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Task;
use quorate_base::runtime::{due, latest};
use quorate_proto::v1;
use quorate_proto::v1::reader::Presence;
use quorate_state::rules::{Rollout, span_of};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::readers::{Offered, Offers};
use crate::{Call, Freshness, Member, Needs, OpenWatches, Weight};

const FAULT_BYTES_MAX: usize = 256;
const PROGRAM_BYTES_MAX: usize = 128;
/// While a rollout runs, its lease is looked up this often.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// The same while the leader knows of no renewal. The readers' time runs out meanwhile.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// A reader answers each response with a pulse. So a candidate is repeated after this time, even if no refresh has changed it.
const REPEAT_AFTER: Duration = Duration::from_millis(1_200);
/// The wait for the leader delays the end of other rollouts.
const LEASE_PATIENCE: Duration = Duration::from_millis(500);
/// After a success, the watch of a reader has this long to bring the new values.
const WRITTEN_PATIENCE: Duration = Duration::from_secs(3);

pub struct ReaderStream {
    call: Call,
    id: u64,
    state: v1::ReadRequest,
    offers: latest::Receiver<Arc<Offers>>,
    /// The candidate and its end in the last response. `None` before the first one.
    sent: Option<(u64, Option<Instant>)>,
    sent_at: Instant,
    /// Completes when this member ends the stream.
    over: BoxFuture<'static, RequestError>,
    /// How the reader goes if this value is dropped. `None`: this member has sent it away.
    going: Option<Presence>,
    _counted: OpenWatches,
}

impl Call {
    /// The door has checked path and name.
    pub async fn open_reader(&self, first: v1::ReadRequest) -> Result<ReaderStream, RequestError> {
        // A closed subtree has no candidates, and its operator looks for the readers that have stayed behind.
        self.clone().with_old_copies().open_any_reader(first).await
    }

    async fn open_any_reader(&self, first: v1::ReadRequest) -> Result<ReaderStream, RequestError> {
        let (member, span) = (&self.member, span_of(first.path.as_bytes()));
        let needs = Needs::Keys(span.clone());
        self.read(Freshness::LINEARIZABLE, needs.clone(), Weight::Light, |_| Ok(())).await?;
        let mut counted = OpenWatches::new(self.meter.clone());
        counted.add(|| vec![span])?;
        member.readers.following.call_once(|| {
            member.tasks.spawn_until_stopped(Task::Rollouts, &Handle::current(), follow_rollouts(Arc::clone(member)));
        });
        let (mut offers, applied) = (member.readers.offers.subscribe(), member.consensus.applied_now().rules_revision);
        let is_current = async { offers.wait_for(|offers| offers.revision >= applied).await.is_ok() };
        if timeout_at(self.deadline, is_current).await != Ok(true) {
            return Err(ConsensusError::Deadline { waiting_for: "the rollouts", happened: Happened::No }.into());
        }
        let address = self.meter().and_then(|meter| meter.address()).map(|from| from.ip().to_canonical().to_string());
        let id = member.readers.add(v1::Reader { address: address.unwrap_or_default(), ..Default::default() });
        let (call, over, going) = (self.clone(), self.clone().until_over(needs).boxed(), Some(Presence::Broken));
        let mut stream = ReaderStream {
            call,
            id,
            state: first.clone(),
            offers,
            sent: None,
            sent_at: Instant::now(),
            over,
            going,
            _counted: counted,
        };
        stream.report(first);
        Ok(stream)
    }

    async fn until_over(self, needs: Needs) -> RequestError {
        let mut contact_lost = self.member.contact_lost();
        tokio::select! {
            biased;
            () = self.member.closing() => ConsensusError::ShuttingDown { happened: Happened::No }.into(),
            _ = async { contact_lost.wait_for(|lost| *lost).await.is_ok() } => {
                ConsensusError::NoQuorum { reason: "no leader was heard of lately".to_owned(), happened: Happened::No }.into()
            }
            refused = self.until_refused(needs) => refused,
        }
    }
}

impl ReaderStream {
    /// Takes a message of the reader. Path, name and session stay those of the first one.
    pub fn report(&mut self, mut report: v1::ReadRequest) {
        if report.leaving {
            self.going = Some(Presence::Left);
        }
        let v1::ReadRequest { path, name, session, .. } = std::mem::take(&mut self.state);
        let [fault, candidate_fault] = [&mut report.fault, &mut report.candidate_fault]
            .map(|text| shortened(std::mem::take(text), FAULT_BYTES_MAX));
        let [program, executable] = [&report.program, &report.executable]
            .map(|text| text[..text.floor_char_boundary(PROGRAM_BYTES_MAX)].to_owned());
        self.state = v1::ReadRequest { path, name, session, fault, candidate_fault, program, executable, ..report };
        self.call.member.readers.update(self.id, self.state.clone());
    }

    /// Waits for the next response. Safe to drop. An error ends the stream.
    pub async fn next(&mut self) -> Result<v1::ReadResponse, RequestError> {
        loop {
            let offers = Arc::clone(&self.offers.borrow_and_update());
            let offered = offers.for_reader(&self.state, self.held());
            let news = Some((offered.map_or(0, |it| it.rollout.id), offered.map(|it| it.valid_until)));
            let repeat_at = self.sent_at + REPEAT_AFTER;
            let is_due = news != self.sent || (offered.is_some() && repeat_at <= Instant::now());
            if is_due && !self.awaits_renewal(&offers) {
                let response = self.response(offered).await.inspect_err(|_| self.going = None)?;
                (self.sent, self.sent_at) = (news, Instant::now());
                return Ok(response);
            }
            tokio::select! {
                biased;
                error = &mut self.over => {
                    self.going = None;
                    return Err(error);
                }
                _ = self.offers.changed() => {}
                () = due::at(offered.map(|it| it.valid_until.min(repeat_at))) => {}
            }
        }
    }

    /// Whether the reader brings a candidate of whose command this member knows nothing. The reader's own timer then decides.
    fn awaits_renewal(&self, offers: &Offers) -> bool {
        let is_brought = |it: &&Offered| it.rollout.id == self.state.candidate_id && !it.is_written;
        self.sent.is_none() && offers.all.iter().find(is_brought).is_some_and(|it| it.valid_until <= Instant::now())
    }

    fn held(&self) -> u64 {
        self.sent.map_or(0, |(id, _)| id)
    }

    /// Borrows mutably, because the future in `over` is not `Sync`.
    async fn response(&mut self, offered: Option<&Offered>) -> Result<v1::ReadResponse, RequestError> {
        let header = Some(self.call.header(self.call.member.revision()));
        let Some(offered) = offered else { return Ok(v1::ReadResponse { header, ..Default::default() }) };
        let candidate_id = offered.rollout.id;
        let is_known = self.held() == candidate_id && self.state.candidate_id == candidate_id;
        let changes = if is_known { Vec::new() } else { offered.changes(&self.state.path).collect() };
        self.call.check(Needs::Keys(span_of(self.state.path.as_bytes()))).await?;
        let valid = offered.valid_until.saturating_duration_since(Instant::now());
        Ok(v1::ReadResponse {
            header,
            candidate_id,
            changes,
            valid_ms: valid.as_millis().try_into().unwrap_or(u64::MAX),
        })
    }
}

impl Drop for ReaderStream {
    fn drop(&mut self) {
        let going = self.going.filter(|_| self.held() != 0 && !self.call.member.is_closing());
        self.call.member.readers.remove(self.id, going.map(|presence| (self.held(), presence)));
    }
}

/// Publishes the rollouts for all readers of this member, after each change and as their leases are renewed.
async fn follow_rollouts(member: Arc<Member>) -> Result<(), std::convert::Infallible> {
    let mut applied = member.consensus.applied();
    loop {
        let before = Arc::clone(&member.readers.offers.borrow());
        let Ok((offers, pause)) = next_offers(&member, &before).await else {
            // A snapshot replaces the store.
            sleep(LEASE_PATIENCE).await;
            continue;
        };
        let (revision, refresh) = (offers.revision, (!offers.all.is_empty()).then(|| Instant::now() + pause));
        member.readers.publish(offers);
        tokio::select! {
            biased;
            is_open = async { applied.wait_for(|mark| mark.rules_revision > revision).await.is_ok() } => if !is_open { return Ok(()) },
            () = due::at(refresh) => {}
        }
    }
}

/// The offers, and the time until their refresh.
async fn next_offers(member: &Arc<Member>, before: &Offers) -> Result<(Offers, Duration), RequestError> {
    let (known, asked) = (member.own_call().known_rules().await?, Instant::now());
    let with_lease = async |rollout: Arc<Rollout>| {
        let last = before.all.iter().find(|it| it.rollout.id == rollout.id).map_or(asked, |it| it.valid_until);
        let lease = member.consensus.time_to_live(rollout.offer.lease, asked + LEASE_PATIENCE).await;
        let renewed_ms = lease.as_ref().map_or(0, |times| times.remaining_ms.saturating_sub(times.grace_ms));
        let valid_until = match lease {
            // A lease that has just ended may belong to a success, which this member will apply in a moment.
            Ok(times) if times.remaining_ms == 0 => last.min(asked + LEASE_PATIENCE),
            _ if renewed_ms == 0 => last,
            _ => asked + Duration::from_millis(renewed_ms),
        };
        (Offered { rollout, valid_until, is_written: false }, renewed_ms > 0)
    };
    let mut all = Vec::new();
    for ended in before.all.iter().filter(|it| known.rollouts.values().all(|now| now.id != it.rollout.id)) {
        if ended.is_written {
            all.extend((ended.valid_until > asked).then(|| ended.clone()));
        } else if is_written(member, Arc::clone(&ended.rollout)).await? {
            all.push(Offered { valid_until: asked + WRITTEN_PATIENCE, is_written: true, ..ended.clone() });
        }
    }
    let running: Vec<_> = known.rollouts.values().cloned().map(with_lease).collect();
    let running = join_all(running).await;
    let pause = if running.iter().all(|(_, is_renewed)| *is_renewed) { REFRESH_EVERY } else { RETRY_EVERY };
    all.extend(running.into_iter().map(|(offered, _)| offered));
    Ok((Offers { revision: known.revision, all }, pause))
}

/// Whether the store has all values of a rollout.
async fn is_written(member: &Arc<Member>, rollout: Arc<Rollout>) -> Result<bool, RequestError> {
    let read = member.read_unchecked(Weight::Heavy, move |view| {
        for edit in &rollout.offer.edits {
            if view.get(&edit.key, None)?.map(|kv| kv.value) != edit.value {
                return Ok(false);
            }
        }
        Ok(view.revision() > rollout.began_at)
    });
    read.await
}
