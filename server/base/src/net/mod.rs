//! What all ports of a member share, below their protocols.

pub mod addresses;
pub mod goodbye;
pub mod open_files;
pub mod socket;
pub mod web;
