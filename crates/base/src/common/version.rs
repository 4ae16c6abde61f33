//! The version that the node reports to operators and peers.
//!
//! The binary supplies its commit at run time, so that no library is rebuilt after a commit.

use std::sync::OnceLock;

const PACKAGE_VERSION: &str = env!("CARGO_PKG_VERSION");

static VERSION_WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// The package version, with the commit as build metadata if it is known: `1.2.3-dev+1a2b3c4d`.
pub fn version() -> &'static str {
    VERSION_WITH_COMMIT.get().map_or(PACKAGE_VERSION, String::as_str)
}

/// Sets the commit from which the binary was built. Later calls are ignored.
pub fn set_commit(commit: &str) {
    VERSION_WITH_COMMIT.get_or_init(|| format!("{PACKAGE_VERSION}+{commit}"));
}
