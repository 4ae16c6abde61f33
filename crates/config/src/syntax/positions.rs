//! Field positions, used to locate errors that are found after parsing.

use std::collections::{BTreeSet, HashMap, HashSet};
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
    pub(crate) sites: SiteFields,
}

/// The fields that the expansion of `extend` has changed.
#[derive(Default)]
pub(crate) struct SiteFields {
    /// For each moved route, the field path that it had in its own file.
    routes: HashMap<String, String>,
    /// The indexes of the rules that have neither backends nor routes of their own.
    pub(crate) awaiting_rules: BTreeSet<usize>,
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

    /// Whether the configuration is a single file, which errors need not name.
    pub(crate) fn is_single_file(&self) -> bool {
        self.files.is_empty()
    }

    /// The file and line of `field`, such as `conf.d/shop.yaml:4`, when there are several files.
    pub(crate) fn location(&self, field: &str) -> Option<String> {
        let position = self.fields.get(field)?;
        Some(format!("{}:{}", self.file(*position)?, position.line))
    }

    /// The name by which messages refer to the route at `field`, which is normally `path`. The
    /// index in a path does not help a reader if routes have been moved, so the line is used then.
    pub(crate) fn route_label(&self, field: &str, path: &str) -> String {
        let Some(position) = self.fields.get(field) else { return path.to_owned() };
        if self.sites.routes.is_empty() {
            return path.to_owned();
        }
        match self.location(field) {
            Some(location) => format!("the route at {location}"),
            None => format!("the route on line {}", position.line),
        }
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

impl SiteFields {
    /// Records that the route at `field` was moved there from `original`.
    pub(crate) fn add_route(&mut self, field: String, original: String) {
        self.routes.insert(field, original);
    }

    /// Whether `field` is part of a site.
    pub(crate) fn contains(&self, field: &str) -> bool {
        self.routes.contains_key(top_level_route(field))
    }

    /// Converts a `field` within a site to the path that it has in the site's file.
    pub(crate) fn restore_field(&self, field: &mut String) {
        let route = top_level_route(field);
        if let Some(original) = self.routes.get(route) {
            *field = format!("{original}{}", &field[route.len()..]);
        }
    }
}

/// Cuts `field` at its second dot: `rules[0].routes[1].auth` becomes `rules[0].routes[1]`.
pub(crate) fn top_level_route(field: &str) -> &str {
    &field[..field.match_indices('.').nth(1).map_or(field.len(), |(end, _)| end)]
}
