//! Remembers the revocations in keys files, and compares the node's credential files with its peers'.
//!
//! ```text
//! keys files, peers ─▶ CredentialSync ─┬─▶ Revocations ─▶ workers
//!                                      └─▶ DriftTable ─▶ status, metrics
//! ```

mod drift;
mod lifecycle;
mod sync;

pub(crate) use self::sync::CredentialSync;
