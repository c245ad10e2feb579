//! `quorate once`: runs a command on one host for each tick of a schedule, as a job of the client library.
//!
//! Invariants:
//! - The slot follows from the time of the start, however long the call waits.
//! - One call starts the command at most once.
//! - A skipped slot that is known to have failed never gives the exit code 0. With `--at-least-once`, only a success
//!   records a slot, whatever its trace says.

mod cron;
mod past;
mod runs;
mod schedule;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate::{Client, ErrorKind, Job, Key, LockGuard};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::cron::{CronLine, DAY_MS, HOUR_MS, MINUTE_MS};
use self::runs::JobRecords;
use self::schedule::Schedule;
use crate::commands::jobs::lock;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, note};
use crate::shared::hold::{self, Ended, HeldCommand};
use crate::signals::{self, Signals};

pub const EXAMPLES: &str = "\
Put the same line into the crontab of each host. The first host runs the command under the lock NAME,
and the others skip it. Jobs of the libraries with this name share the slots.
The command gets the variables of `quorate lock`, and QUORATE_JOB_SLOT.

With --cron, a call counts for the line's last due time, however late it starts. With --per, it counts
for the period of its start. If the starts of the hosts lie around a period's end, they still share
one run, up to 2/5 of a period and at most 15m apart. A job can move from --per to --cron at any time.

Exit code: that of the command. If it is skipped: 0, or 4 if the run of this period has failed or
was lost. 1 if it ended with 0 after a signal to stop, 7 if the lock stayed busy, 8 if it was lost.
With --at-least-once, a period that is used up has succeeded, and gives 0.

Examples:
  quorate once jobs/report --cron '*/5 * * * *' -- ./report.sh
  quorate once jobs/backup --cron '30 1 * * mon-fri' --zone Europe/Berlin -- ./backup.sh
  quorate once jobs/poll --per 30s -- ./poll.sh
  quorate once jobs/sync --per 1h --at-least-once --wait 30m -- ./sync.sh
  quorate once --list                                 show the last run of each job
  quorate once --list jobs/                           only those whose names begin with jobs/";

/// A waiter looks at the slot again after this time, and then half as often. So it need not sit out another host's run.
const FIRST_LOOK: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(mut_arg("command", |arg| arg.help("Command to run").required_unless_present("list")))]
pub struct OnceArgs {
    /// Name of the job; with --list, a prefix of names
    #[arg(value_parser = input::prefix_parser(), required_unless_present = "list")]
    pub name: Option<Bytes>,
    /// Run once for each due time of this line of the crontab, such as '*/5 * * * *' or @daily
    #[arg(long, value_name = "LINE", conflicts_with = "per")]
    pub cron: Option<CronLine>,
    /// Run once in each period of this length: the shortest distance between two runs. Give this or --cron
    #[arg(long, value_name = "DURATION", value_parser = period_ms, required_unless_present_any = ["cron", "list"])]
    pub per: Option<i64>,
    /// Time zone of the schedule: a name such as Europe/Berlin, or local. A new job with --per above 1h needs it,
    /// unless this host is in UTC [default: local with --cron, UTC with --per]
    #[arg(long, value_parser = zone)]
    pub zone: Option<TimeZone>,
    /// Use up the period only when the command succeeds, so that another host or a later call repeats a failed run
    #[arg(long)]
    pub at_least_once: bool,
    /// Wait at most this long for the lock, and for the end of an outage [default: one period for the lock, and
    /// --timeout for an outage]
    #[arg(long, value_name = "DURATION", value_parser = input::duration)]
    pub wait: Option<Duration>,
    /// If this machine fails or loses its network, others get the lock after this time, plus --grace
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "10s")]
    pub ttl: Duration,
    /// Print nothing if another call has this period
    #[arg(long, short)]
    pub quiet: bool,
    /// Show the last run of each job: who, when, and with what result
    #[arg(long, conflicts_with_all = ["cron", "per", "zone", "at_least_once", "wait", "command"])]
    pub list: bool,
    #[command(flatten)]
    pub command: HeldCommand,
}

impl OnceArgs {
    /// `--list` has none.
    fn schedule(&self) -> Option<Schedule> {
        let zone = self.zone.clone();
        match self.cron.clone() {
            Some(line) => Some(Schedule::Cron { line, zone: zone.unwrap_or_else(TimeZone::system) }),
            None => Some(Schedule::Per { period_ms: self.per?, zone }),
        }
    }
}

fn period_ms(text: &str) -> Result<i64, String> {
    let ms = i64::try_from(input::duration(text)?.as_millis()).ok();
    ms.filter(|ms| (1..=36_500 * DAY_MS).contains(ms)).ok_or_else(|| "a period is from 1ms to 36500d".to_owned())
}

fn zone(name: &str) -> Result<TimeZone, String> {
    let found = if name.eq_ignore_ascii_case("local") { TimeZone::try_system() } else { TimeZone::get(name) };
    let unknown = || "this host knows no such zone; write a name such as Europe/Berlin, or install tzdata".to_owned();
    found.ok().filter(|zone| !zone.is_unknown()).ok_or_else(unknown)
}

pub async fn run(args: OnceArgs, connection: &Connection, output: Output) -> Result<(), Failure> {
    let (name, client) = (args.name.clone().unwrap_or_default(), connection.client()?);
    let mut while_waiting = Signals::listen(&signals::ending())?;
    let Some(schedule) = args.schedule() else {
        return hold::until_signal(&mut while_waiting, runs::list(&name, &client, output)).await;
    };
    let start_ms = Timestamp::now().as_millisecond();
    let has_begun = Cell::new(false);
    let mut due = DueSlot {
        args: &args,
        connection,
        client: &client,
        name: input::key(&name)?,
        slot: schedule.slot_by_clock(start_ms),
        is_slot_chosen: false,
        schedule,
        start_ms,
        has_begun: &has_begun,
    };
    let interrupted = async {
        let signal = while_waiting.next().await;
        if has_begun.get() { std::future::pending().await } else { hold::ended_by(signal) }
    };
    let result = tokio::select! {
        biased;
        failure = interrupted => Err(failure),
        result = Box::pin(due.run_or_skip(output)) => result,
    };
    // If this fails, the lease ends after its time to live.
    let _ = timeout(hold::RELEASE_WITHIN, client.close()).await;
    result
}

struct DueSlot<'a> {
    args: &'a OnceArgs,
    connection: &'a Connection,
    client: &'a Client,
    name: Key,
    schedule: Schedule,
    start_ms: i64,
    slot: i64,
    /// The slot takes the job's last run into account.
    is_slot_chosen: bool,
    /// From then on, signals are for the command.
    has_begun: &'a Cell<bool>,
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Cluster(#[from] quorate::Error),
    #[error(transparent)]
    Command(#[from] Failure),
    #[error(
        "this host is not in UTC, so a new job with a period above 1h needs a time zone; \
         add --zone local or --zone UTC, or give the line of the crontab with --cron"
    )]
    NeedsZone,
}

impl DueSlot<'_> {
    fn job(&self) -> Job {
        // The next holder must wait until the command has been killed.
        let lock = |lock: quorate::Lock| lock.owner(hold::default_owner()).lock_delay(self.args.command.grace);
        let job = self.client.job(&self.name).with_lock(lock).ttl(self.args.ttl).cooperative();
        if self.args.at_least_once { job.record_after() } else { job }
    }

    async fn run_or_skip(&mut self, output: Output) -> Result<(), Failure> {
        let mut signals = Signals::listen(&signals::ending())?;
        let limit = self.args.wait.unwrap_or(Duration::from_millis(self.schedule.period_ms().unsigned_abs()));
        let (began, mut look) = (Instant::now(), FIRST_LOOK);
        loop {
            let (tried, left, mut ended) = (Instant::now(), limit.saturating_sub(began.elapsed()), None);
            let error = match self.attempt(left.min(look), &mut signals, &mut ended).await {
                Ok(true) => return self.check_trace(Ok(())).await,
                Ok(false) => return self.explain_skip(output).await,
                Err(AttemptError::Command(failure)) => return self.check_trace(Err(failure)).await,
                Err(AttemptError::NeedsZone) => return Err(Failure::Usage(AttemptError::NeedsZone.to_string())),
                Err(AttemptError::Cluster(error)) => error,
            };
            if let Some((end, checked)) = ended {
                if self.args.at_least_once {
                    note("the cluster has not confirmed the end of this run, so another call may repeat it");
                }
                return self.args.command.result(end, checked, Err(error));
            }
            // The advice of the member names only the first key that the job needs.
            if error.reason() == Some(quorate::Reason::PermissionDenied) {
                note(&format!("the role of a job needs read-write on '{}*'", self.name));
            }
            let is_busy = error.reason() == Some(quorate::Reason::LockBusy);
            let is_outage = matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId | ErrorKind::Reacquire);
            if self.has_begun.get() || left.is_zero() || !(is_busy || is_outage && self.args.wait.is_some()) {
                return Err(error.into());
            }
            look = if is_busy { look.saturating_mul(2) } else { FIRST_LOOK };
            sleep_until(tried + left.min(FIRST_LOOK)).await;
        }
    }

    /// Returns whether the command has run.
    async fn attempt(
        &mut self,
        wait: Duration,
        signals: &mut Signals,
        ended: &mut Option<(Ended, quorate::Result<()>)>,
    ) -> Result<bool, AttemptError> {
        if !self.is_slot_chosen {
            self.choose_slot().await?;
        }
        loop {
            let (taken_back, joined) = oneshot::channel();
            let work = async |guard: &LockGuard, _| {
                // Another host may have begun this tick with an earlier slot since the choice.
                let is_same_tick = |run| self.schedule.joins(self.start_ms, run) && run.slot < self.slot;
                if let Some(slot) = past::take_back(guard, self.client, self.name.as_bytes(), is_same_tick).await? {
                    // The job must be dropped here, or it would write the end of this run.
                    let _ = taken_back.send(slot);
                    return std::future::pending().await;
                }
                Ok(self.run_command(guard, signals, ended).await?)
            };
            let job = self.job().wait(wait);
            self.slot = tokio::select! {
                has_run = job.once_described(self.slot, work) => return has_run,
                Ok(slot) = joined => slot,
            };
        }
    }

    async fn choose_slot(&mut self) -> Result<(), AttemptError> {
        let past = past::read(self.name.as_bytes(), self.client).await?;
        let is_new = past.record.is_none() && past.run.is_none();
        if is_new && self.schedule.lacks_zone() && schedule::differs_from_utc(&TimeZone::system(), self.start_ms) {
            return Err(AttemptError::NeedsZone);
        }
        let (slot, early_ms) = self.schedule.choose(self.start_ms, past);
        let left_ms = (self.start_ms + early_ms - Timestamp::now().as_millisecond()).clamp(0, early_ms);
        sleep(Duration::from_millis(left_ms.unsigned_abs())).await;
        (self.slot, self.is_slot_chosen) = (slot, true);
        Ok(())
    }

    /// `ended` gets the end of the command and the state of its lock, which an error of the cluster must not hide.
    async fn run_command(
        &self,
        guard: &LockGuard,
        signals: &mut Signals,
        ended: &mut Option<(Ended, quorate::Result<()>)>,
    ) -> Result<(), Failure> {
        self.has_begun.set(true);
        let (mut environment, mut is_stopped) = (lock::environment(guard, self.client, self.connection), false);
        environment.push(("QUORATE_JOB_SLOT", self.slot.to_string().into()));
        let end = self.args.command.run(environment, guard.lost(), signals, async || is_stopped = true).await?;
        *ended = Some((end, guard.check()));
        self.args.command.result(end, guard.check(), Ok(()))?;
        if is_stopped {
            return Err(Failure::Failed("the command was told to stop, so it may not have finished".to_owned()));
        }
        Ok(())
    }

    /// Passes the result of a run on, and warns if the run has left no trace.
    async fn check_trace(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        let read = timeout(hold::RELEASE_WITHIN, JobRecords::read(self.name.as_bytes(), self.client)).await;
        if matches!(read, Ok(Ok(JobRecords { run: None, slot })) if slot <= Some(self.slot)) {
            note(&format!("the result is not recorded; grant the right to read and write {}.last-run", self.name));
        }
        result
    }

    async fn explain_skip(&self, output: Output) -> Result<(), Failure> {
        let (name, period_ms, now) = (&self.name, self.schedule.period_ms(), Timestamp::now());
        let records = JobRecords::read(name.as_bytes(), self.client).await?;
        let latest = self.schedule.slot_by_clock(now.as_millisecond()) + period_ms + MINUTE_MS;
        if records.slot > Some(latest.max(self.slot)) {
            return Err(Failure::Precondition(format!(
                "the last slot of {name} is in the future; check the clocks and --zone of all hosts, and delete {name}.slot"
            )));
        }
        let run = records.run.as_ref().filter(|run| run.slot() == records.slot);
        // A host that has lost its lock after the record could not write its result.
        let run = run.filter(|run| !(self.args.at_least_once && run.has_failed()));
        let skipped = run.map_or_else(
            || format!("skipped {name}: another call has this period"),
            |run| format!("skipped {name}: {run}"),
        );
        if run.is_some_and(runs::LastRun::has_failed) {
            return Err(Failure::Precondition(format!(
                "{skipped}. To repeat it, delete {name}.slot. With --at-least-once, a failed run leaves its period open"
            )));
        }
        // The start of summer time brings a run one hour forward.
        let previous_ms = now.as_millisecond() - (period_ms - HOUR_MS - 5 * MINUTE_MS).max(period_ms / 2);
        if self.schedule.lacks_zone() && run.is_some_and(|run| run.began_ms <= previous_ms) {
            note(&format!("{skipped}. That was almost a period ago; give the line of the crontab with --cron"));
        } else if !self.args.quiet && !output.is_json() {
            note(&skipped);
        }
        if output.is_json() && !self.args.quiet {
            output.json_line(&json!({"skipped": records.json(name.as_bytes())}))?;
        }
        Ok(())
    }
}
