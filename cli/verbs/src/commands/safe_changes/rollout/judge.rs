//! Decides which readers get the candidate of a rollout, and whether a step has passed. It is a pure function of the looks at
//! the fleet and their times.
//!
//! A step opens *seats* in each program. The reader in a seat has the candidate. If it goes, its replacement takes the seat.
//!
//! | evidence | verdict |
//! |---|---|
//! | a reader has refused the candidate | go back |
//! | a seated reader gives no verdict, or its pulse stops | go back |
//! | a seated reader is not replaced in time, and the others of its program did not shrink alike | go back |
//! | a seat loses readers faster than churn can explain | go back |
//! | most readers of a program, and at least three, have gone from their seats | go back |
//! | a service lacks instances for too long | go back |
//! | each seat has a sound reader after the wait, and most seats of each program have kept one for a whole wait | the step passes |
//!
//! Invariants:
//! - The last step passes only when every seat has kept one reader for a whole wait. So going back early only limits harm.
//! - A reader's word that it has closed in good order changes no verdict.
//! - Readers without a verdict, lost readers and lost instances together use up a program's share of `--at-once`.

mod headcount;
mod program;
mod seat;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use program::Program;
use seat::RETURN_WITHIN;

/// A longer time between two looks is an outage of the cluster, which counts against no reader.
const GAP_MAX: Duration = Duration::from_secs(3);
/// A program that fails at once needs about this long to end.
const SETTLING_MIN: Duration = Duration::from_secs(2);

/// A part of a program's readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    Count(usize),
    Percent(usize),
}

/// The flags of `quorate rollout` that the verdict depends on.
#[derive(Debug, Clone)]
pub struct Terms {
    pub at_once: Share,
    pub wait: Duration,
    pub answer: Duration,
    pub replace: Duration,
    pub services: Vec<String>,
}

/// The fleet at one moment.
#[derive(Debug, Default)]
pub struct Look<'a> {
    /// The streams by program, and by the name of their reader.
    pub programs: BTreeMap<&'a str, Streams<'a>>,
    /// The number of sound instances of each observed service.
    pub instances: BTreeMap<&'a str, usize>,
    /// A reader that has refused the candidate, and its reason.
    pub refusal: Option<(&'a str, &'a str)>,
}

pub type Streams<'a> = BTreeMap<&'a str, Vec<Stream>>;

/// One session of a reader.
#[derive(Debug, Clone, Copy)]
pub struct Stream {
    pub session: u64,
    pub has: Holding,
    /// 0: its library sends none.
    pub pulse: u64,
    pub splay: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holding {
    Tree,
    Candidate,
    /// An older rollout has the reader, and goes first.
    OtherCandidate,
    /// The stream has ended while it had the candidate.
    Gone,
}

pub struct Judge {
    terms: Terms,
    programs: BTreeMap<String, Program>,
    services: BTreeMap<String, Service>,
    /// The share of a step whose seats the next look counts.
    next_share: Option<Share>,
    is_last_step: bool,
    last_look: Option<Duration>,
    /// The time since the first look, without outages.
    now: Duration,
}

#[derive(Default)]
struct Service {
    at_first: usize,
    /// It has had one instance for each reader of the program with its name.
    follows_program: bool,
    lacking: usize,
    complete_at: Duration,
    doubted_until: Duration,
}

impl Judge {
    pub fn new(terms: Terms) -> Self {
        let (programs, services) = Default::default();
        Self { terms, programs, services, next_share: None, is_last_step: false, last_look: None, now: Duration::ZERO }
    }

    pub fn begin_step(&mut self, share: Share, is_last: bool) {
        (self.next_share, self.is_last_step) = (Some(share), is_last);
    }

    /// Whether the step has passed. The error says why the rollout must go back.
    pub fn judge(&mut self, look: &Look<'_>, time: Duration) -> Result<bool, String> {
        self.now += self.last_look.replace(time).map_or(Duration::ZERO, |last| time.saturating_sub(last).min(GAP_MAX));
        if let Some((name, reason)) = look.refusal {
            return Err(format!("{name} has refused the candidate: {reason}"));
        }
        for (name, streams) in &look.programs {
            if !self.programs.contains_key(*name) {
                self.programs.insert((*name).to_owned(), Program::new(name, streams));
            }
        }
        for (name, program) in &mut self.programs {
            program.observe(look.programs.get(name.as_str()).unwrap_or(&Streams::new()), &self.terms, self.now)?;
        }
        self.count_instances(look)?;
        if let Some(share) = self.next_share.take() {
            self.count_seats(share);
        }
        if self.programs.values().all(|program| program.wanted == 0) {
            return Err("no reader is left".to_owned());
        }
        self.fill_seats(look);
        let seated =
            self.programs.values().try_fold(Duration::ZERO, |last, program| Some(last.max(program.seated_at()?)));
        let has_passed =
            |end| self.programs.values().all(|program| program.has_passed(end, self.is_last_step, &self.terms));
        Ok(seated.is_some_and(|seated| has_passed(seated.saturating_add(self.terms.wait))))
    }

    /// The names of the readers that get the candidate now.
    pub fn chosen(&self) -> impl Iterator<Item = &str> {
        self.programs.values().flat_map(Program::seated)
    }

    /// The programs with one reader share a step like the readers of one program, but the last step takes them all.
    fn count_seats(&mut self, share: Share) {
        let (mut singles, larger): (Vec<_>, Vec<_>) =
            self.programs.values_mut().filter(|program| program.size() > 0).partition(|program| program.size() == 1);
        for program in larger {
            program.wanted = share.rounded_up(program.size()).max(program.wanted);
        }
        singles.sort_by_key(|program| program.wanted == 0);
        let count = if self.is_last_step { singles.len() } else { share.rounded_up(singles.len()) };
        singles.into_iter().take(count).for_each(|program| program.wanted = 1);
    }

    fn fill_seats(&mut self, look: &Look<'_>) {
        for (name, program) in &mut self.programs {
            let own = self.services.iter().filter(|(service, it)| !it.follows_program || *service == name);
            program.credit(own.map(|(_, service)| service.lacking).max().unwrap_or(0), &self.terms);
        }
        let is_single_at_risk = |program: &Program| program.size() == 1 && program.wanted > 0 && program.at_risk() > 0;
        let mut singles_wait = self.programs.values().any(is_single_at_risk);
        for (name, program) in &mut self.programs {
            if let Some(streams) = look.programs.get(name.as_str()).filter(|_| program.size() > 1 || !singles_wait) {
                program.fill_seats(streams, &self.terms, self.now);
                singles_wait |= is_single_at_risk(program);
            }
        }
    }

    fn count_instances(&mut self, look: &Look<'_>) -> Result<(), String> {
        let scaled_down: usize = self.programs.values().map(Program::scaled_down).sum();
        for (&name, &sound) in &look.instances {
            let new = Service { at_first: sound, complete_at: self.now, ..Service::default() };
            let (service, program) = (self.services.entry(name.to_owned()).or_insert(new), self.programs.get(name));
            service.follows_program |= program.is_some_and(|program| program.size() == sound);
            let expected = match program {
                Some(program) if service.follows_program => program.present(),
                _ if self.terms.services.iter().any(|named| named == name) => {
                    service.at_first.saturating_sub(scaled_down)
                }
                _ => 0,
            };
            let lacking = expected.saturating_sub(sound);
            // The readers of a lost member are missing while their instances stay, which hides a lasting shortage for a while.
            let has_lasted = self.now.saturating_sub(service.complete_at) >= RETURN_WITHIN;
            if has_lasted && program.is_some_and(|program| program.present() < program.size()) {
                service.doubted_until = self.now + RETURN_WITHIN;
            }
            service.lacking = lacking.max(usize::from(self.now < service.doubted_until));
            if lacking == 0 {
                service.complete_at = self.now;
            } else if self.now.saturating_sub(service.complete_at) >= self.terms.replace {
                let replace = self.terms.replace;
                return Err(format!(
                    "the service {name} has lost {lacking} of {expected} instances for {replace:?} (see --replace)"
                ));
            }
        }
        Ok(())
    }
}

impl Terms {
    /// An acceptance is a verdict once it has lasted this long.
    fn settling(&self) -> Duration {
        (self.wait / 10).max(self.wait.min(SETTLING_MIN))
    }
}

impl Share {
    fn rounded_up(self, all: usize) -> usize {
        match self {
            Self::Count(count) => count.min(all),
            Self::Percent(percent) => (all * percent).div_ceil(100),
        }
    }

    /// At least one.
    fn rounded_down(self, all: usize) -> usize {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => (all * percent / 100).max(1),
        }
    }
}

impl FromStr for Share {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let share = match text.trim().strip_suffix('%') {
            Some(percent) => percent.trim().parse().ok().filter(|it| (1..=100).contains(it)).map(Self::Percent),
            None => text.trim().parse().ok().filter(|count| *count > 0).map(Self::Count),
        };
        share.ok_or("a share is a number of readers, or 1% to 100%")
    }
}

#[cfg(test)]
mod tests;
