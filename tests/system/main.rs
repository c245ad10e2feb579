//! The built program as its users run it: the command line, the documents, access control, operations, released data,
//! and clients that others wrote. Members are separate processes.

// These tests need `/proc`, many loopback addresses and GNU's tools.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod memory;
mod merges;
mod migration;
mod program;
mod sequences;
mod support;

mod access;
mod accounts;
mod agent;
mod arguments;
mod broken_output;
mod conformance;
mod consul;
mod cut_off;
mod demo;
mod differential;
mod discovery;
mod documents;
mod emptied;
mod eureka;
mod examples;
mod fences;
mod files;
mod follow;
mod growth;
mod hints;
mod holding;
mod hosts;
mod in_use;
mod keys;
mod leaks;
mod lock_names;
mod once;
mod one_tree;
mod operations;
mod rabbitmq;
mod recipes;
mod released;
mod rules;
mod secrets;
mod serve;
mod settings;
mod signals;
mod single_member;
mod slow_watchers;
mod spellings;
mod split;
mod targets;
mod two_teams;
mod ways_back;
mod zookeeper;
