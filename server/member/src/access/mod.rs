//! Who sends a request, what clients may use, and a record of what they do.
//!
//! | files | job |
//! |---|---|
//! | `authenticator` | finds out who sends a request, and logs users in |
//! | `passwords`, `sessions`, `api_tokens`, `recent` | check credentials, and remember the results |
//! | `jwt` | verifies JWTs, and keeps the keys of their issuers current |
//! | `meter`, `limits`, `lease_counts` | count what each connection and each user uses, and refuse more |
//! | `method` | says which of these rules apply to a method of a door |
//! | `budget` | lets users wait in turns for threads, and for the memory of answers and events |
//! | `refused_callers` | lists the callers that access control would refuse, before it is enabled |
//! | `audit` | writes the audit log |

pub mod api_tokens;
mod audit;
pub(crate) mod authenticator;
pub(crate) mod budget;
pub mod jwt;
pub mod lease_counts;
pub mod limits;
pub(crate) mod meter;
pub(crate) mod method;
mod passwords;
mod recent;
mod refused_callers;
pub mod sessions;
#[cfg(test)]
mod test_state;

pub(crate) use audit::KeyNames;
pub use authenticator::LoginError;
pub use jwt::fetch::NewKeys;
pub use meter::{Meter, Meters};
pub use passwords::hash_new_password;
