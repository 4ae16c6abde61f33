//! Runs the steps from the text of a configuration to its plan.

use std::ffi::OsString;
use std::path::Path;

use tidegate_base::common::file::{open, open_typed};
use tidegate_base::common::text::printable;
use tidegate_net::release_free_memory;

use crate::bundle::shared_rules::SharedRules;
use crate::error::{ConfigError, ConfigErrors, file_error};
use crate::file::{File, Yaml};
use crate::pipe::{STANDARD_INPUT, is_pipe};
use crate::plan::{Plan, digest};
use crate::source::{FileCopies, Redactor, Source};
use crate::syntax::documents::{self, FileTexts, OpenFn};
use crate::syntax::positions::Positions;
use crate::syntax::variables::{self, Environment};
use crate::syntax::yaml;
use crate::watch::fingerprints::FileFingerprints;
use crate::written::PlanSource;
use crate::{closed_routes, schema_check, state_dir, validate};

/// Loading a configuration with fewer fields needs only a few megabytes.
const MIN_FIELDS_FOR_RELEASE: usize = 2000;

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

/// Loads the file or directory of `*.yaml` files at `path`, and the files that it references
/// (`token_file`, `keys_file`, TLS files). A path of `-` reads standard input. Relative paths are
/// resolved against the configuration's directory, or the working directory for a pipe. Without
/// `state_dir`, the plan has the [default directory](state_dir::default_for).
///
/// # Errors
///
/// Returns all errors together. A file produces a single error if it is unreadable, exceeds 16 MiB,
/// or is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn load(path: &Path) -> Result<Loaded, ConfigErrors> {
    load_with(path, open_argument)?.reject_unsafe()
}

/// Opens a path from the command line, which may be a pipe or `-`.
pub(crate) fn open_argument(path: &Path) -> std::io::Result<std::fs::File> {
    match path == Path::new(STANDARD_INPUT) {
        true => open_typed(Path::new("/dev/stdin")),
        false => open_typed(path),
    }
}

/// Reloads the configuration of a running node.
///
/// # Errors
///
/// As for [`load()`]. Also fails for a pipe, which can be read only once.
pub fn reload(path: &Path) -> Result<Loaded, ConfigErrors> {
    load_with(path, |path| match path == Path::new(STANDARD_INPUT) {
        true => Err(std::io::Error::other("it was already read at startup")),
        false => open(path),
    })?
    .reject_unsafe()
}

/// The name used in messages for the configuration at `path`.
pub fn display_name(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => "standard input".to_owned(),
        false => printable(&path.to_string_lossy(), usize::MAX),
    }
}

/// Loads the configuration file or directory at `path`, opening its files with `open`. The plan may
/// have unsafe settings.
pub(crate) fn load_with(path: &Path, open: OpenFn) -> Result<Loaded, ConfigErrors> {
    let texts = read_texts(path, open)?;
    let (name, state_dir) = (display_name(path), state_dir::default_for(path));
    parse_texts(texts, &name, base_dir(path), Some(&state_dir), &process_env, &FileCopies::new())
}

/// Reads the file at `path`, or the configuration files in that directory.
pub(crate) fn read_texts(path: &Path, open: OpenFn) -> Result<FileTexts, ConfigErrors> {
    let texts = if path.is_dir() {
        documents::read_dir(path, open)
    } else {
        let text = documents::read(path, open);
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

pub(crate) fn process_env(variable: &str) -> Option<OsString> {
    std::env::var_os(variable)
}

/// Loads a configuration from `text`, using the process environment. `name` identifies the file in
/// messages, and `dir` is the base for relative paths. A text has no default state directory.
///
/// # Errors
///
/// As for [`load()`].
pub fn parse(text: &str, name: &str, dir: &Path) -> Result<Loaded, ConfigErrors> {
    parse_with_env(text, name, dir, &process_env)
}

pub(crate) fn parse_with_env(
    text: &str,
    name: &str,
    dir: &Path,
    environment: Environment<'_>,
) -> Result<Loaded, ConfigErrors> {
    let texts = vec![(String::new(), text.to_owned())];
    parse_texts(texts, name, dir, None, environment, &FileCopies::new())?.reject_unsafe()
}

/// Parses and validates the file texts, and keeps their source in the result. Referenced files
/// that are listed in `copies` are read from their copy. The plan may have unsafe settings.
pub(crate) fn parse_texts(
    texts: FileTexts,
    name: &str,
    dir: &Path,
    default_state_dir: Option<&Path>,
    environment: Environment<'_>,
    copies: &FileCopies,
) -> Result<Loaded, ConfigErrors> {
    let closed = closed_routes::warnings(&texts);
    let (source, draft) = Draft::record(texts, name, environment);
    let mut draft = draft?;
    let source = source.with_default_state_dir(draft.file.use_default_state_dir(default_state_dir));
    let mut loaded = draft.into_loaded(name, dir, copies, None)?;
    loaded.warnings.extend(closed);
    loaded.warnings.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    let fingerprints = loaded.fingerprints.clone();
    let written = loaded.plan.written.with_source(source.clone(), name, dir, fingerprints);
    Ok(Loaded { source, plan: Plan { written, ..loaded.plan }, ..loaded })
}

/// Returns the memory that a step of loading a large configuration has freed to the kernel. The
/// allocator would keep it for a second, and the next step can reuse only a part of it.
pub(crate) fn release_after_step(field_count: usize) {
    if field_count >= MIN_FIELDS_FOR_RELEASE {
        release_free_memory();
    }
}

/// A deserialized file that has not been validated yet.
pub(crate) struct Draft {
    pub(crate) file: File,
    /// The values of `file` as they were written, without defaults.
    pub(crate) written: Yaml,
    pub(crate) positions: Positions,
    pub(crate) errors: Vec<ConfigError>,
}

impl Draft {
    /// Reads `texts`, and keeps their source, whose secrets are masked in all errors.
    pub(crate) fn record(
        texts: FileTexts,
        name: &str,
        environment: Environment<'_>,
    ) -> (Source, Result<Draft, ConfigErrors>) {
        let (source, mut draft) = Source::record(texts, environment, |texts, environment| {
            Draft::read(texts, name, environment)
        });
        source.redact(&mut draft);
        (source, draft)
    }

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
        let mut draft = Draft::check(tree, files, name)?;
        draft.file.default_cluster_secret(environment);
        Ok(draft)
    }

    /// Checks and deserializes a tree whose variables are already substituted.
    pub(crate) fn check(
        tree: yaml::SpannedNode,
        files: Vec<std::sync::Arc<str>>,
        name: &str,
    ) -> Result<Draft, ConfigErrors> {
        let (checked, positions, mut errors) = schema_check::check(tree, File::KEYS, files);
        release_after_step(positions.fields.len());
        match File::from_checked(&checked) {
            Ok(file) => Ok(Draft { file, written: checked, positions, errors }),
            Err(message) => {
                errors.push(file_error(message, ""));
                Err(ConfigErrors::new(name, errors))
            }
        }
    }

    /// Validates the draft and builds the runtime plan. Returns schema and validation errors
    /// together. If the rules are `shared`, their paths resolve only inside the bundle. Unsafe
    /// settings alone cause no failure, and are recorded in the plan.
    pub(crate) fn into_loaded(
        self,
        name: &str,
        dir: &Path,
        copies: &FileCopies,
        shared: Option<&SharedRules>,
    ) -> Result<Loaded, ConfigErrors> {
        let field_count = self.positions.fields.len();
        release_after_step(field_count);
        let validate::Validated {
            mut plan,
            errors,
            mut unsafe_settings,
            mut warnings,
            fingerprints,
        } = validate::plan(&self.file, &self.written, &self.positions, dir, copies, shared);
        let mut all_errors: Vec<ConfigError> = self.errors.into_iter().chain(errors).collect();
        for error in all_errors.iter_mut().chain(&mut unsafe_settings).chain(&mut warnings) {
            self.positions.sites.restore_field(&mut error.field);
        }
        if !all_errors.is_empty() {
            all_errors.extend(unsafe_settings);
            return Err(ConfigErrors::new(name, all_errors).with_fingerprints(fingerprints));
        }
        plan.written.unsafe_settings = ConfigErrors::new(name, unsafe_settings);
        drop((self.written, self.positions));
        release_after_step(field_count);
        plan.settings_digest = digest::digest(self.file);
        release_after_step(field_count);
        plan.digest = digest::with_files(&plan);
        warnings.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        Ok(Loaded { plan, warnings, fingerprints, source: Source::default() })
    }
}

impl Loaded {
    /// Fails if the plan has unsafe settings, which only a stored configuration may have.
    pub(crate) fn reject_unsafe(self) -> Result<Loaded, ConfigErrors> {
        match self.plan.written.unsafe_settings() {
            errors if errors.is_empty() => Ok(self),
            errors => Err(errors.clone().with_fingerprints(self.fingerprints)),
        }
    }
}

impl Source {
    /// Loads the configuration again with the recorded variables. `name` and `dir` are as for
    /// [`parse`]. Files listed in `copies` are read from their copy. Shared rules
    /// are not included, and unsafe settings are narrowed instead of rejected.
    ///
    /// # Errors
    ///
    /// Returns all errors together. A referenced file may have changed since the first load.
    pub fn load(
        &self,
        name: &str,
        dir: &Path,
        copies: &FileCopies,
    ) -> Result<Loaded, ConfigErrors> {
        let environment = |name: &str| self.variable_to_load(name);
        parse_texts(self.texts().clone(), name, dir, self.default_state_dir(), &environment, copies)
    }

    /// Masks this configuration's secrets in the present and future errors of `draft`.
    pub(crate) fn redact(&self, draft: &mut Result<Draft, ConfigErrors>) {
        let redactor = Redactor::new(self.clone());
        match draft {
            Ok(draft) => {
                draft.errors.iter_mut().for_each(|error| redactor.mask_error(error));
                draft.positions.redactor = redactor;
            }
            Err(errors) => errors.for_each_mut(|error| redactor.mask_error(error)),
        }
    }
}

impl PlanSource {
    /// Loads the same text again with the current contents of the referenced files.
    ///
    /// # Errors
    ///
    /// Returns all errors together.
    pub fn load(&self) -> Result<Loaded, ConfigErrors> {
        self.source.load(&self.name, &self.dir, &FileCopies::new())
    }
}
