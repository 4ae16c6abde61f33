//! Field positions, used to locate errors that are found after parsing.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::error::{Fault, Problem};
use super::source::Redactor;
use super::yaml::Position;

/// The position of each field: `rules[0].listen` → line and column.
#[derive(Default)]
pub(super) struct Positions {
    /// The files of a directory, indexed by `Position::part`. Empty for a single file.
    files: Vec<Arc<str>>,
    pub(super) fields: HashMap<String, Position>,
    /// Rejected fields and their ancestors.
    rejected: HashSet<String>,
    /// Masks secrets in every error and warning that is created here.
    pub(super) redactor: Redactor,
}

impl Positions {
    /// Creates an empty table. `files` is indexed by `Position::part`.
    pub(super) fn of(files: Vec<Arc<str>>) -> Self {
        Positions { files, ..Positions::default() }
    }

    /// Whether `field` was written.
    pub(super) fn has(&self, field: &str) -> bool {
        self.fields.contains_key(field)
    }

    /// The file that `position` is in, when there are several.
    pub(super) fn file(&self, position: Position) -> Option<Arc<str>> {
        self.files.get(position.part).cloned()
    }

    /// Marks `field` and its ancestors as rejected.
    pub(super) fn reject(&mut self, field: &str) {
        let mut near = field;
        while self.rejected.insert(near.to_owned()) {
            let Some(end) = near.rfind(['.', '[']) else { break };
            near = &near[..end];
        }
    }

    /// Whether `field` or a descendant was rejected, which leaves its value incomplete.
    pub(super) fn is_rejected(&self, field: &str) -> bool {
        self.rejected.contains(field)
    }

    /// Creates an error at `field`, or at its nearest ancestor that appears in the file.
    pub(super) fn error(&self, field: &str, problem: Problem) -> Fault {
        let mut near = field;
        let position = loop {
            if let Some(position) = self.fields.get(near) {
                break Some(*position);
            }
            match near.rfind(['.', '[']) {
                Some(end) => near = &near[..end],
                None => break None,
            }
        };
        let mut error = Fault {
            file: position.and_then(|position| self.file(position)),
            line: position.map(|position| position.line),
            column: position.map(|position| position.column),
            // Report `listen` instead of `listen[0]` if the value was not written as a list.
            field: if field.ends_with(']') && position.is_some() { near } else { field }.to_owned(),
            message: problem.message,
            hint: problem.hint,
        };
        self.redactor.mask_in(&mut error);
        error
    }
}
