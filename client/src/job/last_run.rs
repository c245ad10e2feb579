//! The key `NAME.last-run`, which says who has run a job last, when, and with what result.
//!
//! Invariants:
//! - The key is only a trace. Neither its content nor a failure to read or write it decides whether a job runs.
//! - The JSON needs no parser, because jobs work without the feature `serde`.

use std::fmt::Write as _;
use std::time::SystemTime;

use super::{Job, unix_ms};
use crate::error::{Error, ErrorKind, Result};
use crate::lock::LockGuard;

/// An error is cut to this length, which suits a table.
const ERROR_CHARS_MAX: usize = 200;
/// A client remembers its warnings for this many jobs, because a program may make up a name for each run.
const WARNED_JOBS_MAX: usize = 256;

pub(super) enum RunResult {
    Running,
    Ok,
    Failed(Option<String>),
    /// The work was signalled, and did not fail.
    Stopped,
}

pub(super) struct LastRun {
    slot: i64,
    began_ms: i64,
    pub(super) result: RunResult,
}

impl LastRun {
    pub(super) fn begin(slot: i64) -> Self {
        Self { slot, began_ms: unix_ms(SystemTime::now()), result: RunResult::Running }
    }

    fn json(&self, owner: &str, key: &[u8]) -> String {
        let Self { slot, began_ms, result } = self;
        let (owner, key) = (quoted(owner.chars()), quoted(String::from_utf8_lossy(key).chars()));
        let ended = |result| format!(r#""ended_ms":{},"result":"{result}""#, unix_ms(SystemTime::now()));
        let rest = match result {
            RunResult::Running => r#""result":"running""#.to_owned(),
            RunResult::Ok => ended("ok"),
            RunResult::Stopped => ended("stopped"),
            RunResult::Failed(None) => ended("failed"),
            RunResult::Failed(Some(error)) => {
                let line = error.lines().next().unwrap_or_default();
                format!(r#"{},"error":{}"#, ended("failed"), quoted(line.chars().take(ERROR_CHARS_MAX)))
            }
        };
        format!(r#"{{"slot":"{slot}","owner":{owner},"key":{key},"began_ms":{began_ms},{rest}}}"#)
    }
}

impl Job {
    pub(super) async fn write_last_run(&self, guard: &LockGuard, run: &LastRun) -> Result<()> {
        let put = guard.put(self.last_run.clone(), run.json(&self.lock.shown_owner(), guard.key()));
        put.await.map(drop).inspect_err(|error| self.log_unusable(error))
    }

    pub(super) async fn log_skip(&self, slot: i64) {
        let job = &self.name;
        if !self.records_after && self.has_failed(slot).await {
            tracing::warn!(job, slot, "the slot is skipped, but its run did not succeed; see record_after()");
        } else {
            tracing::info!(job, slot, "the slot is skipped, because it or a later one is recorded");
        }
    }

    async fn has_failed(&self, slot: i64) -> bool {
        let read = self.client.get(self.last_run.clone()).into_future();
        let read = self.client.state().shutdown.while_open(read).await.flatten();
        let stored = read.inspect_err(|error| self.log_unusable(error)).ok().and_then(|answer| answer.kv);
        stored.is_some_and(|kv| is_unsuccessful(&kv.value_text(), slot))
    }

    /// The client logs an outage, and the job reports a loss.
    fn log_unusable(&self, error: &Error) {
        let is_refusal = error.reason().is_some() && !error.is_outage() && error.kind() != ErrorKind::Reacquire;
        let mut warned = self.client.state().warned_jobs.lock();
        if is_refusal && !warned.contains(&self.name) {
            if warned.len() == WARNED_JOBS_MAX {
                warned.clear();
            }
            warned.insert(self.name.clone());
            tracing::warn!(%error, "the job goes on without its key {}.last-run", self.name);
        }
    }
}

fn quoted(text: impl Iterator<Item = char>) -> String {
    let mut json = String::from('"');
    for letter in text {
        match letter {
            '"' | '\\' => json.extend(['\\', letter]),
            '\0'..' ' => {
                // A string takes each write.
                let _ = write!(json, "\\u{:04x}", u32::from(letter));
            }
            _ => json.push(letter),
        }
    }
    json + "\""
}

fn is_unsuccessful(json: &str, slot: i64) -> bool {
    // No string can contain a name in quotes, because its quotes would be escaped.
    let field = |name: &str| {
        let value = json.split(name).skip(1).find_map(|rest| rest.trim_start().strip_prefix(':'))?;
        Some(value.trim_start().strip_prefix('"')?.split_once('"')?.0)
    };
    field("\"slot\"") == Some(slot.to_string().as_str()) && matches!(field("\"result\""), Some("failed" | "stopped"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_error_gives_valid_json_with_one_short_line() {
        let odd = "\"slot\":\"8\" \\ \t\0";
        for (error, kept) in [(format!("{odd}\r\nmore"), odd.to_owned()), ("ä".repeat(201), "ä".repeat(200))] {
            let json = LastRun { result: RunResult::Failed(Some(error)), ..LastRun::begin(7) }.json("me", b"a/\xff");
            assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["error"], kept);
            assert!(is_unsuccessful(&json, 7) && !is_unsuccessful(&json, 8));
        }
    }

    #[test]
    fn other_spellings_are_read_and_garbage_is_no_failure() {
        assert!(is_unsuccessful(r#"{"error": "slot", "result" : "stopped", "slot": "7"}"#, 7));
        for json in ["", "\"slot\":", r#"{"slot":"7","result":"failed"#, r#"{"slot":"7","result":"ok"}"#] {
            assert!(!is_unsuccessful(json, 7), "{json}");
        }
    }
}
