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

pub mod bundle;
mod digest;
pub(crate) mod discovery_token;
mod documents;
pub mod effective;
mod error;
mod file;
mod file_set;
mod file_watch;
mod guard;
mod json_schema;
mod load;
mod max_memory;
mod offline;
mod overrides;
mod placeholders;
pub mod plan;
mod positions;
mod referenced_files;
mod rule_set;
mod scalars;
mod schema;
mod schema_check;
mod shared_rules;
mod source;
mod summary;
mod udp_keys;
mod unknown_name;
mod url;
mod user_file;
mod validate;
mod variables;
mod written;
mod yaml;

#[cfg(test)]
mod tests;

pub use error::{ConfigError, ConfigErrors};
pub use file_set::{FileFingerprints, FileSetWatcher};
pub use file_watch::FileWatcher;
#[doc(hidden)]
pub use json_schema::json_schema;
pub use load::{Loaded, STANDARD_INPUT, base_dir, display_name, is_pipe, load, parse, reload};
pub use max_memory::MaxMemory;
#[doc(hidden)]
pub use offline::OfflinePlan;
pub use plan::{AdminPlan, LogFormat, LogPlan, NodeSettings, Plan, SourcePath};
pub use rule_set::RuleSet;
pub use schema_check::nearest;
pub use shared_rules::SharedRules;
pub use source::{FileCopies, Source};
pub use summary::summary;
pub(crate) use unknown_name::name_hint;
pub use url::Url;
pub(crate) use validate::is_loop;
pub(crate) use validate::secret_files::permissions_hint;
pub use written::{ExportedSource, PlanSource};

use scalars::ConfigScalar as _;

/// Parses a command-line size in configuration syntax, such as `64KiB` or `1.5MiB`.
///
/// # Errors
///
/// Returns a message with a hint if the size is invalid.
pub fn parse_size(text: &str) -> Result<u64, String> {
    scalars::Size::read(text).map(|size| size.0).map_err(|problem| problem.to_string())
}
