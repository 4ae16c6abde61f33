//! The source of a plan, kept so that the configuration can be displayed.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tidegate_base::common::{PoolKey, RuleName};
use tidegate_http::shared_regex::SharedRegex;

use crate::bundle::shared_rules::{SharedRules, is_shared_field};
use crate::error::ConfigErrors;
use crate::plan::public_exceptions::PublicExceptions;
use crate::source::{FileCopies, Source};
use crate::watch::fingerprints::FileFingerprints;

/// The SHA-256 hash of a referenced file.
pub(crate) type ContentHash = Vec<u8>;

/// The source of a plan.
///
/// All instances compare equal, so that plans are compared by their settings alone.
#[derive(Clone, Default)]
pub struct PlanSource {
    pub(crate) source: Source,
    /// The file's name, for messages.
    pub(crate) name: String,
    /// The base directory for relative paths.
    pub(crate) dir: PathBuf,
    /// Fingerprints of the referenced files at load time.
    pub(crate) fingerprints: Arc<FileFingerprints>,
    /// The content hashes of those files at load time, by absolute path.
    hashes: Arc<BTreeMap<PathBuf, ContentHash>>,
    /// The saved copies that were read instead of the referenced files.
    pub(crate) copies: Arc<FileCopies>,
    /// The file and line of each HTTP route, by its full name. Empty for a single file.
    route_locations: Arc<HashMap<RuleName, String>>,
    /// Keeps the expressions of the rules compiled, for the router and for the next reload.
    regexes: Arc<Vec<SharedRegex>>,
    pub(crate) public_exceptions: Arc<PublicExceptions>,
    pub(crate) unsafe_settings: ConfigErrors,
    /// Why the node runs without its default state directory.
    pub(crate) state_dir_failure: Option<StateDirFailure>,
}

/// Why a node cannot use its default state directory.
#[derive(Clone, Debug)]
pub struct StateDirFailure {
    /// A sentence that names the directory and the cause.
    pub reason: String,
    /// Whether the directory may contain state that no running node uses.
    pub hides_state: bool,
}

/// The source of a plan, in a form from which another process on this host can load it.
#[derive(Serialize, Deserialize)]
pub struct ExportedSource {
    pub(crate) source: Source,
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) shared: Option<SharedRules>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) default_state_dir: Option<PathBuf>,
}

impl PartialEq for PlanSource {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for PlanSource {
    /// Omits the text, which may contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlanSource").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PlanSource {
    /// A source of which only the findings of the validation are known so far.
    pub(crate) fn from_validation(
        locations: HashMap<RuleName, String>,
        regexes: Vec<SharedRegex>,
        public_exceptions: PublicExceptions,
    ) -> Self {
        PlanSource {
            route_locations: Arc::new(locations),
            regexes: Arc::new(regexes),
            public_exceptions: Arc::new(public_exceptions),
            ..PlanSource::default()
        }
    }

    /// Completes the result of [`PlanSource::from_validation`].
    pub(crate) fn with_source(
        &self,
        source: Source,
        name: &str,
        dir: &Path,
        fingerprints: FileFingerprints,
    ) -> Self {
        let hashes = Arc::new(hash_contents(&fingerprints));
        PlanSource {
            source,
            name: name.to_owned(),
            dir: absolute(dir),
            fingerprints: Arc::new(fingerprints),
            hashes,
            copies: Arc::default(),
            route_locations: Arc::clone(&self.route_locations),
            regexes: Arc::clone(&self.regexes),
            public_exceptions: Arc::clone(&self.public_exceptions),
            unsafe_settings: self.unsafe_settings.clone(),
            state_dir_failure: None,
        }
    }

    /// This source with the default state directory of `other`, or with none if `other` uses none.
    pub fn with_state_dir_of(self, other: &PlanSource) -> Self {
        let dir = other.source.default_state_dir().map(Path::to_owned);
        PlanSource { source: self.source.with_default_state_dir(dir), ..self }
    }

    /// The errors for which the plan has been narrowed. Only a stored configuration has any.
    pub fn unsafe_settings(&self) -> &ConfigErrors {
        &self.unsafe_settings
    }

    /// The [`PlanSource::unsafe_settings`] that `tidegate apply` can replace.
    pub fn unsafe_rules(&self) -> ConfigErrors {
        self.unsafe_settings.with_fields(is_shared_field)
    }

    /// The file and line of an HTTP route, such as `conf.d/shop.yaml:4`. Returns `None` if the
    /// configuration is a single file.
    pub fn route_location(&self, rule: &str, route: &str) -> Option<String> {
        self.route_locations.get(&PoolKey::route(rule, route).to_name()).cloned()
    }

    /// The text of each file in the directory that the rules come from, by file name. The result
    /// is empty if the rules come from a single file.
    pub fn rule_files(&self) -> BTreeMap<&str, &str> {
        let texts = self.source.shared_rules().map_or(self.source.texts(), |rules| &rules.texts);
        let named = texts.iter().filter(|(name, _)| !name.is_empty());
        named.map(|(name, text)| (name.as_str(), text.as_str())).collect()
    }

    /// Whether the referenced files were read from saved copies.
    pub fn uses_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Whether both were loaded from the same text, variables and file contents.
    pub(crate) fn has_same_input(&self, other: &PlanSource) -> bool {
        self.source == other.source && self.hashes == other.hashes
    }

    /// The extracted copy of `path`, if `field` comes from a bundle.
    pub(crate) fn bundled_file(&self, field: &str, path: &Path) -> Option<PathBuf> {
        // A log is written on the node, so no bundle contains it.
        if !is_shared_field(field) || is_log_output(field) {
            return None;
        }
        let rules = self.source.shared_rules()?;
        // `notify` also lists the node's own webhooks.
        if field.starts_with("notify") {
            return rules.files.get(path).cloned();
        }
        Some(rules.resolve(path))
    }

    /// The absolute path of the file that `field` names, and its hash if it was read.
    pub(crate) fn referenced_file(
        &self,
        field: &str,
        path: &Path,
    ) -> (PathBuf, Option<ContentHash>) {
        let path = self.bundled_file(field, path).unwrap_or_else(|| absolute(&self.dir.join(path)));
        let hash = self.hashes.get(&path).cloned();
        (path, hash)
    }

    /// Whether the rules come from a bundle.
    pub fn has_shared_rules(&self) -> bool {
        self.source.shared_rules().is_some()
    }

    /// The path that the shared rules use for each extracted file, without a leading `./`.
    pub fn original_paths(&self) -> BTreeMap<&Path, &Path> {
        let files = self.source.shared_rules().into_iter().flat_map(|rules| &rules.files);
        files.map(|(path, copy)| (&**copy, path.strip_prefix(".").unwrap_or(path))).collect()
    }

    /// The source text.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The source with its shared rules, for another process.
    pub fn export(&self) -> ExportedSource {
        ExportedSource {
            source: self.source.clone(),
            name: self.name.clone(),
            dir: self.dir.clone(),
            shared: self.source.shared_rules().cloned(),
            default_state_dir: self.source.default_state_dir().map(Path::to_owned),
        }
    }

    /// The base directory for relative paths.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Reads the referenced files. Returns `None` if any has changed since it was loaded.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn contents(&self) -> io::Result<Option<BTreeMap<PathBuf, Vec<u8>>>> {
        self.fingerprints.contents()
    }
}

/// Hashes the referenced files. The result is empty if a file has changed since it was parsed, so
/// that the next reload reports a change.
fn hash_contents(fingerprints: &FileFingerprints) -> BTreeMap<PathBuf, ContentHash> {
    let hashes = fingerprints.read_each(hash_file).ok().flatten().unwrap_or_default();
    hashes.into_iter().map(|(path, hash)| (absolute(&path), hash)).collect()
}

/// Hashes `file` in blocks, because a file of API keys can have hundreds of megabytes.
fn hash_file(file: impl Read) -> io::Result<ContentHash> {
    let (mut reader, mut hasher) = (BufReader::new(file), Context::new(&SHA256));
    while !reader.fill_buf()?.is_empty() {
        hasher.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    Ok(hasher.finish().as_ref().to_vec())
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Whether `field` is the output of the node's access log or of a route's.
pub(crate) fn is_log_output(field: &str) -> bool {
    field.ends_with("access_log") || field.ends_with("access_log.output")
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::digest;

    use super::*;

    #[test]
    fn hash_covers_every_block() {
        let text = "abc".repeat(10_000);
        let expected = digest(&SHA256, text.as_bytes()).as_ref().to_vec();
        assert_eq!(hash_file(text.as_bytes()).unwrap(), expected);
    }
}
