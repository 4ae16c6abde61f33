//! Configuration errors, each with a location, a message and a hint.

use std::fmt;
use std::sync::Arc;

use tidegate_base::common::file::is_transient;
use tidegate_base::common::text::printable;

use crate::watch::fingerprints::FileFingerprints;

/// A configuration error or warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The file within a configuration directory; `None` for a single-file configuration.
    pub file: Option<Arc<str>>,
    /// The 1-based line; `None` if the error has no position, such as an unreadable file.
    pub line: Option<u64>,
    /// The 1-based column, in characters.
    pub column: Option<u64>,
    /// `rules[0].backends[1].address`; empty for the file as a whole.
    pub field: String,
    /// A description of the error.
    pub message: String,
    /// How to fix the error, in the imperative.
    pub hint: String,
}

/// The hint for a read error that is unrelated to the file.
pub(crate) const TRANSIENT_HINT: &str =
    "check the file descriptors and memory of the host; a running node retries automatically";

/// Maximum number of errors printed, to avoid flooding the log.
pub(crate) const MAX_PRINTED: usize = 200;

/// All errors of a configuration, in file order. Displays up to 200 errors, one per line:
/// `lb.yaml:12:5: rules[0].listen: …; write …`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigErrors {
    file: String,
    errors: Vec<ConfigError>,
    fingerprints: FileFingerprints,
}

impl ConfigErrors {
    /// Sorts the errors by position. `file` is the path as given by the user.
    pub fn new(file: impl Into<String>, mut errors: Vec<ConfigError>) -> Self {
        errors.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        ConfigErrors { file: file.into(), errors, fingerprints: FileFingerprints::default() }
    }

    /// Attaches the fingerprints of the files that were read during loading.
    pub(crate) fn with_fingerprints(self, fingerprints: FileFingerprints) -> Self {
        ConfigErrors { fingerprints, ..self }
    }

    /// Returns the errors whose field `is_selected`.
    pub fn with_fields(&self, is_selected: impl Fn(&str) -> bool) -> Self {
        let errors = self.iter().filter(|error| is_selected(&error.field));
        ConfigErrors::new(&self.file, errors.cloned().collect())
    }

    /// Applies `change` to each error.
    pub(crate) fn for_each_mut(&mut self, change: impl FnMut(&mut ConfigError)) {
        self.errors.iter_mut().for_each(change);
    }

    /// Fingerprints of the referenced files. A change to one of them may fix the errors.
    pub fn fingerprints(&self) -> &FileFingerprints {
        &self.fingerprints
    }

    /// The configuration path as given by the user.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Iterates over the errors in file order.
    pub fn iter(&self) -> std::slice::Iter<'_, ConfigError> {
        self.errors.iter()
    }

    /// The number of errors; never 0 in an `Err`.
    pub fn len(&self) -> usize {
        self.errors.len()
    }

    /// Whether there are no errors.
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }
}

impl<'a> IntoIterator for &'a ConfigErrors {
    type Item = &'a ConfigError;
    type IntoIter = std::slice::Iter<'a, ConfigError>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.errors.iter().take(MAX_PRINTED).enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            f.write_str(&error.format_with_file(&self.file))?;
        }
        match self.errors.len().saturating_sub(MAX_PRINTED) {
            0 => Ok(()),
            omitted => write!(f, "\n{}: and {omitted} more", self.file),
        }
    }
}

impl ConfigError {
    pub(crate) fn sort_key(&self) -> (Option<&str>, Option<u64>, Option<u64>) {
        (self.file.as_deref(), self.line, self.column)
    }

    /// Formats the error as the single line `file:line:column: field: message; hint`, omitting absent
    /// parts. `file` is the configuration path as given by the user.
    pub fn format_with_file(&self, file: &str) -> String {
        let mut text = self.file.as_deref().unwrap_or(file).to_owned();
        if let Some(line) = self.line {
            text += &format!(":{line}");
        }
        if let (Some(_), Some(column)) = (self.line, self.column) {
            text += &format!(":{column}");
        }
        if !self.field.is_empty() {
            text += &format!(": {}", self.field);
        }
        text += &format!(": {}", self.message);
        if !self.hint.is_empty() {
            text += &format!("; {}", self.hint);
        }
        // File names appear in every part, and can contain any character.
        printable(&text, usize::MAX)
    }
}

/// An error message and hint that do not have a position yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl Problem {
    pub(crate) fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Problem { message: message.into(), hint: hint.into() }
    }

    /// The hint for a referenced file that cannot be read.
    pub(crate) fn read_hint(error: &std::io::Error) -> &'static str {
        match error.kind() {
            std::io::ErrorKind::PermissionDenied => {
                "check the owner and mode of the file and its directories"
            }
            std::io::ErrorKind::FileTooLarge => {
                "check that it is the right file, or make it smaller"
            }
            _ if is_transient(error) => TRANSIENT_HINT,
            _ => "write the path of a readable file, relative to this file",
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.hint)
    }
}

/// Quotes `text` for a message, escaping control characters and truncating long values.
pub(crate) fn quote(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    let mut escaped: String = text.chars().take(MAX_CHARS).flat_map(char::escape_debug).collect();
    if text.chars().nth(MAX_CHARS).is_some() {
        escaped.push('…');
    }
    format!("`{escaped}`")
}

/// An error about the file as a whole, without a position.
pub(crate) fn file_error(message: impl Into<String>, hint: &str) -> ConfigError {
    ConfigError {
        file: None,
        line: None,
        column: None,
        field: String::new(),
        message: message.into(),
        hint: hint.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_print_in_file_order_with_position_field_and_hint() {
        let error = |line, field: &str| ConfigError {
            file: None,
            line,
            column: line.map(|_| 3),
            field: field.into(),
            message: "is wrong".into(),
            hint: "write it right".into(),
        };
        let errors = ConfigErrors::new("lb.yaml", vec![error(Some(9), "b"), error(Some(2), "a")]);
        assert_eq!(
            errors.to_string(),
            "lb.yaml:2:3: a: is wrong; write it right\nlb.yaml:9:3: b: is wrong; write it right"
        );
        assert_eq!(error(None, "").format_with_file("x"), "x: is wrong; write it right");
    }

    #[test]
    fn errors_beyond_the_print_limit_are_only_counted() {
        let problem = Problem::new("is wrong", "");
        let error_at_line = |line| ConfigError {
            file: None,
            line: Some(line),
            column: None,
            field: String::new(),
            message: problem.message.clone(),
            hint: problem.hint.clone(),
        };
        let text = ConfigErrors::new("x", (1..=1000).map(error_at_line).collect()).to_string();
        assert!(text.starts_with("x:1: is wrong\nx:2: is wrong\n"), "{text}");
        assert!(text.ends_with("x:200: is wrong\nx: and 800 more"), "{text}");
    }

    #[test]
    fn quote_escapes_and_truncates() {
        assert_eq!(quote("a\u{1b}[31mb"), "`a\\u{1b}[31mb`");
        assert!(quote(&"x".repeat(10_000)).len() < 80);
    }
}
