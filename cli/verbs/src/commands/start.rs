//! The verbs for starting a cluster.

pub mod demo;
pub mod prepare;
