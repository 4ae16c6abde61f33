//! Configuration files and other input from operators.

pub mod config;
pub mod haproxy;
pub mod networks;
pub mod nginx;
pub mod overrides;
pub mod words;
