//! The parts that verbs of several groups share. None of them imports a verb.

pub mod authors;
pub mod fence;
pub mod files;
pub mod follow;
pub mod hold;
pub mod running;
pub mod writer;
