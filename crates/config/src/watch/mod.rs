//! Detects changes to the configuration and to the files that it references.

pub(crate) mod fingerprints;
pub(crate) mod watcher;
pub(crate) mod writes;
