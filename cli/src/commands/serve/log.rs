//! The log of a member or an agent, on stderr.
//!
//! Invariants:
//! - A repeated line appears once a minute, with the number of repetitions.
//! - Member ids are hexadecimal, as in all other output. openraft logs decimal ids, so its lines appear only if the filter
//!   names openraft. The member itself logs new leaders, changes of the quorum, and members that do not answer.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt::{Debug, Write as _};
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::config::log_filter::with_all_crates;
use quorate_base::telemetry::log_queue::FLUSH_PATIENCE;
use quorate_server::config::LogFormat;
use quorate_verbs::failure::Failure;
use quorate_verbs::output::note;
use quorate_verbs::stderr::{self, LogWriter};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Directive;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The filter of the user comes after this one and wins.
const DEFAULT_FILTER: &str = "openraft=off";
/// One log statement in the code may write at most this many different lines in a period.
const LINES_MAX: usize = 10;
const PERIOD: Duration = Duration::from_mins(1);

pub fn start(filter: &str, format: LogFormat) -> Result<(Filter, Repeats), Failure> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    let ansi = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    if let Err(error) = stderr::write_in_background(FLUSH_PATIENCE) {
        note(&format!("cannot start the log thread, so a full pipe on stderr would stop this member: {error}"));
    }
    let lines = tracing_subscriber::fmt::layer().with_writer(|| LogWriter);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(ansi).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    let repeats = Repeats::default();
    let log = Registry::default().with(filter).with(lines).with(repeats.clone());
    log.try_init().map_err(|error| Failure::Failed(format!("cannot log: {error}")))?;
    Ok((Filter(handle), repeats))
}

/// Changes what is logged while the member runs.
pub struct Filter(reload::Handle<EnvFilter, Registry>);

impl Filter {
    pub fn set(&self, filter: &str) -> Result<(), Failure> {
        self.0.reload(parse(filter)?).map_err(|error| Failure::Failed(format!("cannot change the log: {error}")))
    }
}

pub fn parse(filter: &str) -> Result<EnvFilter, Failure> {
    // With `trace`, which the program leaves out, `EnvFilter::try_new` would print advice for developers. It panics if
    // stderr is full.
    with_all_crates(filter)
        .split(',')
        .filter(|part| !part.is_empty())
        .try_fold(EnvFilter::new(DEFAULT_FILTER), |all, part| part.parse::<Directive>().map(|it| all.add_directive(it)))
        .map_err(|error| Failure::Usage(format!("the log filter {filter:?} is not valid: {error}")))
}

/// Drops and counts repeated lines. The key is the name of the event, which is unique for each log statement.
#[derive(Clone, Default)]
pub struct Repeats(Arc<Mutex<HashMap<&'static str, Statement>>>);

/// The lines of one log statement in this period.
#[derive(Default)]
struct Statement {
    written: Vec<String>,
    dropped: u64,
}

impl Repeats {
    fn is_new(&self, statement: &'static str, line: String) -> bool {
        let mut statements = self.0.lock();
        let statement = statements.entry(statement).or_default();
        let is_new = statement.written.len() < LINES_MAX && !statement.written.contains(&line);
        if is_new {
            statement.written.push(line);
        } else {
            statement.dropped += 1;
        }
        is_new
    }

    /// Begins a new period. For each statement with dropped lines in the last period, returns their number and the last
    /// line that was written.
    fn next_period(&self) -> Vec<(u64, String)> {
        let statements = std::mem::take(&mut *self.0.lock());
        let repeated = statements.into_values().filter(|statement| statement.dropped > 0);
        repeated.map(|mut statement| (statement.dropped, statement.written.pop().unwrap_or_default())).collect()
    }

    /// Logs the number of dropped lines at the end of each period. Never completes.
    pub async fn report(&self) -> Infallible {
        loop {
            tokio::time::sleep(PERIOD).await;
            for (lines, like) in self.next_period() {
                tracing::info!(lines, like, "repeated lines were held back");
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        // Repeated lines matter at the debug and trace levels.
        if *metadata.level() > Level::INFO {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        self.is_new(metadata.name(), line.0)
    }
}

/// The text of an event, with its fields.
#[derive(Default)]
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{value:?} "),
            name => write!(self.0, "{name}={value:?} "),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing::subscriber::with_default;

    use super::*;

    #[test]
    fn a_line_that_repeats_is_written_once_and_counted() {
        let repeats = Repeats::default();
        with_default(Registry::default().with(repeats.clone()), || {
            for n in 0..300 {
                tracing::warn!(member = "1f3a", "a member does not answer");
                tracing::info!(n, "each line is another one");
                tracing::info!("written once");
            }
        });
        let mut dropped = repeats.next_period();
        dropped.sort();
        let like = |line: &str| line.to_owned();
        assert_eq!(
            dropped,
            [
                (290, like("each line is another one n=9 ")),
                (299, like("a member does not answer member=\"1f3a\" ")),
                (299, like("written once ")),
            ]
        );
        assert!(repeats.next_period().is_empty(), "a new period begins with nothing");
    }
}
