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
mod documents;
pub mod effective;
mod error;
mod file;
mod file_set;
mod file_watch;
mod guard;
mod json_schema;
mod max_memory;
mod overrides;
pub mod plan;
mod positions;
mod referenced_files;
mod scalars;
mod schema;
mod schema_check;
mod shared_rules;
mod source;
mod summary;
mod url;
mod user_file;
mod validate;
mod variables;
mod written;
mod yaml;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::Path;

pub use error::{ConfigError, ConfigErrors};
pub use file_set::{FileFingerprints, FileSetWatcher};
pub use file_watch::FileWatcher;
#[doc(hidden)]
pub use json_schema::json_schema;
pub use max_memory::MaxMemory;
pub use plan::{AdminPlan, LogFormat, LogPlan, Plan, SourcePath};
pub use schema_check::nearest;
pub use shared_rules::SharedRules;
pub use source::{FileCopies, Source};
pub use summary::summary;
pub use url::Url;
pub(crate) use validate::is_loop;
pub use written::{ExportedSource, PlanSource};

use crate::base::file::{open, open_typed};
use documents::FileTexts;
use file::{File, Yaml};
use positions::Positions;
use scalars::ConfigScalar as _;
use variables::Environment;

/// A loaded, valid configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The plan built from the file.
    pub plan: Plan,
    /// Accepted values that are probably mistakes, in the order of the file.
    pub warnings: Vec<ConfigError>,
    /// Fingerprints of the referenced files at load time.
    pub fingerprints: FileFingerprints,
    /// The source text.
    pub source: Source,
}

/// The path that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// Loads the file or directory of `*.yaml` files at `path`, and the files that it references
/// (`token_file`, `keys_file`, TLS files). A path of `-` reads standard input. Relative paths are
/// resolved against the configuration's directory, or the working directory for a pipe.
///
/// # Errors
///
/// Returns all errors together. A file produces a single error if it is unreadable, exceeds 16 MiB,
/// or is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn load(path: &Path) -> Result<Loaded, ConfigErrors> {
    load_with(path, open_argument)
}

/// Opens a path from the command line, which may be a pipe or `-`.
fn open_argument(path: &Path) -> std::io::Result<std::fs::File> {
    match path == Path::new(STANDARD_INPUT) {
        true => open_typed(Path::new("/dev/stdin")),
        false => open_typed(path),
    }
}

/// Reloads the configuration of a running node.
///
/// # Errors
///
/// As for [`load`]. Also fails for a pipe, which can be read only once.
pub fn reload(path: &Path) -> Result<Loaded, ConfigErrors> {
    load_with(path, |path| match path == Path::new(STANDARD_INPUT) {
        true => Err(std::io::Error::other("it was already read at startup")),
        false => open(path),
    })
}

/// The name used in messages for the configuration at `path`.
pub fn display_name(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => "standard input".to_owned(),
        false => path.display().to_string(),
    }
}

/// Loads the configuration file or directory at `path`, opening its files with `open`.
fn load_with(path: &Path, open: OpenFn) -> Result<Loaded, ConfigErrors> {
    let texts = read_texts(path, open)?;
    parse_texts(texts, &display_name(path), base_dir(path), &process_env, &FileCopies::new())
}

/// Reads the file at `path`, or the configuration files in that directory.
fn read_texts(path: &Path, open: OpenFn) -> Result<FileTexts, ConfigErrors> {
    let texts = if path.is_dir() {
        documents::read_dir(path, open)
    } else {
        let text = documents::read(path, open, &mut { yaml::MAX_BYTES });
        text.map(|text| vec![(String::new(), text)]).map_err(|error| vec![error])
    };
    texts.map_err(|errors| ConfigErrors::new(display_name(path), errors))
}

/// The base directory for relative paths. For a pipe, this is the working directory.
pub fn base_dir(path: &Path) -> &Path {
    match path.is_dir() {
        true => path,
        false if is_pipe(path) => Path::new(""),
        false => path.parent().unwrap_or(Path::new("")),
    }
}

/// Whether `path` can be read only once, such as standard input or `<(…)`.
pub fn is_pipe(path: &Path) -> bool {
    let is_rereadable = |meta: std::fs::Metadata| meta.is_file() || meta.is_dir();
    path == Path::new(STANDARD_INPUT)
        || std::fs::metadata(path).is_ok_and(|meta| !is_rereadable(meta))
}

fn process_env(variable: &str) -> Option<OsString> {
    std::env::var_os(variable)
}

/// Loads a configuration from `text`, using the process environment. `name` identifies the file in
/// messages, and `dir` is the base for relative paths.
///
/// # Errors
///
/// As for [`load`].
pub fn parse(text: &str, name: &str, dir: &Path) -> Result<Loaded, ConfigErrors> {
    parse_with_env(text, name, dir, &process_env)
}

fn parse_with_env(
    text: &str,
    name: &str,
    dir: &Path,
    environment: Environment<'_>,
) -> Result<Loaded, ConfigErrors> {
    let texts = vec![(String::new(), text.to_owned())];
    parse_texts(texts, name, dir, environment, &FileCopies::new())
}

/// Parses and validates the file texts, and keeps their source in the result. Referenced files
/// that are listed in `copies` are read from their copy.
fn parse_texts(
    texts: FileTexts,
    name: &str,
    dir: &Path,
    environment: Environment<'_>,
    copies: &FileCopies,
) -> Result<Loaded, ConfigErrors> {
    let (source, draft) = Source::record(texts, environment, |texts, environment| {
        Draft::read(texts, name, environment)
    });
    let loaded = draft?.into_loaded(name, dir, copies, None)?;
    let written = PlanSource::new(source.clone(), name, dir, loaded.fingerprints.clone());
    Ok(Loaded { source, plan: Plan { written, ..loaded.plan }, ..loaded })
}

/// A deserialized file that has not been validated yet.
struct Draft {
    file: File,
    /// The values of `file` as they were written, without defaults.
    written: Yaml,
    positions: Positions,
    errors: Vec<ConfigError>,
}

impl Draft {
    /// Parses the YAML, substitutes variables, checks the schema and deserializes the result.
    /// Schema errors are kept in the draft, so that validation can add its own.
    fn read(
        texts: &FileTexts,
        name: &str,
        environment: Environment<'_>,
    ) -> Result<Draft, ConfigErrors> {
        let (mut tree, files) =
            documents::parse(texts).map_err(|errors| ConfigErrors::new(name, errors))?;
        variables::substitute(&mut tree, environment);
        Draft::check(tree, files, name)
    }

    /// Checks and deserializes a tree whose variables are already substituted.
    fn check(
        tree: yaml::SpannedNode,
        files: Vec<std::sync::Arc<str>>,
        name: &str,
    ) -> Result<Draft, ConfigErrors> {
        let (checked, positions, mut errors) = schema_check::check(&tree, File::KEYS, files);
        drop(tree);
        match File::from_checked(&checked) {
            Ok(file) => Ok(Draft { file, written: checked, positions, errors }),
            Err(message) => {
                errors.push(file_error(message, ""));
                Err(ConfigErrors::new(name, errors))
            }
        }
    }

    /// Validates the draft and builds the runtime plan. Returns schema and validation errors
    /// together. If the rules are `shared`, their paths resolve only inside the bundle.
    fn into_loaded(
        self,
        name: &str,
        dir: &Path,
        copies: &FileCopies,
        shared: Option<&SharedRules>,
    ) -> Result<Loaded, ConfigErrors> {
        let validate::Validated { mut plan, errors, mut warnings, fingerprints } =
            validate::plan(&self.file, &self.written, &self.positions, dir, copies, shared);
        let all_errors: Vec<ConfigError> = self.errors.into_iter().chain(errors).collect();
        if !all_errors.is_empty() {
            return Err(ConfigErrors::new(name, all_errors).with_fingerprints(fingerprints));
        }
        drop((self.written, self.positions));
        plan.settings_digest = digest::digest(self.file);
        plan.digest = digest::with_overrides_files(&plan);
        warnings.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        Ok(Loaded { plan, warnings, fingerprints, source: Source::default() })
    }
}

/// Parses a command-line size in configuration syntax, such as `64KiB` or `1.5MiB`.
///
/// # Errors
///
/// Returns a message with a hint if the size is invalid.
pub fn parse_size(text: &str) -> Result<u64, String> {
    scalars::Size::read(text).map(|size| size.0).map_err(|problem| problem.to_string())
}

type OpenFn = fn(&Path) -> std::io::Result<std::fs::File>;

/// An error about the file as a whole, without a position.
fn file_error(message: impl Into<String>, hint: &str) -> ConfigError {
    ConfigError {
        file: None,
        line: None,
        column: None,
        field: String::new(),
        message: message.into(),
        hint: hint.to_owned(),
    }
}
