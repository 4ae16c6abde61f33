//! Parses and validates the configuration file into the plan that the node runs. Errors include
//! their position in the file.
//!
//! ```text
//! text → tree with positions → variables → checked against the schema → File → validated → Plan
//!            │                                        │                               │
//!          syntax                             keys, kinds, ranges              cross-field checks     → all errors
//! ```
//!
//! A value that the schema rejects is removed and checking continues, so that one run reports every
//! error. Keys and values reserved for a later release are rejected by name, never ignored.

#![forbid(unsafe_code)]

pub mod bundle;
mod closed_routes;
pub mod effective;
mod error;
mod file;
mod geoip;
mod guard;
mod hints;
mod json_schema;
mod load;
pub mod node_template;
mod offline;
mod pipe;
pub mod plan;
pub mod referenced_files;
mod scalars;
mod schema;
mod schema_check;
mod source;
pub mod state_dir;
mod stored;
mod summary;
mod syntax;
mod validate;
mod watch;
mod written;

#[cfg(test)]
mod tests;

pub use bundle::shared_rules::SharedRules;
pub use error::{ConfigError, ConfigErrors};
pub use hints::unknown_name::name_hint;
pub use json_schema::json_schema;
pub use load::{Loaded, base_dir, display_name, load, parse, reload};
pub use offline::{AdminAccess, KeyPaths, OfflinePlan};
pub use pipe::{STANDARD_INPUT, is_pipe};
pub use plan::rule_set::RuleSet;
pub use plan::{AdminPlan, LogFormat, LogPlan, NodeSettings, Plan, SourcePath};
pub use referenced_files::emptied::saved::SavedList;
pub use referenced_files::kinds::{FileError, FileKind};
pub use referenced_files::refresh::Refresh;
use scalars::ConfigScalar as _;
pub use scalars::max_memory::MaxMemory;
pub use scalars::url::Url;
pub use schema_check::nearest;
pub use source::{FileCopies, Source};
pub use stored::{is_lapse_field, is_restored, load_at_boot, load_stored, mark_as_restored};
pub use summary::summary;
pub use validate::is_loop;
pub use validate::secret_files::permissions_hint;
pub use watch::fingerprints::FileFingerprints;
pub use watch::watcher::FileWatcher;
pub use watch::writes::{WriteEvents, WriteMonitor};
pub use written::{ExportedSource, PlanSource};

/// Parses a command-line size in configuration syntax, such as `64KiB` or `1.5MiB`.
///
/// # Errors
///
/// Returns a message with a hint if the size is invalid.
pub fn parse_size(text: &str) -> Result<u64, String> {
    scalars::Size::read(text).map(|size| size.0).map_err(|problem| problem.to_string())
}
