//! Field positions, used to locate errors that are found after parsing.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::yaml::Position;
use crate::error::{ConfigError, Problem};
use crate::source::Redactor;

/// The position of each field: `rules[0].listen` → line and column.
#[derive(Default)]
pub(crate) struct Positions {
    /// The files of a directory, indexed by `Position::file_index`. Empty for a single file.
    files: Vec<Arc<str>>,
    pub(crate) fields: HashMap<String, Position>,
    /// Rejected fields and their ancestors.
    rejected: HashSet<String>,
    /// Masks secrets in every error and warning that is created here.
    pub(crate) redactor: Redactor,
}

impl Positions {
    /// Creates an empty table. `files` is indexed by `Position::file_index`.
    pub(crate) fn new(files: Vec<Arc<str>>) -> Self {
        Positions { files, ..Positions::default() }
    }

    /// Whether `field` appears in the configuration file.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.fields.contains_key(field)
    }

    /// The file that `position` is in, when there are several.
    pub(crate) fn file(&self, position: Position) -> Option<Arc<str>> {
        self.files.get(position.file_index).cloned()
    }

    /// Marks `field` and its ancestors as rejected.
    pub(crate) fn reject(&mut self, field: &str) {
        let mut ancestor = field;
        // If a field is already marked, its ancestors are too.
        while self.rejected.insert(ancestor.to_owned()) {
            let Some(end) = ancestor.rfind(['.', '[']) else { break };
            ancestor = &ancestor[..end];
        }
    }

    /// Whether `field` or a descendant was rejected, which leaves its value incomplete.
    pub(crate) fn is_rejected(&self, field: &str) -> bool {
        self.rejected.contains(field)
    }

    /// Creates an error at `field`, or at its nearest ancestor that appears in the file.
    pub(crate) fn error(&self, field: &str, problem: Problem) -> ConfigError {
        let mut ancestor = field;
        let position = loop {
            if let Some(position) = self.fields.get(ancestor) {
                break Some(*position);
            }
            match ancestor.rfind(['.', '[']) {
                Some(end) => ancestor = &ancestor[..end],
                None => break None,
            }
        };
        let mut error = ConfigError {
            file: position.and_then(|position| self.file(position)),
            line: position.map(|position| position.line),
            column: position.map(|position| position.column),
            // Report `listen` instead of `listen[0]` if the value was not written as a list.
            field: if field.ends_with(']') && position.is_some() { ancestor } else { field }
                .to_owned(),
            message: problem.message,
            hint: problem.hint,
        };
        self.redactor.mask_error(&mut error);
        error
    }
}
