//! The files in `state_dir`: how they are saved, and which cluster they belong to.

pub(crate) mod disk_writes;
pub mod registry;
pub(crate) mod state_file;
pub(crate) mod state_owner;

/// The file in `state_dir` with the revocations from keys files.
pub(crate) const REVOKED_KEYS_FILE: &str = "revoked-keys.json";
/// The file in `state_dir` with the register of the nodes that belong to the cluster.
pub(crate) const MEMBERS_FILE: &str = "members.json";
