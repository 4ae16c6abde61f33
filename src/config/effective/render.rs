//! What is shown, as YAML with remarks and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Map, Value};

use crate::base::text::{masked, steers};
use crate::config::file::{Yaml, is_plain_text};
use crate::config::positions::Positions;
use crate::config::yaml::Position;

/// Remarks begin in this column, where the line is not longer.
const COLUMN: usize = 56;

/// A value, and a remark about it.
#[derive(Clone, Debug)]
pub(super) struct Node {
    content: Content,
    remark: Option<String>,
    origin: Origin,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    File,
    Default,
    Override,
}

/// A value.
#[derive(Clone, Debug)]
pub(super) enum Content {
    /// A text, a number or a boolean.
    Scalar(Yaml),
    /// What follows from other values: in YAML a remark.
    Derived(Yaml),
    /// A text that names variables, which may hold secrets.
    Variable(String),
    List(Vec<Node>),
    Section(Vec<(String, Node)>),
    /// Nothing, and why: in YAML a remark.
    Remark(String),
}

/// A configuration as it is shown.
#[derive(Clone, Debug)]
pub struct Shown(Node);

impl Node {
    /// One that says nothing about itself.
    pub(super) fn of(content: Content) -> Self {
        Node { content, remark: None, origin: Origin::File }
    }

    pub(super) fn default(content: Content) -> Self {
        let content = match content {
            Content::Scalar(value) => Content::Scalar(friendly(value)),
            Content::Derived(value) => Content::Derived(friendly(value)),
            other => other,
        };
        Node { content, remark: Some("default".to_owned()), origin: Origin::Default }
    }

    pub(super) fn noted(content: Content, remark: &str) -> Self {
        Node { content, remark: Some(remark.to_owned()), origin: Origin::Override }
    }

    /// One that stands in the file at `position`, as far as that is known.
    pub(super) fn written(content: Content, position: Option<(&Positions, Position)>) -> Self {
        let remark = position.map(|(positions, position)| match positions.file(position) {
            Some(file) => format!("{file}:{}", position.line),
            None => format!("line {}", position.line),
        });
        Node { remark, ..Node::of(content) }
    }

    /// Puts `node` under `key`, in the place of what is there.
    pub(super) fn set(&mut self, key: &str, node: Node) {
        let Content::Section(entries) = &mut self.content else { return };
        match entries.iter_mut().find(|(name, _)| name == key) {
            Some((_, old)) => *old = node,
            None => entries.push((key.to_owned(), node)),
        }
    }

    /// Remarks on the first value of a section.
    pub(super) fn note(&mut self, remark: &str) {
        match &mut self.content {
            Content::Section(entries) if !entries.is_empty() => entries[0].1.note(remark),
            _ => self.remark = Some(remark.to_owned()),
        }
    }

    /// Keeps of a whole file only its rule number `rule`.
    pub(super) fn keep_rule(&mut self, rule: usize) {
        let Content::Section(entries) = &mut self.content else { return };
        entries.retain(|(key, _)| key == "rules");
        if let Some((_, Node { content: Content::List(rules), .. })) = entries.first_mut() {
            *rules = rules.drain(..).skip(rule).take(1).collect();
        }
    }

    fn is_flat(&self) -> bool {
        matches!(self.content, Content::Scalar(_) | Content::Variable(_))
    }

    fn to_json(&self) -> Option<Value> {
        Some(match &self.content {
            Content::Scalar(value) | Content::Derived(value) => serde_json::to_value(value).ok()?,
            Content::Variable(text) => text.as_str().into(),
            Content::List(items) => items.iter().filter_map(Node::to_json).collect(),
            Content::Section(entries) => {
                let entries = entries.iter();
                let entries =
                    entries.filter_map(|(key, node)| Some((key.clone(), node.to_json()?)));
                Value::Object(entries.collect::<Map<_, _>>())
            }
            Content::Remark(_) => return None,
        })
    }

    /// Adds to `found` what is to be said of each value, by its field.
    fn remarks(&self, at: &str, found: &mut BTreeMap<String, String>) {
        match &self.content {
            Content::Section(entries) => {
                for (key, node) in entries {
                    let dot = if at.is_empty() { "" } else { "." };
                    node.remarks(&format!("{at}{dot}{key}"), found);
                }
            }
            Content::List(items) if !items.iter().all(Node::is_flat) => {
                let items = items.iter().filter(|item| !matches!(item.content, Content::Remark(_)));
                items.enumerate().for_each(|(i, item)| item.remarks(&format!("{at}[{i}]"), found));
            }
            _ => {
                let remark = self.remark.as_ref().filter(|_| self.origin != Origin::Default);
                found.extend(remark.map(|remark| (at.to_owned(), remark.clone())));
            }
        }
    }
}

impl Shown {
    pub(super) fn new(root: Node) -> Self {
        Shown(root)
    }

    /// As a configuration that can be read; remarks say where each value comes from.
    pub fn to_yaml(&self) -> String {
        let mut out = String::new();
        if let Content::Section(entries) = &self.0.content {
            write_section(&mut out, entries, 0, "");
        }
        out
    }

    /// The same for programs.
    pub fn to_json(&self) -> Value {
        self.0.to_json().unwrap_or_default()
    }

    /// Where each value that is not a default comes from, by its field: `rules[0].listen`.
    pub fn origins(&self) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        self.0.remarks("", &mut found);
        found
    }
}

/// Writes the entries, `indent` spaces in; the first one behind `lead`.
fn write_section(out: &mut String, entries: &[(String, Node)], indent: usize, lead: &str) {
    let is_derived = |(_, node): &&(String, Node)| matches!(node.content, Content::Derived(_));
    let space = " ".repeat(indent);
    // A remark cannot stand behind a dash.
    for (count, (key, node)) in entries.iter().filter(|entry| !is_derived(entry)).enumerate() {
        let before = if count == 0 && !lead.is_empty() { lead } else { space.as_str() };
        write_value(out, &format!("{before}{}:", quoted(key)), node, indent);
    }
    for (key, node) in entries.iter().filter(is_derived) {
        write_line(out, &format!("{space}# {key}:"), &flat(&node.content), node);
    }
}

/// Writes what stands behind `key`, a key or the dash of an item.
fn write_value(out: &mut String, key: &str, node: &Node, indent: usize) {
    match &node.content {
        Content::Section(entries) if entries.is_empty() => write_line(out, key, "{}", node),
        Content::Section(entries) => {
            _ = writeln!(out, "{key}");
            write_section(out, entries, indent + 2, "");
        }
        Content::List(items) if items.iter().all(Node::is_flat) => {
            let items: Vec<String> = items.iter().map(|item| flat(&item.content)).collect();
            write_line(out, key, &format!("[{}]", items.join(", ")), node);
        }
        Content::List(items) => {
            let is_empty = items.iter().all(|item| matches!(item.content, Content::Remark(_)));
            _ = writeln!(out, "{key}{}", if is_empty { " []" } else { "" });
            let dash = format!("{}- ", " ".repeat(indent + 2));
            for item in items {
                match &item.content {
                    Content::Section(entries) if !entries.is_empty() => {
                        write_section(out, entries, indent + 4, &dash);
                    }
                    Content::Remark(text) => {
                        _ = writeln!(out, "{}# {}", " ".repeat(indent + 2), masked(text))
                    }
                    _ => write_value(out, dash.trim_end(), item, indent + 2),
                }
            }
        }
        Content::Remark(text) => _ = writeln!(out, "{}# {}", " ".repeat(indent), masked(text)),
        flat_content => write_line(out, key, &flat(flat_content), node),
    }
}

fn write_line(out: &mut String, key: &str, value: &str, node: &Node) {
    let line = format!("{key} {value}");
    match &node.remark {
        Some(remark) => _ = writeln!(out, "{line:<COLUMN$}  # {}", masked(remark)),
        None => _ = writeln!(out, "{line}"),
    }
}

fn flat(content: &Content) -> String {
    match content {
        Content::Scalar(value) | Content::Derived(value) => match value {
            // What looks like a variable is none any more.
            Yaml::String(text) => quoted(&text.replace("${", "$${")),
            Yaml::Number(number) => match number.as_f64() {
                // Unlike YAML's own formatting, this never uses an exponent, which a rate may not have.
                Some(value) => value.to_string(),
                None => number.to_string(),
            },
            Yaml::Bool(value) => value.to_string(),
            _ => "null".to_owned(),
        },
        Content::Variable(text) => quoted(text),
        _ => String::new(),
    }
}

/// `text` as YAML takes it for a text.
fn quoted(text: &str) -> String {
    if is_plain_text(text) {
        return text.to_owned();
    }
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for sign in text.chars() {
        match sign {
            '"' | '\\' => quoted.extend(['\\', sign]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            sign if steers(sign) => match u32::from(sign) {
                code @ ..0x1_0000 => _ = write!(quoted, "\\u{code:04x}"),
                code => _ = write!(quoted, "\\U{code:08x}"),
            },
            sign => quoted.push(sign),
        }
    }
    quoted.push('"');
    quoted
}

/// Times and sizes as people write them; the types of the file count in nanoseconds and bytes.
fn friendly(value: Yaml) -> Yaml {
    let Yaml::String(text) = &value else { return value };
    let nanoseconds = text.strip_suffix("ns").and_then(|number| number.parse::<u128>().ok());
    let units: &[(u128, &str)] = match nanoseconds {
        Some(0) => return "0s".into(),
        Some(_) => &[
            (3600 * 1_000_000_000, "h"),
            (60 * 1_000_000_000, "m"),
            (1_000_000_000, "s"),
            (1_000_000, "ms"),
        ],
        None => &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
    };
    let Some(number) = nanoseconds.or_else(|| text.parse().ok()).filter(|number| *number > 0)
    else {
        return value;
    };
    match units.iter().find(|(unit, _)| number % unit == 0) {
        Some((unit, name)) => format!("{}{name}", number / unit).into(),
        None => value,
    }
}

/// A share as people write it; the types of the file write a fraction, which nobody may.
pub(super) fn percentage(fraction: &str) -> Yaml {
    match fraction.parse::<f64>() {
        Ok(share) => format!("{}%", (share * 1e5).round() / 1e3).into(),
        Err(_) => fraction.into(),
    }
}
