//! Tasks, deadlines, randomness and channels. They replace those of tokio and rand, so that a simulated run can be
//! repeated.

pub mod chance;
pub mod due;
pub mod fairness;
pub mod latest;
pub mod tasks;
pub mod wall_clock;
