//! The readers and the seats of one program.
//!
//! Invariants:
//! - A seat whose reader has gone stays empty until a replacement has arrived. So a bad candidate does not pass from one
//!   sound reader to the next.
//! - While an older rollout has a reader, the program gives up its seats. That rollout would take their readers, and give all
//!   back at once, with values that none has tried together with this candidate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::headcount::Headcount;
use super::seat::{Holder, SILENCE_MIN, Seat, live};
use super::{Holding, Streams, Terms};

/// Repeated losses send the rollout back if churn causes them in fewer than one of 10 000 programs. A fleet has several
/// programs, and a rollout several steps.
const CHANCE_MIN: f64 = 1e-4;
/// Churn often takes two readers of a small program at the same time.
const MASS_LOSS_MIN: usize = 3;

#[derive(Default)]
pub(super) struct Program {
    /// For messages.
    label: String,
    /// The seats that the present step needs.
    pub wanted: usize,
    seats: Vec<Seat>,
    /// The readers without a seat, with the times of their arrival.
    free: BTreeMap<String, Duration>,
    /// A name that has gone from its seat is back once it has this many streams again.
    widths: BTreeMap<String, usize>,
    headcount: Headcount,
    lacking_instances: usize,
    /// The sum of the pulses of the readers that an older rollout has, and since when it is the same.
    busy: Option<(u64, Duration)>,
}

impl Program {
    pub fn new(name: &str, streams: &Streams<'_>) -> Self {
        let present = streams.iter().filter(|(_, streams)| live(streams).next().is_some());
        let free = present.map(|(name, _)| ((*name).to_owned(), Duration::ZERO)).collect();
        Self { label: if name.is_empty() { "the unnamed program" } else { name }.to_owned(), free, ..Self::default() }
    }

    /// Notes which readers have come, gone or answered. The error says why the rollout must go back.
    pub fn observe(&mut self, streams: &Streams<'_>, terms: &Terms, now: Duration) -> Result<(), String> {
        let of = |name: &str| streams.get(name).map(Vec::as_slice).unwrap_or_default();
        let (label, seats) = (&self.label, f64::from(u32::try_from(self.seats.len()).unwrap_or(u32::MAX)));
        for seat in &mut self.seats {
            let own = seat.holder.as_ref().map(|holder| of(&holder.name)).unwrap_or_default();
            let Some(gone) = seat.observe(own, terms, now)? else { continue };
            if seat.losses > 1 && seat.chance_of_losses(terms.wait) * seats < CHANCE_MIN {
                return Err(format!(
                    "{} readers of {label} have disappeared one after another while they had the candidate, the last being {}",
                    seat.losses, gone.name
                ));
            }
            self.widths.insert(gone.name.clone(), gone.width);
            self.headcount.leave(Some(gone.name), now);
        }
        for _ in self.free.extract_if(.., |name, _| live(of(name)).next().is_none()) {
            self.headcount.leave(None, now);
        }
        let seated: BTreeSet<_> =
            self.seats.iter().filter_map(|seat| Some(seat.holder.as_ref()?.name.as_str())).collect();
        for (name, streams) in streams.iter().filter(|(name, _)| !seated.contains(*name)) {
            if !self.free.contains_key(*name) && live(streams).count() >= self.widths.get(*name).map_or(1, |it| *it) {
                self.free.insert((*name).to_owned(), now);
                self.headcount.arrive(now);
            }
        }
        self.judge_losses(terms.replace, now)?;
        self.give_way(streams, terms, now)
    }

    /// A reader that hangs shows the candidate of another rollout for ever, but without a pulse.
    fn give_way(&mut self, streams: &Streams<'_>, terms: &Terms, now: Duration) -> Result<(), String> {
        let all = streams.iter().flat_map(|(name, own)| own.iter().map(move |stream| (name, stream)));
        let busy = all.filter(|(_, stream)| stream.has == Holding::OtherCandidate);
        let pulses = busy.clone().fold(0, |sum: u64, (_, stream)| sum.wrapping_add(stream.pulse));
        let unchanged = self.busy.take().filter(|(last, _)| *last == pulses && pulses != 0);
        let Some((name, stream)) = busy.clone().next() else { return Ok(()) };
        let (_, since) = *self.busy.insert(unchanged.unwrap_or((pulses, now)));
        if now.saturating_sub(since) >= terms.answer.max(SILENCE_MIN).saturating_add(stream.splay) {
            return Err(format!("{name} has not answered, and still has the candidate of another rollout"));
        }
        // A reader without a verdict may be harmed, so it stays under observation.
        let stays = |holder: &Holder| !holder.has_verdict && busy.clone().all(|(name, _)| **name != holder.name);
        let given_up = self.seats.extract_if(.., |seat| !seat.holder.as_ref().is_some_and(stays));
        self.free.extend(given_up.filter_map(|seat| Some((seat.holder?.name, Duration::ZERO))));
        Ok(())
    }

    fn judge_losses(&mut self, replace: Duration, now: Duration) -> Result<(), String> {
        let (label, size, lost) = (&self.label, self.size(), self.headcount.missing_from_seats());
        if lost >= MASS_LOSS_MIN && lost > size / 2 {
            return Err(format!("{lost} of {size} readers of {label} have disappeared while they had the candidate"));
        }
        self.headcount.expire(&self.seats, size, replace, now).map_err(|name| {
            format!(
                "{name} has disappeared while it had the candidate, and no reader has replaced it within {replace:?} (see \
                 --replace). If {label} was only scaled down, try again"
            )
        })?;
        self.wanted = self.wanted.min(self.size());
        while self.seats.len() > self.wanted
            && let Some(empty) = self.seats.iter().rposition(|seat| seat.holder.is_none())
        {
            self.seats.remove(empty);
        }
        Ok(())
    }

    /// A reader proves nothing while instances are lacking, because one of them may be its own.
    pub fn credit(&mut self, lacking_instances: usize, terms: &Terms) {
        self.lacking_instances = lacking_instances;
        self.seats.iter_mut().filter(|_| lacking_instances == 0).for_each(|seat| seat.credit(terms.wait));
    }

    /// An empty seat goes to the newest reader, and a new seat to the first name.
    pub fn fill_seats(&mut self, streams: &Streams<'_>, terms: &Terms, now: Duration) {
        if self.busy.is_some() {
            return;
        }
        let at_once = terms.at_once.rounded_down(self.size().saturating_sub(self.headcount.spare()));
        let empty: Vec<_> = (0..self.seats.len()).filter(|index| self.seats[*index].holder.is_none()).collect();
        let replaced = empty.len().saturating_sub(self.headcount.missing_from_seats());
        let indexes = empty.into_iter().take(replaced).chain(self.seats.len()..self.wanted);
        for index in indexes.take(at_once.saturating_sub(self.at_risk())) {
            let mut free =
                self.free.iter().filter_map(|(name, arrived)| Some((streams.get_key_value(name.as_str())?, *arrived)));
            let is_new = index == self.seats.len();
            let next = if is_new { free.next() } else { free.max_by_key(|(_, arrived)| *arrived) };
            let Some(((name, own), _)) = next else { return };
            self.seats.extend(is_new.then(Seat::default));
            self.seats[index].give(name, own, now);
            self.free.remove(*name);
        }
    }

    /// The readers that the candidate may have harmed, or may harm soon.
    pub fn at_risk(&self) -> usize {
        let undecided = self.seats.iter().filter(|seat| seat.holder.as_ref().is_some_and(|holder| !holder.has_verdict));
        undecided.count() + self.headcount.suspected(Duration::MAX) + self.lacking_instances
    }

    /// When the last seat of this step got a reader that accepted. `None`: that is still to come.
    pub fn seated_at(&self) -> Option<Duration> {
        let last = self.seats.iter().try_fold(Duration::ZERO, |last, seat| Some(last.max(seat.opened?)));
        last.filter(|_| self.seats.len() >= self.wanted)
    }

    /// The wait of the step ends at `end`. A large fleet always misses some reader, so later losses hold back only the last
    /// step, and only for a while.
    pub fn has_passed(&self, end: Duration, is_last_step: bool, terms: &Terms) -> bool {
        let (seats, proven) = (self.seats.len(), self.seats.iter().filter(|seat| seat.is_proven).count());
        let losses_until = if is_last_step { end.saturating_add(terms.replace) } else { end };
        (proven == seats || !is_last_step && proven > seats / 2)
            && self.seats.iter().all(|seat| seat.sound_at >= Some(end) && !seat.is_absent_since(losses_until))
            && self.headcount.suspected(losses_until) == 0
    }

    pub fn seated(&self) -> impl Iterator<Item = &str> {
        self.seats.iter().filter_map(|seat| Some(seat.holder.as_ref()?.name.as_str()))
    }

    pub fn present(&self) -> usize {
        self.free.len() + self.seated().count()
    }

    /// With the readers whose replacements are still expected.
    pub fn size(&self) -> usize {
        self.present() + self.headcount.missing()
    }

    pub fn scaled_down(&self) -> usize {
        self.headcount.scaled_down
    }
}
