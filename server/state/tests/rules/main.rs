//! The rules of the state machine, and the rules for the files of the workspace. No test here starts a member.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods, reason = "a test")]

mod attributes;
mod budget;
mod floors;
mod groups;
mod limits;
mod manual;
mod properties;
mod rooms;
mod scripts;
mod tidy;
mod walk;
