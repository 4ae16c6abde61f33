//! Commands that show the state of a running cluster.

pub(crate) mod all_nodes;
pub(crate) mod backends;
pub(crate) mod cache;
pub(crate) mod connections;
pub(crate) mod dashboard;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod limits;
mod names;
pub(crate) mod status;
pub(crate) mod tail;
pub(crate) mod top;
