//! The Consul port, compared with Consul itself and used by Consul's clients.

mod clients;
mod differential;
mod import;

pub use clients::run_guide;
