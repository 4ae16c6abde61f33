//! The syntax tree that both parsers produce, and messages about it.

use std::fmt;
use std::sync::Arc;

/// An error in the input, or a directive that was not translated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    position: Position,
    message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.position, single_line(&self.message))
    }
}

impl std::error::Error for Finding {}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) file: Arc<str>,
    /// Counts from 1. Line 0 stands for the whole file.
    pub(crate) line: usize,
}

impl Position {
    pub(crate) fn of_file(file: &str) -> Position {
        Position { file: file.into(), line: 0 }
    }

    pub(crate) fn finding(&self, message: impl fmt::Display) -> Finding {
        Finding { position: self.clone(), message: message.to_string() }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&single_line(&self.file))?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        Ok(())
    }
}

/// A directive with its block, or a HAProxy section with its lines.
#[derive(Clone, Debug)]
pub(crate) struct Directive {
    pub(crate) position: Position,
    pub(crate) name: String,
    pub(crate) args: Vec<String>,
    pub(crate) block: Vec<Directive>,
}

impl Directive {
    /// Builds a directive whose name is the first word.
    pub(crate) fn new(position: Position, words: Vec<String>) -> Directive {
        let mut words = words.into_iter();
        let name = words.next().unwrap_or_default();
        Directive { position, name, args: words.collect(), block: Vec::new() }
    }

    /// Returns an argument, or the empty string if it is missing.
    pub(crate) fn arg(&self, index: usize) -> &str {
        self.args.get(index).map_or("", String::as_str)
    }

    pub(crate) fn words(&self) -> Vec<&str> {
        self.args.iter().map(String::as_str).collect()
    }

    pub(crate) fn has(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg == word)
    }

    /// Returns the rest of the first argument that starts with `prefix`, such as `zone=`.
    pub(crate) fn option(&self, prefix: &str) -> Option<&str> {
        self.args.iter().find_map(|arg| arg.strip_prefix(prefix))
    }

    pub(crate) fn children<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Directive> {
        self.block.iter().filter(move |child| child.name == name)
    }

    /// Returns a finding with this directive's position, its name and `advice`. The arguments are
    /// omitted, because they may be secrets.
    pub(crate) fn finding(&self, advice: impl fmt::Display) -> Finding {
        self.position.finding(format_args!("`{}`: {advice}", self.name))
    }

    pub(crate) fn unsupported(&self, key: &str) -> Finding {
        self.finding(format_args!("this form cannot be translated; write `{key}` by hand"))
    }

    pub(crate) fn unknown(&self) -> Finding {
        self.finding("has no translation and might restrict access; remove it if it does not")
    }
}

/// Whether `name` is in a space-separated list, whose entries may start or end with `*`.
pub(crate) fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| {
        entry == name
            || entry.strip_suffix('*').is_some_and(|start| name.starts_with(start))
            || entry.strip_prefix('*').is_some_and(|end| name.ends_with(end))
    })
}

/// Whether YAML or a terminal would interpret the character rather than show it.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn single_line(text: &str) -> String {
    text.replace(is_unprintable, " ")
}
