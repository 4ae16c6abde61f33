//! The syntax tree that both parsers produce, and messages about it.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use crate::masking;

/// An error in the input, or a directive that was not translated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub(crate) position: Position,
    /// The quoted directive with a separator, or nothing.
    subject: String,
    pub(crate) message: String,
}

impl Finding {
    /// Returns a finding about the same directive with another message.
    pub(crate) fn with_advice(&self, advice: &str) -> Finding {
        Finding { message: advice.to_owned(), ..self.clone() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.position, single_line(&self.subject), single_line(&self.message))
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
        Finding { position: self.clone(), subject: String::new(), message: message.to_string() }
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
///
/// The arguments are private, and each accessor consumes only the arguments that it returns. Once a
/// translator has looked at a directive, [`Directive::leftovers`] reports every other argument.
#[derive(Clone, Debug)]
pub(crate) struct Directive {
    pub(crate) position: Position,
    pub(crate) name: String,
    args: Vec<Argument>,
    is_inspected: Cell<bool>,
    pub(crate) block: Vec<Directive>,
    /// Whether braces follow, even if they are empty.
    pub(crate) has_block: bool,
}

#[derive(Clone, Debug)]
struct Argument {
    text: String,
    is_consumed: Cell<bool>,
}

impl Argument {
    fn consume(&self) -> &str {
        self.is_consumed.set(true);
        &self.text
    }
}

impl Directive {
    /// Builds a directive whose name is the first word.
    pub(crate) fn new(position: Position, words: Vec<String>) -> Directive {
        let mut words = words.into_iter();
        let name = words.next().unwrap_or_default();
        let args = words.map(|text| Argument { text, is_consumed: Cell::new(false) }).collect();
        Directive {
            position,
            name,
            args,
            is_inspected: Cell::new(false),
            block: Vec::new(),
            has_block: false,
        }
    }

    /// Consumes an argument. Returns the empty string if it is missing.
    pub(crate) fn arg(&self, index: usize) -> &str {
        self.inspect().get(index).map_or("", Argument::consume)
    }

    /// Consumes all arguments, for a caller that translates the whole list or fails.
    pub(crate) fn words(&self) -> Vec<&str> {
        self.inspect().iter().map(Argument::consume).collect()
    }

    /// Consumes the arguments that are in `list`, which has the syntax of [`is_listed`].
    pub(crate) fn take(&self, list: &str) -> Vec<&str> {
        self.inspect()
            .iter()
            .filter(|arg| is_listed(list, &arg.text))
            .map(Argument::consume)
            .collect()
    }

    /// Like [`Directive::take`], and returns whether there was such an argument.
    pub(crate) fn has(&self, list: &str) -> bool {
        !self.take(list).is_empty()
    }

    /// Consumes the first argument that starts with `prefix`, such as `zone=`, and returns its rest.
    pub(crate) fn option(&self, prefix: &str) -> Option<&str> {
        self.inspect()
            .iter()
            .find(|arg| arg.text.starts_with(prefix))?
            .consume()
            .strip_prefix(prefix)
    }

    /// Consumes `keyword` and the argument after it, and returns that argument.
    pub(crate) fn value_of(&self, keyword: &str) -> Option<&str> {
        let pair = self.inspect().windows(2).find(|pair| pair[0].text == keyword)?;
        pair[0].consume();
        Some(pair[1].consume())
    }

    /// Returns the arguments for classifying or printing the directive, and consumes none.
    pub(crate) fn peek(&self) -> Vec<&str> {
        self.args.iter().map(|arg| arg.text.as_str()).collect()
    }

    /// Lists this directive and all directives within it.
    pub(crate) fn tree(&self) -> Vec<&Directive> {
        std::iter::once(self).chain(self.block.iter().flat_map(Directive::tree)).collect()
    }

    /// Returns a finding for each directive in this tree that was translated only in part. A
    /// directive that no translator has inspected is overridden, unused, or classified by its name.
    pub(crate) fn leftovers(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for directive in self.tree() {
            if directive.is_inspected.get()
                && let Some(index) = directive.args.iter().position(|arg| !arg.is_consumed.get())
            {
                findings.push(directive.finding(format_args!(
                    "argument {} has no translation; remove it unless you rely on it",
                    index + 1
                )));
            }
        }
        findings
    }

    fn inspect(&self) -> &[Argument] {
        self.is_inspected.set(true);
        &self.args
    }

    pub(crate) fn children<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Directive> {
        self.block.iter().filter(move |child| child.name == name)
    }

    /// Returns a finding that quotes this directive, without its secrets, and gives `advice`.
    pub(crate) fn finding(&self, advice: impl fmt::Display) -> Finding {
        let quoted = masking::quote(&self.name, self.args.iter().map(|arg| arg.text.as_str()));
        Finding { subject: format!("`{quoted}`: "), ..self.position.finding(advice) }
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
