//! Configuration: from the text of the file to the plan that the node runs, with every fault at its
//! line.
//!
//! ```text
//! text → tree with positions → variables → checked against the schema → File → validated → Plan
//!            │                                        │                               │
//!          syntax                             keys, kinds, ranges           what they mean together   → all faults
//! ```
//!
//! A value that the schema refuses is taken out and the check goes on, so that one run shows every
//! fault. Keys and words that a later release brings are refused by name, never ignored; where
//! such a key says only what this version does anyway (`cache: { enabled: false }`), it asks for
//! nothing and is accepted.

mod digest;
mod documents;
pub mod effective;
mod error;
mod file;
mod file_set;
mod file_watch;
mod guard;
mod json_schema;
pub mod plan;
mod positions;
mod referenced_files;
mod scalars;
mod schema;
mod schema_check;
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

pub use error::{Fault, Faults};
pub use file_set::{FileFingerprints, FileSetWatcher};
pub use file_watch::FileWatcher;
#[doc(hidden)]
pub use json_schema::json_schema;
pub use plan::{AdminPlan, LogFormat, LogPlan, Plan, ReadFrom};
pub use schema_check::nearest;
pub use source::{Copies, Source};
pub use summary::summary;
pub use url::Url;
pub(crate) use validate::is_loop;
pub use written::Written;

use crate::base::file::{open, open_typed};
use documents::Texts;
use file::File;
use positions::Positions;
use scalars::ConfigScalar as _;
use variables::Environment;

/// A configuration that can be run.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The plan that the file comes to.
    pub plan: Plan,
    /// Accepted values that are probably mistakes, in the order of the file.
    pub warnings: Vec<Fault>,
    /// The files that the configuration names, as they were read.
    pub fingerprints: FileFingerprints,
    /// Its text.
    pub source: Source,
}

/// The path that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// Loads the configuration at `path`, a file or a directory of `*.yaml` files that count as one, and
/// what it names (`token_file`, `keys_file`, the files of TLS; relative paths begin where the file
/// is). `-` is standard input; relative paths of a pipe begin in the working directory.
///
/// # Errors
/// All faults at once. A file that cannot be read, is larger than 16 MiB or is no text in UTF-8, or in
/// UTF-16 with its mark, is one fault.
pub fn load(path: &Path) -> Result<Loaded, Faults> {
    load_with(path, |path| match path == Path::new(STANDARD_INPUT) {
        true => open_typed(Path::new("/dev/stdin")),
        false => open_typed(path),
    })
}

/// Loads it again while a node runs. A pipe gives its text only once, so by now it is a fault.
///
/// # Errors
/// As [`load`].
pub fn reload(path: &Path) -> Result<Loaded, Faults> {
    load_with(path, |path| match path == Path::new(STANDARD_INPUT) {
        true => Err(std::io::Error::other("it was already read at startup")),
        false => open(path),
    })
}

/// What messages call the configuration at `path`.
pub fn name_of(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => "standard input".to_owned(),
        false => path.display().to_string(),
    }
}

fn load_with(path: &Path, open: Open) -> Result<Loaded, Faults> {
    let name = name_of(path);
    let texts = if path.is_dir() {
        documents::read_dir(path, open)
    } else {
        let text = documents::read(path, open, &mut { yaml::MAX_BYTES });
        text.map(|text| vec![(String::new(), text)]).map_err(|error| vec![error])
    };
    let texts = texts.map_err(|errors| Faults::new(&name, errors))?;
    parse_with(texts, &name, dir_of(path), &of_process, &Copies::new())
}

/// Where relative paths begin in the configuration at `path`: for a pipe in the working directory.
pub fn dir_of(path: &Path) -> &Path {
    match path.is_dir() {
        true => path,
        false if is_pipe(path) => Path::new(""),
        false => path.parent().unwrap_or(Path::new("")),
    }
}

/// Whether what is at `path` can be read only once: standard input, or `<(…)`.
pub fn is_pipe(path: &Path) -> bool {
    let kept = |meta: std::fs::Metadata| meta.is_file() || meta.is_dir();
    path == Path::new(STANDARD_INPUT) || std::fs::metadata(path).is_ok_and(|at| !kept(at))
}

fn of_process(variable: &str) -> Option<OsString> {
    std::env::var_os(variable)
}

/// Loads a configuration from `text`. `name` stands in messages for the file, `dir` is where
/// relative paths begin. Variables are those of this process.
///
/// # Errors
/// As [`load`].
pub fn parse(text: &str, name: &str, dir: &Path) -> Result<Loaded, Faults> {
    parse_in(text, name, dir, &of_process)
}

fn parse_in(
    text: &str,
    name: &str,
    dir: &Path,
    environment: Environment<'_>,
) -> Result<Loaded, Faults> {
    let texts = vec![(String::new(), text.to_owned())];
    parse_with(texts, name, dir, environment, &Copies::new())
}

fn parse_with(
    texts: Texts,
    name: &str,
    dir: &Path,
    environment: Environment<'_>,
    copies: &Copies,
) -> Result<Loaded, Faults> {
    let (source, draft) = Source::record(texts, environment, |texts, environment| {
        Draft::read(texts, name, environment)
    });
    let loaded = draft?.plan(name, dir, copies)?;
    let written = Written::new(source.clone(), name, dir, loaded.fingerprints.clone());
    Ok(Loaded { source, plan: Plan { written, ..loaded.plan }, ..loaded })
}

/// A file with its types, before it is known what its values mean together.
struct Draft {
    file: File,
    positions: Positions,
    errors: Vec<Fault>,
}

impl Draft {
    fn read(texts: &Texts, name: &str, environment: Environment<'_>) -> Result<Draft, Faults> {
        let (mut tree, files) =
            documents::parse(texts).map_err(|errors| Faults::new(name, errors))?;
        variables::fill(&mut tree, environment);
        let (checked, positions, mut errors) = schema_check::check(&tree, schema::FILE, files);
        match File::take(checked) {
            Ok(file) => Ok(Draft { file, positions, errors }),
            Err(message) => {
                errors.push(file_error(message, ""));
                Err(Faults::new(name, errors))
            }
        }
    }

    fn plan(self, name: &str, dir: &Path, copies: &Copies) -> Result<Loaded, Faults> {
        let validate::Validated { plan, errors, mut warnings, fingerprints } =
            validate::plan(&self.file, &self.positions, dir, copies);
        let all: Vec<Fault> = self.errors.into_iter().chain(errors).collect();
        if !all.is_empty() {
            return Err(Faults::new(name, all).with_fingerprints(fingerprints));
        }
        warnings.sort_by(|a, b| a.place().cmp(&b.place()));
        Ok(Loaded { plan, warnings, fingerprints, source: Source::default() })
    }
}

/// A number of bytes as configurations have it (`64KiB`, `1.5MiB`), for arguments of commands.
///
/// # Errors
/// What is wrong, and what to write.
pub fn parse_size(text: &str) -> Result<u64, String> {
    scalars::Size::read(text).map(|size| size.0).map_err(|problem| problem.to_string())
}

type Open = fn(&Path) -> std::io::Result<std::fs::File>;

fn file_error(message: impl Into<String>, hint: &str) -> Fault {
    Fault {
        file: None,
        line: None,
        column: None,
        field: String::new(),
        message: message.into(),
        hint: hint.to_owned(),
    }
}
