//! `tidegate maintenance`: takes a node out of service while it stays in the cluster.
//!
//! Each node decides its own state. Its peers keep a copy, so that they know that its absence is
//! planned while its host is down.

mod command;
mod records;
mod state;

pub(crate) use self::command::MaintenanceControl;
pub(crate) use self::records::MaintenanceRecord;
pub(crate) use self::state::Maintenance;
