//! Reads and checks the parts of requests that several services have.

pub mod account_names;
pub mod cursor;
pub mod deadline;
pub mod limits;
pub mod streams;
pub mod validate;
pub mod validate_txn;
