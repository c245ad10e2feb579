//! A fleet in simulated time, with one look at it in each second.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::super::{Holding, Judge, Look, Share, Stream, Terms};

const STEPS: [Share; 3] = [Share::Count(1), Share::Percent(25), Share::Percent(100)];
/// A rollout that takes this many seconds hangs.
const FOR_EVER: u64 = 20_000;

/// The judge cannot tell an orderly exit from a crash, so both are `Ends`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    Refuses,
    Ends,
    /// A supervisor starts the process again.
    Restarts,
    Hangs,
    Deregisters,
}

#[derive(Debug, Clone, Default)]
pub struct Deployment {
    pub name: String,
    pub size: usize,
    /// Each reader follows this many nested paths that the rollout changes, beside the first.
    pub further_paths: u64,
    pub splay: u64,
    /// The seconds that a reader needs to apply a value.
    pub slowness: u64,
    pub renewal: Renewal,
    pub has_service: bool,
    /// From this second on, all readers are replaced, a quarter at a time.
    pub deployed_at: Option<u64>,
    /// At this second, the last readers leave for good, and this many stay.
    pub scaled_at: Option<(u64, usize)>,
    /// An older rollout of another subtree has its first reader in these seconds.
    pub busy: Range<u64>,
    /// The harm of the candidate, the seconds until it shows, and the readers that it hits.
    pub harm: Option<(Harm, u64, Range<usize>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Renewal {
    #[default]
    SameName,
    NewName,
    /// The replacement has a new name, and starts before its predecessor ends.
    Surge,
}

#[derive(Debug, Clone, Default)]
pub struct Fleet {
    pub seed: u64,
    pub programs: Vec<Deployment>,
    pub wait: u64,
    /// The share of the readers that is replaced in each wait.
    pub churn: f64,
    /// In these seconds, a third of the readers is at no member.
    pub member_outage: Range<u64>,
    /// In these seconds, the cluster gives no answer.
    pub cluster_outage: Range<u64>,
}

#[derive(Debug)]
pub struct Outcome {
    pub verdict: Result<(), String>,
    pub seconds: u64,
    /// For each program: the most readers that were harmed at one time.
    pub harmed: Vec<usize>,
}

#[derive(Clone, Default)]
struct Process {
    name: String,
    session: u64,
    /// Its position in the program, which a replacement inherits.
    replica: usize,
    life: Range<u64>,
    takes_at: Option<u64>,
    hung_at: Option<u64>,
    is_harmed: bool,
}

struct Replicas<'a> {
    spec: &'a Deployment,
    processes: Vec<Process>,
    sessions: u64,
    /// The replicas that the candidate has left without a sound process.
    down: BTreeSet<usize>,
}

impl Fleet {
    pub fn random(seed: u64, is_bad: bool) -> Self {
        let random = &mut StdRng::seed_from_u64(!seed);
        let wait = *[30, 60, 120].choose(random).unwrap();
        let harms = [Harm::Refuses, Harm::Ends, Harm::Restarts, Harm::Hangs, Harm::Deregisters];
        let (harm, delay) = (*harms.choose(random).unwrap(), random.random_range(0..wait) * random.random_range(0..2));
        let count = random.random_range(1..=5);
        let victim = random.random_bool(0.7).then(|| random.random_range(0..count));
        let program = |number| {
            let size = *[1, 1, 2, 3, 4, 6, 8, 12, 20, 40].choose(random).unwrap();
            let is_hit = is_bad && victim.is_none_or(|victim| victim == number);
            Deployment {
                name: format!("program{number}"),
                size,
                further_paths: random.random_range(0..2),
                splay: *[0, 0, 0, 20].choose(random).unwrap(),
                slowness: *[0, 0, 1, 8].choose(random).unwrap(),
                renewal: *[Renewal::SameName, Renewal::NewName, Renewal::Surge].choose(random).unwrap(),
                has_service: random.random() || is_hit && harm == Harm::Deregisters,
                deployed_at: random.random_bool(0.1).then(|| random.random_range(0..3 * wait)),
                scaled_at: None,
                busy: if random.random_bool(0.1) { 0..random.random_range(0..wait) } else { 0..0 },
                harm: is_hit.then_some((harm, delay, 0..size)),
            }
        };
        let programs = (0..count).map(program).collect();
        let [member_outage, cluster_outage] = [(); 2].map(|()| {
            let start = random.random_range(0..10 * wait);
            start..start + random.random_range(1..9)
        });
        Self { seed, programs, wait, churn: 0.1, member_outage, cluster_outage }
    }

    /// The same fleet without churn, deployments and outages.
    pub fn calm(&self) -> Self {
        let programs =
            self.programs.iter().map(|program| Deployment { deployed_at: None, ..program.clone() }).collect();
        Self { seed: self.seed, programs, wait: self.wait, ..Self::default() }
    }

    pub fn roll_out(&self) -> Outcome {
        let (random, seconds) = (&mut StdRng::seed_from_u64(self.seed), Duration::from_secs);
        let (wait, services) = (seconds(self.wait), Vec::new());
        let mut judge = Judge::new(Terms {
            at_once: Share::Percent(25),
            wait,
            answer: seconds(30),
            replace: seconds(60),
            services,
        });
        let mut programs: Vec<_> = self.programs.iter().map(Replicas::new).collect();
        let (mut step, mut harmed) = (0, vec![0; programs.len()]);
        judge.begin_step(STEPS[0], false);
        for now in 0..FOR_EVER {
            let chosen: BTreeSet<_> = judge.chosen().collect();
            for (program, most) in programs.iter_mut().zip(&mut harmed) {
                program.renew(self.churn / wait.as_secs_f64(), random, now);
                program.follow(&chosen, random, now);
                *most = program.harmed(now).max(*most);
            }
            if self.cluster_outage.contains(&now) {
                continue;
            }
            let mut look = Look::default();
            for program in &programs {
                program.show(&mut look, self.member_outage.contains(&now), now);
            }
            // The command refuses to begin without a reader.
            if look.programs.is_empty() && judge.last_look.is_none() {
                continue;
            }
            match judge.judge(&look, seconds(now)) {
                Ok(false) => {}
                Ok(true) if step + 1 < STEPS.len() => {
                    step += 1;
                    judge.begin_step(STEPS[step], step + 1 == STEPS.len());
                }
                verdict => return Outcome { verdict: verdict.map(drop), seconds: now, harmed },
            }
        }
        panic!("no verdict for {self:?}");
    }
}

impl<'a> Replicas<'a> {
    fn new(spec: &'a Deployment) -> Self {
        let mut this = Self { spec, processes: Vec::new(), sessions: 0, down: BTreeSet::new() };
        (0..spec.size).for_each(|replica| this.start(replica, 0));
        this
    }

    fn start(&mut self, replica: usize, at: u64) {
        self.sessions += 2;
        let suffix = if self.spec.renewal == Renewal::SameName || at == 0 { 0 } else { self.sessions };
        let name = format!("{}-{replica:02}-{suffix}", self.spec.name);
        self.processes.push(Process {
            name,
            session: self.sessions,
            replica,
            life: at..FOR_EVER,
            ..Process::default()
        });
    }

    /// Replaces processes for reasons that have nothing to do with the candidate. Each takes up to 10 s.
    fn renew(&mut self, chance: f64, random: &mut StdRng, now: u64) {
        let Deployment { size, deployed_at, scaled_at, renewal, .. } = *self.spec;
        self.processes.retain(|process| process.life.end + 5 > now);
        for index in 0..self.processes.len() {
            let Process { replica, life, .. } = &mut self.processes[index];
            let (replica, turn) = (*replica, 15 * (*replica / (size / 4).max(1)) as u64);
            if life.start >= now || life.end < FOR_EVER {
                continue;
            }
            if scaled_at.is_some_and(|(at, staying)| at == now && replica >= staying) {
                life.end = now;
            } else if random.random_bool(chance) || deployed_at.is_some_and(|at| at + turn == now) {
                let later = now + random.random_range(1..=10);
                let (end, start) = if renewal == Renewal::Surge { (later, now) } else { (now, later) };
                life.end = end;
                self.start(replica, start);
            }
        }
    }

    fn follow(&mut self, chosen: &BTreeSet<&str>, random: &mut StdRng, now: u64) {
        let (spec, mut restarts) = (self.spec, Vec::new());
        for process in self.processes.iter_mut().filter(|process| process.life.contains(&now) && !process.is_harmed) {
            let is_offered = chosen.contains(process.name.as_str());
            let later = || now + spec.slowness + random.random_range(0..=spec.splay);
            process.takes_at = is_offered.then(|| process.takes_at.unwrap_or_else(later));
            let Some((harm, delay, hit)) = &spec.harm else { continue };
            process.is_harmed = hit.contains(&process.replica) && process.takes_at.is_some_and(|at| at + delay <= now);
            match harm {
                Harm::Ends | Harm::Restarts if process.is_harmed => {
                    restarts
                        .extend((*harm == Harm::Restarts && process.life.end == FOR_EVER).then_some(process.replica));
                    process.life.end = now;
                }
                Harm::Hangs if process.is_harmed => process.hung_at = Some(now),
                _ => {}
            }
        }
        for replica in restarts {
            self.start(replica, now + random.random_range(1..=10));
        }
    }

    fn harmed(&mut self, now: u64) -> usize {
        self.down.extend(self.processes.iter().filter(|process| process.is_harmed).map(|process| process.replica));
        for sound in self.processes.iter().filter(|process| process.life.contains(&now) && !process.is_harmed) {
            self.down.remove(&sound.replica);
        }
        self.down.len()
    }

    fn show(&'a self, look: &mut Look<'a>, lacks_a_member: bool, now: u64) {
        let (spec, mut instances) = (self.spec, 0);
        for process in self.processes.iter().filter(|process| process.life.start <= now) {
            let harm = spec.harm.as_ref().filter(|_| process.is_harmed).map(|(harm, ..)| *harm);
            let is_alive = now < process.life.end;
            // A new process registers two seconds after it has read its configuration.
            let has_registered = process.life.start == 0 || process.life.start + 2 <= now;
            instances += usize::from(is_alive && has_registered && harm != Some(Harm::Deregisters));
            let has = match process.takes_at {
                _ if lacks_a_member && process.session.is_multiple_of(3) => continue,
                None if !is_alive => continue,
                Some(_) if !is_alive => Holding::Gone,
                _ if process.replica == 0 && spec.busy.contains(&now) => Holding::OtherCandidate,
                Some(at) if at <= now => Holding::Candidate,
                _ => Holding::Tree,
            };
            if harm == Some(Harm::Refuses) {
                look.refusal = Some((&process.name, "too large"));
            }
            let (pulse, splay) = (1 + process.hung_at.unwrap_or(now), Duration::from_secs(spec.splay));
            let streams =
                (0..=spec.further_paths).map(|path| Stream { session: process.session + path, has, pulse, splay });
            look.programs.entry(&spec.name).or_default().entry(&process.name).or_default().extend(streams);
        }
        look.instances.extend(spec.has_service.then_some((spec.name.as_str(), instances)));
    }
}
