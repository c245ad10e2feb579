//! The verbs for keys.

pub mod edit;
pub mod kv;
pub mod tree;
pub mod txn;
