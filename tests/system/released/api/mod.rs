//! Programs that were written for the crate `quorate` at 737f6eb or 9e8ea62 still compile. They are not run.
//!
//! A line that no longer compiles is a breaking change. Correct the crate, not the line.

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "examples as they were published")]
mod examples;
#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "examples as they were published")]
mod examples_9e8ea62;
#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "a list in the form of code")]
mod types;
#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "a list in the form of code")]
mod types_9e8ea62;
