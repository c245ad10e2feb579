//! What all parts of a member use. It knows nothing of Raft, of the store, or of an API, and may use only
//! `quorate-formats`, `quorate-proto` and `quorate-state`.
//!
//! | folder | job |
//! |---|---|
//! | `config`, `error` | the settings; why a request failed, and whether its write has happened |
//! | `runtime` | tasks, deadlines, randomness and channels, in a form that a simulation can repeat |
//! | `net`, `tls` | addresses, sockets, the limit of open files and the HTTP client; certificates and TLS of all ports |
//! | `flaw` | bugs that tests plant in a development build |
//! | `opaque` | a box that keeps the build of async code short |
//! | `platform` | the facts and switches that differ between Linux and other systems |
//! | `inbound` | bounds a request in gRPC or JSON before it is decoded |
//! | `telemetry` | metrics, traces, and the queue of a log |
//! | `runbook` | the section of the runbook for each alarm and finding |
//! | `sealed` | the format of sealed values |
//! | `files` | bounded reads and durable changes of small files |
#![deny(clippy::disallowed_macros)]

#[warn(missing_docs)]
pub mod config;
pub mod error;
pub mod files;
pub mod flaw;
pub mod inbound;
pub mod net;
pub mod opaque;
pub mod platform;
pub mod runbook;
pub mod runtime;
pub mod sealed;
pub mod telemetry;
pub mod tls;
