//! Remembers the revocations in keys files, and compares the node's credential files with its peers'.
//!
//! ```text
//! keys files ─▶ RevocationLog ─▶ workers, state_dir, old processes
//! peers ─▶ CredentialSync ─┴─▶ DriftTable ─▶ status, metrics
//! ```

mod drift;
mod lifecycle;
mod revocation_log;
mod sync;

pub(crate) use self::revocation_log::RevocationLog;
pub(crate) use self::sync::CredentialSync;
