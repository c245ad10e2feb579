//! Turns results and errors of the member into messages of the native API.

pub mod convert;
pub mod errors;
pub mod sizes;
