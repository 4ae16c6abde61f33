//! State of backends that nodes share.

pub mod exchange;
