//! The files in `state_dir`, and how they are saved.

pub(crate) mod changes;
pub(crate) mod default_dir;
pub(crate) mod disk_queue;
pub(crate) mod disk_writes;
pub(crate) mod git_ignore;
pub(crate) mod monitor;
pub(crate) mod paths;
pub mod registry;
pub(crate) mod stalls;
mod standalone_overrides;
pub(crate) mod state_file;
#[cfg(test)]
mod tests;
mod vanished_dir;
