//! Renders the effective configuration as commented YAML or as JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::common::text::{masked, steers};

use crate::file::{Yaml, is_plain_text};
use crate::syntax::positions::Positions;
use crate::syntax::yaml::Position;

/// Comments start in this column unless the line is longer.
const COMMENT_COLUMN: usize = 56;

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// YAML with comments.
    Yaml,
    /// JSON, and the origins of its values.
    Json,
}

/// A value with an optional comment.
#[derive(Clone, Debug)]
pub(super) struct Node {
    content: Content,
    comment: Option<String>,
    origin: Origin,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    File,
    Default,
    Override,
}

/// The value of a node.
#[derive(Clone, Debug)]
pub(super) enum Content {
    /// A string, number or boolean.
    Scalar(Yaml),
    /// A value derived from other settings, rendered as a comment in YAML.
    Derived(Yaml),
    /// The value that `auto` selects. JSON shows the value, and YAML shows `auto` as a comment.
    Auto(Yaml),
    /// A string with unexpanded variables, whose values may be secret.
    Variable(String),
    List(Vec<Node>),
    Section(Vec<(String, Node)>),
    /// An explanation in place of a value, rendered as a comment in YAML.
    Comment(String),
    /// A list item as indented YAML lines.
    YamlItem(Box<str>),
    /// A list item as JSON, and the origins of its fields, relative to the item.
    JsonItem(Box<RawValue>, Vec<(String, String)>),
}

/// An effective configuration, ready to render.
#[derive(Clone, Debug, Serialize)]
pub struct EffectiveConfig(Node);

impl Node {
    /// A node without a comment.
    pub(super) fn new(content: Content) -> Self {
        Node { content, comment: None, origin: Origin::File }
    }

    /// A node for a default value, commented as `default`, with durations and sizes in readable
    /// units.
    pub(super) fn from_default(content: Content) -> Self {
        let content = match content {
            Content::Scalar(value) => Content::Scalar(with_readable_unit(value)),
            Content::Derived(value) => Content::Derived(with_readable_unit(value)),
            Content::Auto(value) => Content::Auto(with_readable_unit(value)),
            other => other,
        };
        Node { content, comment: Some("default".to_owned()), origin: Origin::Default }
    }

    /// A node for a value that an operator overrode at run time.
    pub(super) fn from_override(content: Content, comment: &str) -> Self {
        Node { content, comment: Some(comment.to_owned()), origin: Origin::Override }
    }

    /// A node that is set in the file, at `position` if known.
    pub(super) fn from_file(content: Content, position: Option<(&Positions, Position)>) -> Self {
        let comment = position.map(|(positions, position)| match positions.file(position) {
            Some(file) => format!("{file}:{}", position.line),
            None => format!("line {}", position.line),
        });
        Node { comment, ..Node::new(content) }
    }

    /// Stores `node` under `key`, replacing any existing entry.
    pub(super) fn set(&mut self, key: &str, node: Node) {
        let Content::Section(entries) = &mut self.content else { return };
        match entries.iter_mut().find(|(name, _)| name == key) {
            Some((_, old)) => *old = node,
            None => entries.push((key.to_owned(), node)),
        }
    }

    /// Attaches a comment to the value, or to the first value of a section.
    pub(super) fn set_comment(&mut self, comment: &str) {
        match &mut self.content {
            Content::Section(entries) if !entries.is_empty() => entries[0].1.set_comment(comment),
            _ => self.comment = Some(comment.to_owned()),
        }
    }

    /// Removes everything from the root node except `networks`, the rule at index `rule`, and the
    /// upstreams at the indexes for which `is_used` is true.
    pub(super) fn keep_rule(&mut self, rule: usize, is_used: &[bool]) {
        let Content::Section(entries) = &mut self.content else { return };
        entries.retain(|(key, _)| {
            key == "rules" || key == "networks" || key == "upstreams" && is_used.contains(&true)
        });
        // `rules` is now the last entry, and `upstreams`, if it was kept, comes just before it.
        if let [.., (_, Node { content: Content::List(upstreams), .. }), _] = &mut entries[..] {
            let mut is_used = is_used.iter();
            upstreams.retain(|_| is_used.next() == Some(&true));
        }
        if let Some((_, Node { content: Content::List(rules), .. })) = entries.last_mut() {
            *rules = rules.drain(..).skip(rule).take(1).collect();
        }
    }

    /// Replaces an item of the list at `field` with its text, which is much smaller than its nodes.
    pub(super) fn into_rendered_item(self, field: &str, format: Format) -> Node {
        Node::new(match format {
            Format::Yaml => {
                let mut text = self.yaml_buffer();
                // Each enclosing list indents its items by four spaces.
                write_item(&mut text, &self, 4 * field.matches('.').count());
                Content::YamlItem(text.as_str().into())
            }
            Format::Json => {
                let mut origins = BTreeMap::new();
                self.collect_origins("", &mut origins);
                Content::JsonItem(to_raw_value(&self).unwrap_or_default(), Vec::from_iter(origins))
            }
        })
    }

    /// A string that is unlikely to grow, which would copy megabytes. Unused capacity is not resident.
    fn yaml_buffer(&self) -> String {
        String::with_capacity(2 * self.rendered_len())
    }

    /// The length of the items that are already rendered as YAML.
    fn rendered_len(&self) -> usize {
        match &self.content {
            Content::YamlItem(text) => text.len(),
            Content::List(items) => items.iter().map(Node::rendered_len).sum(),
            Content::Section(entries) => entries.iter().map(|(_, node)| node.rendered_len()).sum(),
            _ => 0,
        }
    }

    fn is_scalar(&self) -> bool {
        matches!(self.content, Content::Scalar(_) | Content::Variable(_))
    }

    fn is_comment(&self) -> bool {
        matches!(self.content, Content::Comment(_))
    }

    /// Collects the comment of each non-default value into `origins`, keyed by field.
    fn collect_origins(&self, field: &str, origins: &mut BTreeMap<String, String>) {
        match &self.content {
            Content::Section(entries) => {
                for (key, node) in entries {
                    let dot = if field.is_empty() { "" } else { "." };
                    node.collect_origins(&format!("{field}{dot}{key}"), origins);
                }
            }
            Content::List(items) if !items.iter().all(Node::is_scalar) => {
                let items = items.iter().filter(|item| !item.is_comment());
                for (i, item) in items.enumerate() {
                    item.collect_origins(&format!("{field}[{i}]"), origins);
                }
            }
            Content::JsonItem(_, relative) => {
                for (key, origin) in relative {
                    origins.insert(format!("{field}.{key}"), origin.clone());
                }
            }
            _ => {
                if self.origin != Origin::Default
                    && let Some(comment) = &self.comment
                {
                    origins.insert(field.to_owned(), comment.clone());
                }
            }
        }
    }
}

/// Produces JSON with sorted keys and without comments.
impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.content {
            Content::Scalar(value) | Content::Derived(value) | Content::Auto(value) => {
                value.serialize(serializer)
            }
            Content::Variable(text) => text.serialize(serializer),
            Content::List(items) => {
                serializer.collect_seq(items.iter().filter(|item| !item.is_comment()))
            }
            Content::Section(entries) => {
                let entries = entries.iter().filter(|(_, node)| !node.is_comment());
                BTreeMap::from_iter(entries.map(|(key, node)| (key, node))).serialize(serializer)
            }
            Content::JsonItem(json, _) => json.serialize(serializer),
            Content::Comment(_) | Content::YamlItem(_) => serializer.serialize_none(),
        }
    }
}

impl EffectiveConfig {
    pub(super) fn new(root: Node) -> Self {
        EffectiveConfig(root)
    }

    /// Renders a loadable configuration, with comments that give the origin of each value.
    pub fn to_yaml(&self) -> String {
        let mut out = self.0.yaml_buffer();
        if let Content::Section(entries) = &self.0.content {
            write_section(&mut out, entries, 0, "");
        }
        out
    }

    /// Renders the configuration as JSON.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }

    /// The origin of each non-default value, keyed by field, such as `rules[0].listen`.
    pub fn origins(&self) -> BTreeMap<String, String> {
        let mut origins = BTreeMap::new();
        self.0.collect_origins("", &mut origins);
        origins
    }
}

/// Writes the entries indented by `indent` spaces. A non-empty `first_prefix` replaces the
/// indentation of the first entry.
fn write_section(out: &mut String, entries: &[(String, Node)], indent: usize, first_prefix: &str) {
    let is_derived = |(_, node): &&(String, Node)| {
        matches!(node.content, Content::Derived(_) | Content::Auto(_))
    };
    let padding = " ".repeat(indent);
    // Derived values are comments, which cannot be the first entry after a list dash.
    for (index, (key, node)) in entries.iter().filter(|entry| !is_derived(entry)).enumerate() {
        let prefix =
            if index == 0 && !first_prefix.is_empty() { first_prefix } else { padding.as_str() };
        write_value(out, &format!("{prefix}{}:", quoted(key)), node, indent);
    }
    for (key, node) in entries.iter().filter(is_derived) {
        write_line(out, &format!("{padding}# {key}:"), &format_scalar(&node.content), node);
    }
}

/// Writes `node` after `key`, which is a mapping key or the dash of a list item.
fn write_value(out: &mut String, key: &str, node: &Node, indent: usize) {
    match &node.content {
        Content::Section(entries) if entries.is_empty() => write_line(out, key, "{}", node),
        Content::Section(entries) => {
            _ = writeln!(out, "{key}");
            write_section(out, entries, indent + 2, "");
        }
        Content::List(items) if items.iter().all(Node::is_scalar) => {
            let items: Vec<String> =
                items.iter().map(|item| format_scalar(&item.content)).collect();
            write_line(out, key, &format!("[{}]", items.join(", ")), node);
        }
        Content::List(items) => {
            let is_empty = items.iter().all(Node::is_comment);
            _ = writeln!(out, "{key}{}", if is_empty { " []" } else { "" });
            items.iter().for_each(|item| write_item(out, item, indent));
        }
        Content::Comment(text) => _ = writeln!(out, "{}# {}", " ".repeat(indent), masked(text)),
        scalar => write_line(out, key, &format_scalar(scalar), node),
    }
}

/// Writes one item of a list whose key is indented by `indent` spaces.
fn write_item(out: &mut String, item: &Node, indent: usize) {
    let dash = format!("{}- ", " ".repeat(indent + 2));
    match &item.content {
        Content::Section(entries) if !entries.is_empty() => {
            write_section(out, entries, indent + 4, &dash);
        }
        Content::YamlItem(text) => out.push_str(text),
        _ => write_value(out, dash.trim_end(), item, indent + 2),
    }
}

/// Writes `key value` as one YAML line, followed by the node's comment if it has one.
fn write_line(out: &mut String, key: &str, value: &str, node: &Node) {
    let line = format!("{key} {value}");
    match &node.comment {
        Some(comment) => _ = writeln!(out, "{line:<COMMENT_COLUMN$}  # {}", masked(comment)),
        None => _ = writeln!(out, "{line}"),
    }
}

/// Formats `content` as a YAML scalar. Returns an empty string if it is not a scalar.
fn format_scalar(content: &Content) -> String {
    match content {
        Content::Auto(_) => "auto".to_owned(),
        Content::Scalar(value) | Content::Derived(value) => match value {
            // Escape `${` so that it is not expanded when the output is loaded.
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

/// Quotes `text` if YAML would not otherwise parse it as a string.
fn quoted(text: &str) -> String {
    if is_plain_text(text) {
        return text.to_owned();
    }
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            // Escape characters that could change how a terminal displays the text.
            character if steers(character) => match u32::from(character) {
                code @ ..0x1_0000 => _ = write!(quoted, "\\u{code:04x}"),
                code => _ = write!(quoted, "\\U{code:08x}"),
            },
            character => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

/// Formats durations and sizes in readable units. The file types use nanoseconds and bytes.
fn with_readable_unit(value: Yaml) -> Yaml {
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

/// Formats a ratio as a percentage. The file types serialize a fraction, which is not valid input.
pub(super) fn percentage(fraction: &str) -> Yaml {
    match fraction.parse::<f64>() {
        Ok(ratio) => format!("{}%", (ratio * 1e5).round() / 1e3).into(),
        Err(_) => fraction.into(),
    }
}
