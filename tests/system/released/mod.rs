//! What worked with a released version works with this one: stored data, the protocols, and the previous manual.
//!
//! `tests/released/README.md` states the promise, and how to record the next release.

mod data;
mod floor;
mod manual;
mod protocols;
