//! One seat of a rollout, and the readers that have the candidate in it, one after the other.
//!
//! Invariants:
//! - A name stands for all streams that have it. Each must accept the candidate, and the end of one is a loss.
//! - A stream with a splay, as that of `quorate exec`, restarts the streams of its name that have none. Their first end is no
//!   loss, but the reader has the candidate only when as many are back.
//! - A reader has kept the candidate only up to its last pulse. So a process that hangs proves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Holding, SETTLING_MIN, Stream, Terms};

/// A reader that moves to another member is back within this time.
const MOVE_WITHIN: Duration = Duration::from_secs(1);
/// The same if its member is lost, which leaves no trace of the stream.
pub(super) const RETURN_WITHIN: Duration = Duration::from_secs(10);
/// Members ask for a pulse each second, unless they lack a leader. So a short `--answer` does not apply to it.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(5);
/// Ordinary churn replaces up to this share of the readers in one wait.
const CHURN: f64 = 0.1;

#[derive(Default)]
pub(super) struct Seat {
    pub holder: Option<Holder>,
    /// When its first reader accepted the candidate.
    pub opened: Option<Duration>,
    /// When it last had a reader with a verdict, while no instance was lacking.
    pub sound_at: Option<Duration>,
    /// One reader has kept the candidate for a whole wait.
    pub is_proven: bool,
    /// The readers that it has lost since one lasted a whole wait.
    pub losses: u32,
    /// How long those had the seat in all.
    exposure: Duration,
}

pub(super) struct Holder {
    pub name: String,
    /// The number of streams that it had at first.
    pub width: usize,
    pub has_verdict: bool,
    /// The last pulse of each session, with its time.
    pulses: BTreeMap<u64, (u64, Duration)>,
    /// The sessions that end when their program is restarted with the candidate.
    restarting: BTreeSet<u64>,
    seated: Duration,
    /// Its time for a verdict counts from here.
    asked: Duration,
    accepted: Option<Duration>,
    heard: Duration,
    absent_since: Option<Duration>,
}

pub(super) fn live(streams: &[Stream]) -> impl Iterator<Item = &Stream> {
    streams.iter().filter(|stream| stream.has != Holding::Gone)
}

/// Whether a stream belongs to a program that runs under another of these streams.
fn is_inner(stream: &Stream, all: &[Stream]) -> bool {
    stream.splay.is_zero() && live(all).any(|other| !other.splay.is_zero())
}

impl Seat {
    pub fn give(&mut self, name: &str, streams: &[Stream], now: Duration) {
        let pulses: BTreeMap<_, _> = live(streams).map(|stream| (stream.session, (stream.pulse, now))).collect();
        self.holder = Some(Holder {
            name: name.to_owned(),
            width: pulses.len(),
            has_verdict: false,
            pulses,
            restarting: live(streams).filter(|it| is_inner(it, streams)).map(|it| it.session).collect(),
            seated: now,
            asked: now,
            accepted: None,
            heard: now,
            absent_since: None,
        });
    }

    /// Takes the streams with the holder's name. Returns the holder if it has gone.
    pub fn observe(&mut self, streams: &[Stream], terms: &Terms, now: Duration) -> Result<Option<Holder>, String> {
        let Some(holder) = &mut self.holder else { return Ok(None) };
        let is_absent = |session: &u64| live(streams).all(|it| it.session != *session);
        holder.pulses.retain(|session, _| !(holder.restarting.contains(session) && is_absent(session)));
        let Some(absent) = holder.pulses.keys().find(|session| is_absent(session)) else {
            holder.listen(streams, terms, now)?;
            self.opened = self.opened.or(holder.accepted);
            return Ok(None);
        };
        let is_restarted = live(streams).count() >= holder.width;
        let has_trace = streams.iter().any(|stream| stream.session == *absent);
        let since = *holder.absent_since.get_or_insert(now);
        holder.has_verdict = false;
        let patience = if has_trace || is_restarted { MOVE_WITHIN } else { RETURN_WITHIN };
        if now.saturating_sub(since) < patience {
            return Ok(None);
        }
        self.losses += 1;
        self.exposure += since.saturating_sub(holder.seated);
        Ok(self.holder.take())
    }

    /// Notes what the holder has shown so far.
    pub fn credit(&mut self, wait: Duration) {
        let Some(holder) = self.holder.as_ref().filter(|holder| holder.has_verdict) else { return };
        self.sound_at = Some(holder.heard);
        if holder.kept() >= Some(wait) {
            (self.is_proven, self.losses, self.exposure) = (true, 0, Duration::ZERO);
        }
    }

    /// Whether the holder has vanished by this time, and may only be moving to another member.
    pub fn is_absent_since(&self, time: Duration) -> bool {
        self.holder.as_ref().and_then(|holder| holder.absent_since).is_some_and(|since| since <= time)
    }

    /// An upper bound of the probability that churn causes this many losses in so short a time, by Poisson's law.
    pub fn chance_of_losses(&self, wait: Duration) -> f64 {
        let expected = CHURN * self.exposure.div_duration_f64(wait.max(SETTLING_MIN));
        (1..=self.losses).map(|number| expected / f64::from(number)).product()
    }
}

impl Holder {
    fn listen(&mut self, streams: &[Stream], terms: &Terms, now: Duration) -> Result<(), String> {
        let is_back = self.absent_since.take().is_some();
        for stream in live(streams) {
            let last = self.pulses.entry(stream.session).or_insert((stream.pulse, now));
            if stream.pulse == 0 || stream.pulse != last.0 || self.accepted.is_none() {
                *last = (stream.pulse, now);
            }
        }
        self.heard = self.pulses.values().map(|(_, at)| *at).min().unwrap_or(now);
        if is_back || self.accepted.is_some() {
            self.asked = now;
        }
        let has_candidate =
            self.pulses.len() >= self.width && live(streams).all(|stream| stream.has == Holding::Candidate);
        self.accepted = has_candidate.then(|| self.accepted.unwrap_or(now));
        self.has_verdict = self.kept() >= Some(terms.settling());
        let splay = live(streams).map(|stream| stream.splay).max().unwrap_or_default();
        let (since, patience) = if has_candidate {
            (self.heard, terms.answer.max(SILENCE_MIN))
        } else {
            (self.asked, terms.answer.saturating_add(splay))
        };
        if !is_back && now.saturating_sub(since) >= patience {
            return Err(format!("{} has not answered within {patience:?} (see --answer)", self.name));
        }
        Ok(())
    }

    fn kept(&self) -> Option<Duration> {
        Some(self.heard.saturating_sub(self.accepted?))
    }
}
