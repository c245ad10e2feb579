//! The verbs for starting a cluster.

pub mod chaos;
pub mod demo;
pub mod prepare;
