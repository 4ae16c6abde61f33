//! Reads the `*.yaml` files of a directory in name order and merges them into one configuration.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tidegate_base::common::file::{ReadFailures, is_transient, read_bytes};
use tidegate_base::common::text::{self, TextError};

use super::yaml::{self, MAX_BYTES, MAX_VALUES, SpannedNode, Value};
use crate::error::{ConfigError, TRANSIENT_HINT, file_error, quote};
use crate::watch::fingerprints::config_files_in;

/// The name and text of each file. The name is empty for a single-file configuration.
pub(crate) type FileTexts = Vec<(String, String)>;

pub(crate) type OpenFn = fn(&Path) -> std::io::Result<std::fs::File>;

/// Reads the file at `path`.
pub(crate) fn read(path: &Path, open: OpenFn) -> Result<String, ConfigError> {
    let bytes = open(path).and_then(|file| read_bytes(file, MAX_BYTES)).map_err(|error| {
        if error.kind() == io::ErrorKind::FileTooLarge {
            return file_error("is larger than 16 MiB", "reduce the size of the file");
        }
        // For a symbolic link, report the target that cannot be read.
        if let Ok(target) = path.read_link() {
            let message =
                format!("is a link to {}, which cannot be read: {error}", target.display());
            return file_error(message, "fix the link, or remove it");
        }
        let hint = match error.kind() {
            io::ErrorKind::NotFound => {
                "create one with `tidegate init`, select another with `--config`, or run \
                 `tidegate demo`, which needs no file"
            }
            io::ErrorKind::PermissionDenied => {
                "give this user read access to the file and search access to its parent \
                 directories"
            }
            _ if is_transient(&error) => TRANSIENT_HINT,
            _ => "pass its path with `--config`",
        };
        file_error(format!("cannot be read: {error}"), hint)
    })?;
    text::decode(&bytes).map_err(|error| match error {
        TextError::Utf8(line) => {
            let error = file_error("is not UTF-8 text", "save the file as UTF-8");
            ConfigError { line: Some(line), ..error }
        }
        TextError::Utf16 => file_error(error.to_string(), "save the file as UTF-8"),
    })
}

/// Reads the name and text of each configuration file in the directory at `path`.
///
/// # Errors
///
/// Returns an error for each unreadable file, or one error if the files are too large together.
pub(crate) fn read_dir(path: &Path, open: OpenFn) -> Result<FileTexts, Vec<ConfigError>> {
    let files = config_files_in(path).map_err(|error| {
        ReadFailures::record(path, &error);
        let hint =
            if is_transient(&error) { TRANSIENT_HINT } else { "pass its path with `--config`" };
        vec![file_error(format!("cannot be read: {error}"), hint)]
    })?;
    let (mut total_bytes, mut texts, mut errors) = (0, Vec::new(), Vec::new());
    for file in &files {
        let name = file.display().to_string();
        match read(file, open) {
            Ok(text) => {
                total_bytes += text.len() as u64;
                texts.push((name, text));
            }
            Err(error) => errors.push(ConfigError { file: Some(name.into()), ..error }),
        }
        if total_bytes > MAX_BYTES {
            let count = files.len();
            let message =
                format!("is a directory whose {count} files together exceed the limit of 16 MiB");
            let hint = "remove unused files, or move settings that sites repeat to their rule";
            return Err(vec![file_error(message, hint)]);
        }
    }
    if errors.is_empty() { Ok(texts) } else { Err(errors) }
}

/// Parses `texts` into one tree. Also returns the file names that its positions refer to.
///
/// # Errors
///
/// Returns an error for each file that is not valid YAML or repeats a key from another file.
pub(crate) fn parse(texts: &FileTexts) -> Result<(SpannedNode, Vec<Arc<str>>), Vec<ConfigError>> {
    // A single text without a name is the whole configuration, so there is nothing to merge.
    if let [(name, text)] = &**texts
        && name.is_empty()
    {
        let tree = yaml::read(text).map_err(|error| vec![error])?;
        return Ok((tree, Vec::new()));
    }
    let names: Vec<Arc<str>> = texts.iter().map(|(name, _)| name.as_str().into()).collect();
    let (mut sections, mut errors) = (Sections::default(), Vec::new());
    let mut value_count = 0;
    for (file_index, (_, text)) in texts.iter().enumerate() {
        let added = match yaml::read_indexed(text, file_index, &mut value_count) {
            // The file that crosses the limit is not the cause, so the error names the directory.
            Err(error) if value_count > MAX_VALUES => {
                return Err(vec![file_error(error.message, &error.hint)]);
            }
            Ok(Some(tree)) => sections.add(tree, &names),
            Ok(None) => continue,
            Err(error) => Err(error),
        };
        // The other files are still read, so that one run reports the errors of all files.
        if let Err(error) = added {
            errors.push(ConfigError { file: Some(Arc::clone(&names[file_index])), ..error });
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let Some((first, _)) = sections.pairs.first() else {
        let message = "is a directory without a `*.yaml` configuration file";
        return Err(vec![file_error(message, "add a file with at least `rules:`")]);
    };
    Ok((SpannedNode { position: first.position, value: Value::Map(sections.pairs) }, names))
}

/// The top-level sections of all files, in order.
#[derive(Default)]
struct Sections {
    pairs: Vec<(SpannedNode, SpannedNode)>,
    /// The index of the first section with each name.
    by_name: HashMap<String, usize>,
}

impl Sections {
    /// Adds the sections of one file. Rules and upstreams are appended; other sections must be
    /// unique across files.
    fn add(&mut self, tree: SpannedNode, names: &[Arc<str>]) -> Result<(), ConfigError> {
        let Value::Map(pairs) = tree.value else {
            return Err(yaml::error_at(
                tree.position,
                "the file is not a mapping",
                "write `rules:`",
            ));
        };
        for (key, value) in pairs {
            let name = match &key.value {
                Value::Scalar { text, .. } => text.trim().to_ascii_lowercase().replace('-', "_"),
                _ => String::new(),
            };
            let existing = self.by_name.get(&name).map(|index| &mut self.pairs[*index]);
            match existing.filter(|(first, _)| first.position.file_index != key.position.file_index)
            {
                // The schema check reports duplicates within one file.
                None => {
                    self.by_name.entry(name).or_insert(self.pairs.len());
                    self.pairs.push((key, value));
                }
                Some((_, rules)) if name == "rules" || name == "upstreams" => {
                    if !matches!(rules.value, Value::List(_)) {
                        rules.value = Value::List(items(rules.clone()));
                    }
                    if let Value::List(merged_rules) = &mut rules.value {
                        merged_rules.extend(items(value));
                    }
                }
                // The schema check reports a name that two files define.
                Some((_, SpannedNode { value: Value::Map(lists), .. }))
                    if name == "networks" && matches!(value.value, Value::Map(_)) =>
                {
                    if let Value::Map(added) = value.value {
                        lists.extend(added);
                    }
                }
                // `x_` keys only hold anchors for their own file, so they may repeat.
                Some(_) if name.starts_with("x_") => {}
                Some((first, _)) => {
                    let first_file = &names[first.position.file_index];
                    let message = format!("{} is already set in {first_file}", quote(&name));
                    return Err(yaml::error_at(key.position, &message, "keep one of them"));
                }
            }
        }
        Ok(())
    }
}

/// The items of a list. A single value is treated as a list of one.
pub(crate) fn items(node: SpannedNode) -> Vec<SpannedNode> {
    match node.value {
        Value::List(items) => items,
        Value::Null => Vec::new(),
        _ => vec![node],
    }
}
