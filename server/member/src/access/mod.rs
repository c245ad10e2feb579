//! Who connects, who sends a request, what clients may use, and a record of what they do.
//!
//! | files | job |
//! |---|---|
//! | `certificates`, `folder`, `pem`, `plain`, `socket`, `tls` | TLS on the ports of a member, and the certificates for it |
//! | `trust`, `revocation`, `dial` | decide which certificates count, and connect to other members |
//! | `layer`, `authenticator`, `caller` | find out who sends each request at the client port |
//! | `passwords`, `sessions`, `api_tokens`, `recent` | check credentials, and remember the results |
//! | `admission`, `call`, `limits`, `lease_counts` | count what each connection and each user uses, and refuse more |
//! | `refused_callers` | lists the callers that access control would refuse, before it is enabled |
//! | `audit` | writes the audit log |
//!
//! Invariants:
//! - The files for TLS import nothing from consensus or from the APIs, because both use them.

pub mod api_tokens;
pub mod audit;
pub mod authenticator;
pub mod call;
pub mod caller;
pub mod lease_counts;
pub mod limits;
pub mod passwords;
mod recent;
mod refused_callers;
pub mod sessions;
#[cfg(test)]
mod test_state;

pub use authenticator::{Authenticator, LoginError};
pub use caller::caller;
