//! Prints the progress of `demo` and `quorate-chaos`, with the time since the start.
//!
//! Invariants:
//! - Each line is printed at once.
//! - While members run, a line that cannot be printed is lost. A full disk or a closed pipe must not end them.

use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, Style};

#[derive(Clone, Copy)]
pub struct Narrator {
    began: Instant,
    output: Output,
    loses_lines: bool,
}

impl Narrator {
    pub fn new(output: Output) -> Self {
        Self { began: Instant::now(), output, loses_lines: false }
    }

    /// Ignores errors of printing from now on.
    #[must_use]
    pub fn losing_lines(self) -> Self {
        Self { loses_lines: true, ..self }
    }

    pub fn output(self) -> Output {
        self.output
    }

    pub fn chapter(self, title: &str) -> Result<(), Failure> {
        let line = self.output.paint.paint(Style::Bold, &format!("{}  {title}", self.elapsed()));
        self.print("chapter", title, &format!("\n{line}"))
    }

    pub fn say(self, text: &str) -> Result<(), Failure> {
        self.print("event", text, &self.line("", text))
    }

    /// A claim that was checked and holds.
    pub fn proved(self, text: &str) -> Result<(), Failure> {
        self.print("checked", text, &self.line(&self.output.paint.paint(Style::Green, "✓ "), text))
    }

    /// An event of the watch.
    pub fn watched(self, text: &str) -> Result<(), Failure> {
        self.print("watch", text, &self.line(&self.output.paint.paint(Style::Dim, "watch │ "), text))
    }

    /// The address of the web console. JSON has it in the field `url` too.
    pub fn console(self, url: &str) -> Result<(), Failure> {
        let line = self.line("console: ", &self.output.paint.paint(Style::Bold, url));
        self.print_fields(json!({"kind": "console", "text": format!("console: {url}"), "url": url}), &line)
    }

    /// A drawing of several lines.
    pub fn drawing(self, text: &str) -> Result<(), Failure> {
        let indented: Vec<String> = text.lines().map(|line| format!("{:10}{line}", "")).collect();
        self.print("picture", text, &indented.join("\n"))
    }

    fn line(self, mark: &str, text: &str) -> String {
        format!("{}  {mark}{text}", self.output.paint.paint(Style::Dim, &self.elapsed()))
    }

    /// Prints `text` as JSON, or `line` for people.
    fn print(self, kind: &str, text: &str, line: &str) -> Result<(), Failure> {
        self.print_fields(json!({"kind": kind, "text": text}), line)
    }

    fn print_fields(self, mut fields: Json, line: &str) -> Result<(), Failure> {
        let printed = if self.output.is_json() {
            fields["elapsed_ms"] = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX).into();
            self.output.json_line(&fields)
        } else {
            self.output.line(line)
        };
        if self.loses_lines { Ok(()) } else { printed }
    }

    fn elapsed(self) -> String {
        format!("{:6.2} s", self.began.elapsed().as_secs_f64())
    }
}

/// Formats a duration as `731 ms` or `2.50 s`.
pub fn duration_text(duration: Duration) -> String {
    match duration.as_millis() {
        ms @ 0..2000 => format!("{ms} ms"),
        _ => format!("{:.2} s", duration.as_secs_f64()),
    }
}
