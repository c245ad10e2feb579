//! The facts about its data that a command prints before it can lose any: a restore, a forced start, an import, or the
//! removal of a member.
//!
//! Invariants:
//! - The facts go to stderr, so they do not change a command's result.
//! - An unknown fact is called unknown, and is `null` in JSON.

use quorate_base::runtime::wall_clock::unix_ms;
use serde_json::{Value as Json, json};

use crate::output::{note, printable};
use crate::render;

#[derive(Debug, Clone, Default)]
pub struct Provenance {
    /// A file, a URL, a directory or a server.
    pub source: String,
    pub cluster: Option<String>,
    pub revision: Option<i64>,
    /// Since the Unix epoch.
    pub last_write_ms: Option<i64>,
    pub has_access_control: Option<bool>,
}

impl Provenance {
    pub fn announce(&self) {
        note(&self.text(unix_ms()));
    }

    pub fn json(&self) -> Json {
        json!({
            "source": self.source, "cluster": self.cluster, "revision": self.revision,
            "last_write_unix_ms": self.last_write_ms, "access_control": self.has_access_control,
        })
    }

    fn text(&self, now_ms: i64) -> String {
        let facts = [
            ("source", Some(self.source.clone())),
            ("cluster", self.cluster.clone()),
            ("revision", self.revision.map(|revision| revision.to_string())),
            ("last write", self.last_write_ms.map(|at_ms| time_with_age(at_ms, now_ms))),
            ("access control", self.has_access_control.map(|is_on| if is_on { "on" } else { "off" }.to_owned())),
        ];
        let shown = |fact: Option<String>| printable(fact.as_deref().unwrap_or("unknown").as_bytes());
        facts.map(|(name, fact)| format!("{name}: {}", shown(fact))).join("\n  ")
    }
}

/// As in `2026-11-21T08:35:49.120Z (3 h 20 min ago)`.
pub fn time_with_age(at_ms: i64, now_ms: i64) -> String {
    let direction = if at_ms > now_ms { "ahead of this clock" } else { "ago" };
    format!("{} ({} {direction})", render::time(at_ms), age(at_ms.abs_diff(now_ms)))
}

/// As in `0.2 s` or `3 h 20 min`.
pub fn age(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..60 => format!("{seconds}.{} s", ms % 1_000 / 100),
        seconds @ 60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds @ 3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        seconds => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fact_has_a_line_also_if_it_is_unknown() {
        let file = Provenance { source: "a.snapshot".to_owned(), last_write_ms: Some(0), ..Provenance::default() };
        let expected = "source: a.snapshot\n  cluster: unknown\n  revision: unknown\n  \
                        last write: 1970-01-01T00:00:00.000Z (3 h 20 min ago)\n  access control: unknown";
        assert_eq!(file.text(12_000_000), expected);
        assert!(file.text(-61_000).contains("(1 min 1 s ahead of this clock)"));
        assert_eq!([250, 90_000_000].map(age), ["0.2 s", "1 d 1 h"]);
    }
}
