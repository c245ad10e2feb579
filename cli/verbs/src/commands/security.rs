//! The verbs for security: certificates, accounts and their rights.

pub mod auth;
pub mod cert;
pub mod grants;
pub mod issuer;
pub mod role;
pub mod token;
pub mod user;
