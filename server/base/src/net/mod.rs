//! What all ports of a member share, below their protocols, and the HTTP client for other servers.

pub mod addresses;
pub mod goodbye;
pub mod open_files;
pub mod outbound;
pub mod socket;
pub mod web;
