//! The life of a node's process: startup, binary upgrades and shutdown.

pub(crate) mod boot_error;
pub(crate) mod drain;
mod fallback;
pub(crate) mod last_good;
pub mod logging;
pub(crate) mod requests;
pub(crate) mod run;
pub(crate) mod service_manager;
pub(crate) mod signals;
pub(crate) mod upgrade;
