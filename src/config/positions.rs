//! Positions of fields in the file, for faults that are found after the text has been parsed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::error::{Fault, Problem};
use super::source::Redactor;
use super::yaml::Position;

/// The position of each field: `rules[0].listen` → line and column.
#[derive(Default)]
pub(super) struct Positions {
    /// The files of a directory, which positions name by their number; empty for one file.
    files: Vec<Arc<str>>,
    pub(super) fields: HashMap<String, Position>,
    /// Fields that were refused, and all around them.
    rejected: HashSet<String>,
    /// Masks secrets in every error and warning that is created here.
    pub(super) redactor: Redactor,
}

impl Positions {
    /// Of a configuration in `files`, in the order of their numbers.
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

    /// Notes that `field` was refused.
    pub(super) fn reject(&mut self, field: &str) {
        let mut near = field;
        while self.rejected.insert(near.to_owned()) {
            let Some(end) = near.rfind(['.', '[']) else { break };
            near = &near[..end];
        }
    }

    /// Whether `field`, or something in it, was refused: what is left of it is not what was meant.
    pub(super) fn is_rejected(&self, field: &str) -> bool {
        self.rejected.contains(field)
    }

    /// A fault at `field`, or at the nearest field around it that was written.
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
            // `listen[0]` of a listener that was written alone is `listen`.
            field: if field.ends_with(']') && position.is_some() { near } else { field }.to_owned(),
            message: problem.message,
            hint: problem.hint,
        };
        self.redactor.mask_in(&mut error);
        error
    }
}
