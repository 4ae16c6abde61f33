//! Faults of a configuration: where, what is wrong, and how to correct it.

use std::fmt;
use std::sync::Arc;

use super::file_set::FileFingerprints;

/// One fault, or one warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The file of a directory; `None` when the configuration is one file.
    pub file: Option<Arc<str>>,
    /// Counted from 1; `None` when the fault has no position (the file cannot be read, say).
    pub line: Option<u64>,
    /// Counted from 1, in characters.
    pub column: Option<u64>,
    /// `rules[0].backends[1].address`; empty for the file as a whole.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// How to correct it, in the imperative.
    pub hint: String,
}

/// Most faults that are printed: more than anyone reads, and few enough for a log.
const MAX_PRINTED: usize = 200;

/// All faults of a configuration, in the order of the file. Prints one line for each (of a great
/// many, the first 200): `lb.yaml:12:5: rules[0].listen: …; write …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults {
    file: String,
    all: Vec<Fault>,
    fingerprints: FileFingerprints,
}

impl Faults {
    /// The faults of `file` (its path as given by the user), sorted by position.
    pub fn new(file: impl Into<String>, mut all: Vec<Fault>) -> Self {
        all.sort_by(|a, b| a.place().cmp(&b.place()));
        Faults { file: file.into(), all, fingerprints: FileFingerprints::default() }
    }

    /// The same faults, with the files that were read for the configuration.
    pub(super) fn with_fingerprints(self, fingerprints: FileFingerprints) -> Self {
        Faults { fingerprints, ..self }
    }

    /// Applies `change` to each error.
    pub(super) fn change_each(&mut self, change: impl FnMut(&mut Fault)) {
        self.all.iter_mut().for_each(change);
    }

    /// The files that the configuration names, as they were read: the correction may be made there.
    pub fn fingerprints(&self) -> &FileFingerprints {
        &self.fingerprints
    }

    /// The file as the user named it.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Each fault, in the order of the file.
    pub fn iter(&self) -> std::slice::Iter<'_, Fault> {
        self.all.iter()
    }

    /// How many there are; never 0 in an `Err`.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

impl<'a> IntoIterator for &'a Faults {
    type Item = &'a Fault;
    type IntoIter = std::slice::Iter<'a, Fault>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl std::error::Error for Faults {}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.all.iter().take(MAX_PRINTED).enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            error.write(f, &self.file)?;
        }
        match self.all.len().saturating_sub(MAX_PRINTED) {
            0 => Ok(()),
            more => write!(f, "\n{}: and {more} more", self.file),
        }
    }
}

impl Fault {
    /// By which faults are sorted.
    pub(super) fn place(&self) -> (Option<&str>, Option<u64>, Option<u64>) {
        (self.file.as_deref(), self.line, self.column)
    }

    /// The fault with the name of its file before it, as [`Faults`] prints it; `file` is the
    /// configuration as the user named it.
    pub fn in_file(&self, file: &str) -> String {
        struct In<'a>(&'a Fault, &'a str);
        impl fmt::Display for In<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.write(f, self.1)
            }
        }
        In(self, file).to_string()
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, file: &str) -> fmt::Result {
        f.write_str(self.file.as_deref().unwrap_or(file))?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        if let (Some(_), Some(column)) = (self.line, self.column) {
            write!(f, ":{column}")?;
        }
        if !self.field.is_empty() {
            write!(f, ": {}", self.field)?;
        }
        write!(f, ": {}", self.message)?;
        if !self.hint.is_empty() {
            write!(f, "; {}", self.hint)?;
        }
        Ok(())
    }
}

/// What is wrong with one value and how to correct it, before its position is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) message: String,
    pub(super) hint: String,
}

impl Problem {
    pub(super) fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Problem { message: message.into(), hint: hint.into() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.hint)
    }
}

/// `text` quoted for a message: without control characters, and short.
pub(super) fn quote(text: &str) -> String {
    const MAX: usize = 60;
    let mut shown: String = text.chars().take(MAX).flat_map(char::escape_debug).collect();
    if text.chars().nth(MAX).is_some() {
        shown.push('…');
    }
    format!("`{shown}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_print_in_the_order_of_the_file_with_place_field_and_remedy() {
        let error = |line, field: &str| Fault {
            file: None,
            line,
            column: line.map(|_| 3),
            field: field.into(),
            message: "is wrong".into(),
            hint: "write it right".into(),
        };
        let errors = Faults::new("lb.yaml", vec![error(Some(9), "b"), error(Some(2), "a")]);
        assert_eq!(
            errors.to_string(),
            "lb.yaml:2:3: a: is wrong; write it right\nlb.yaml:9:3: b: is wrong; write it right"
        );
        assert_eq!(error(None, "").in_file("x"), "x: is wrong; write it right");
    }

    #[test]
    fn of_a_great_many_faults_the_first_are_printed_and_the_rest_counted() {
        let one = Problem::new("is wrong", "");
        let place = |line| Fault {
            file: None,
            line: Some(line),
            column: None,
            field: String::new(),
            message: one.message.clone(),
            hint: one.hint.clone(),
        };
        let text = Faults::new("x", (1..=1000).map(place).collect()).to_string();
        assert!(text.starts_with("x:1: is wrong\nx:2: is wrong\n"), "{text}");
        assert!(text.ends_with("x:200: is wrong\nx: and 800 more"), "{text}");
    }

    #[test]
    fn what_a_message_quotes_is_short_and_printable() {
        assert_eq!(quote("a\u{1b}[31mb"), "`a\\u{1b}[31mb`");
        assert!(quote(&"x".repeat(10_000)).len() < 80);
    }
}
