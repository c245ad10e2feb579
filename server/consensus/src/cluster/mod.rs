//! The members of the cluster: how it begins, how members join, leave and return, and what they agree on besides log
//! entries.

pub mod admission;
pub mod ages;
pub mod bootstrap;
mod clocks;
mod come_back;
pub mod first_accounts;
pub mod fitness;
pub mod floor;
pub mod founding;
pub mod meeting;
pub(crate) mod membership;
pub mod shared_settings;
pub mod standing;
pub mod state_version;
mod status;
mod transfer;
