//! The connections of clients.

pub mod connection;
pub mod newcomers;
pub mod overflow;
