//! The steps of each verb that changes a subtree.
//!
//! [`subtree`] reads, [`changes`] compares and shows, [`apply`] checks and asks, and [`send`] or [`paged`] writes.
//! [`owners`] has the rules for keys in use. [`held`] guards a delete, [`acl`] an ACL, and [`values`] the output.

pub mod acl;
pub mod apply;
pub mod changes;
pub mod held;
pub mod owners;
pub mod paged;
pub mod send;
pub mod subtree;
pub mod values;
pub mod wanted;
