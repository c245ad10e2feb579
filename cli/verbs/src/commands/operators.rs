//! The verbs for operators.

pub mod compact;
pub mod doctor;
pub mod member;
pub mod reload;
pub mod status;
pub mod top;
pub mod upgrade;
