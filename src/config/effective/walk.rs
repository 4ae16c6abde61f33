//! Builds the effective configuration from a checked file, listing keys in schema order with the
//! origin of each.

use std::path::{Path, absolute};

use super::defaults::{Fill, fill};
use super::overridden::{OverriddenBackend, with_overrides};
use super::render::{Content, Node, percentage};
use super::secrets::Secrets;
use crate::config::file::{File, Mapping, Yaml};
use crate::config::plan::Plan;
use crate::config::positions::Positions;
use crate::config::scalars::{boolean, is_word};
use crate::config::schema::{Key, Kind, Presence};
use crate::config::yaml::Position;

/// Controls whether unset keys and keys set to their default are shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Every key.
    Full,
    /// Only explicitly set keys.
    Written,
    /// Only explicitly set keys that differ from their default.
    Changed,
}

/// The context for traversing a file.
pub(super) struct Walk<'a> {
    pub(super) plan: &'a Plan,
    pub(super) positions: &'a Positions,
    pub(super) dir: &'a Path,
    pub(super) hidden: Secrets,
    pub(super) overridden: &'a [OverriddenBackend],
}

/// A value as serialized by the file types, and its default.
type Filled<'a> = (&'a Yaml, &'a Yaml);

/// Keeps the sections and lists of `checked` and removes its scalar values.
pub(super) fn without_values(checked: &Yaml) -> Yaml {
    match checked {
        Yaml::Mapping(map) => {
            let sections =
                map.iter().filter(|(_, value)| value.is_mapping() || value.is_sequence());
            Yaml::Mapping(
                sections.map(|(key, value)| (key.clone(), without_values(value))).collect(),
            )
        }
        // Preserve item indexes.
        Yaml::Sequence(items) => Yaml::Sequence(items.iter().map(without_values).collect()),
        _ => Yaml::Null,
    }
}

impl Walk<'_> {
    /// Builds the root node.
    pub(super) fn file(&self, checked: &Yaml, filled: Filled<'_>, mode: Mode) -> Node {
        let empty = Mapping::new();
        let written = checked.as_mapping().unwrap_or(&empty);
        Node::of(Content::Section(self.section(File::KEYS, written, filled, "", mode)))
    }

    fn section(
        &self,
        keys: &'static [Key],
        written: &Mapping,
        (canonical, default): Filled<'_>,
        at: &str,
        mode: Mode,
    ) -> Vec<(String, Node)> {
        // The defaults of a disabled section are irrelevant.
        let off = written.get("enabled") == Some(&Yaml::Bool(false));
        let mode = if off { Mode::Written } else { mode };
        let mut shown = Vec::new();
        for key in keys {
            let (Presence::Optional(kind)
            | Presence::Guard(kind, _)
            | Presence::Required(kind)
            | Presence::Listed(kind, _)) = &key.presence
            else {
                continue;
            };
            let field =
                if at.is_empty() { key.name.to_owned() } else { format!("{at}.{}", key.name) };
            let own = |filled: &Yaml| filled.get(key.name).cloned().unwrap_or_default();
            let default = match fill(key.name, at, written, self.plan) {
                Fill::Default => own(default),
                Fill::Value(value) => value,
                Fill::Derived(value) if mode == Mode::Full => {
                    shown.push((key.name.to_owned(), Node::default(Content::Derived(value))));
                    continue;
                }
                Fill::Derived(_) | Fill::Nothing => Yaml::Null,
            };
            let node = match written.get(key.name) {
                Some(value) => self.written(kind, value, (&own(canonical), &default), &field, mode),
                None if mode == Mode::Full => self.default(kind, &default, &field),
                None => None,
            };
            shown.extend(node.map(|node| (key.name.to_owned(), node)));
        }
        shown
    }

    /// Returns `None` if the value is the default and only changes are shown.
    fn written(
        &self,
        kind: &'static Kind,
        value: &Yaml,
        filled: Filled<'_>,
        at: &str,
        mode: Mode,
    ) -> Option<Node> {
        let (canonical, default) = filled;
        let is_scalar = !value.is_mapping() && !value.is_sequence();
        if mode == Mode::Changed && is_scalar && canonical == default && !canonical.is_null() {
            return None;
        }
        let origin = self.position(at).map(|position| (self.positions, position));
        let content = match (kind, value) {
            (
                Kind::Section(keys)
                | Kind::AnyOf(_, keys)
                | Kind::Shorthand(keys)
                | Kind::TextOr(_, keys),
                Yaml::Mapping(map),
            ) => {
                let entries = self.section(keys, map, filled, at, mode);
                // A section's presence may matter even if it contains only defaults.
                Content::Section(match entries.is_empty() && !map.is_empty() {
                    true => self.section(keys, map, filled, at, Mode::Written),
                    false => entries,
                })
            }
            (
                Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item),
                Yaml::Sequence(items),
            ) => {
                let alone = items.len() == 1 && !self.positions.has(&format!("{at}[0]"));
                let node = |(i, value): (usize, &Yaml)| {
                    let of = |list: &Yaml| match list {
                        Yaml::Sequence(list) => list.get(i).cloned().unwrap_or_default(),
                        // A single item is not serialized as a list.
                        one => one.clone(),
                    };
                    let here = if alone { at.to_owned() } else { format!("{at}[{i}]") };
                    let filled = (&of(canonical), &of(default));
                    self.item(item, value, filled, &here, mode)
                };
                let items: Vec<Node> = items.iter().enumerate().map(node).collect();
                Content::List(with_overrides(items, at, self.plan, self.overridden))
            }
            (Kind::Map(_, item), Yaml::Mapping(map)) => {
                let entry = |(name, value): (&Yaml, &Yaml)| {
                    let name = name.as_str().unwrap_or_default();
                    let nothing = (&Yaml::Null, &Yaml::Null);
                    let node = self.written(item, value, nothing, &format!("{at}.{name}"), mode)?;
                    Some((name.to_owned(), node))
                };
                Content::Section(map.iter().filter_map(entry).collect())
            }
            (Kind::Pairs(..) | Kind::PairsOfMore(..), Yaml::Mapping(map)) => {
                let entry = |(name, value): (&Yaml, &Yaml)| {
                    let name = name.as_str()?;
                    let at = format!("{at}.{name}");
                    let node = match value {
                        Yaml::Sequence(values) => {
                            let values = values.iter().enumerate();
                            let one = |(i, value): (usize, &Yaml)| {
                                Some(self.header(name, value.as_str()?, &format!("{at}[{i}]")))
                            };
                            Node::of(Content::List(values.filter_map(one).collect()))
                        }
                        value => self.header(name, value.as_str()?, &at),
                    };
                    Some((name.to_owned(), node))
                };
                Content::Section(map.iter().filter_map(entry).collect())
            }
            (_, scalar) => match (self.named(at), scalar) {
                (Some(named), _) => Content::Variable(self.text(kind, named, scalar, at)),
                (None, Yaml::String(text)) => {
                    Content::Scalar(self.text(kind, text, scalar, at).into())
                }
                (None, other) => Content::Scalar(other.clone()),
            },
        };
        Some(Node::written(content, origin))
    }

    /// Builds the node for a header value, with secrets redacted.
    fn header(&self, name: &str, value: &str, at: &str) -> Node {
        Node::of(match self.named(at) {
            Some(named) => Content::Variable(self.hidden.header(name, named)),
            None => Content::Scalar(self.hidden.header(name, value).into()),
        })
    }

    /// The unexpanded text of the value at `at`, if it uses variables.
    fn named(&self, at: &str) -> Option<&str> {
        self.hidden.named(self.position(at)?)
    }

    /// The display form of `text`, with secrets redacted. `value` is its canonical form.
    fn text(&self, kind: &'static Kind, text: &str, value: &Yaml, at: &str) -> String {
        match kind {
            Kind::Secret(_) => self.hidden.hide(text),
            Kind::Path => self.path(text, value.as_str().unwrap_or_default(), at),
            _ if at.ends_with("health_check.send") => self.hidden.sent(text),
            Kind::Text(_) | Kind::Verbatim(_) => self.hidden.in_url(text),
            _ => text.to_owned(),
        }
    }

    /// The position of the field `at`. A shorthand value uses the position of its section.
    fn position(&self, at: &str) -> Option<Position> {
        let fields = &self.positions.fields;
        fields.get(at).or_else(|| fields.get(at.rsplit_once('.')?.0)).copied()
    }

    /// Builds a list item, which is shown even if it has only default values.
    fn item(
        &self,
        kind: &'static Kind,
        value: &Yaml,
        filled: Filled<'_>,
        at: &str,
        mode: Mode,
    ) -> Node {
        let node = self.written(kind, value, filled, at, mode);
        let node = node.or_else(|| self.written(kind, value, filled, at, Mode::Written));
        node.unwrap_or_else(|| Node::of(Content::Scalar(Yaml::Null)))
    }

    /// Builds the node for a default. Returns `None` if there is no value to show.
    fn default(&self, kind: &'static Kind, value: &Yaml, at: &str) -> Option<Node> {
        let content = match (kind, value) {
            (_, Yaml::Null) => return None,
            (_, Yaml::Sequence(items)) if items.is_empty() => return None,
            (
                Kind::Section(keys) | Kind::AnyOf(_, keys) | Kind::Shorthand(keys),
                Yaml::Mapping(_),
            ) => {
                let entries = self.section(keys, &Mapping::new(), (value, value), at, Mode::Full);
                if entries.is_empty() {
                    return None;
                }
                Content::Section(entries)
            }
            (_, Yaml::Mapping(_)) => return None,
            (_, Yaml::Sequence(items)) => {
                let items = items.iter().cloned();
                Content::List(items.map(|item| Node::of(Content::Scalar(item))).collect())
            }
            (Kind::Ratio, Yaml::String(fraction)) => Content::Scalar(percentage(fraction)),
            (_, scalar) => Content::Scalar(scalar.clone()),
        };
        Some(Node::default(content))
    }

    /// Formats a path so that it does not depend on where the output is loaded. `text` is the
    /// written form of `path`.
    fn path(&self, text: &str, path: &str, at: &str) -> String {
        let is_output = at == "access_log" || at.ends_with("access_log.output");
        let words = ["stdout", "stderr", "none"];
        let word = words.iter().any(|word| is_word(path, word)) || boolean(path) == Some(false);
        if is_output && word || Path::new(path).is_absolute() {
            return text.to_owned();
        }
        let path = self.dir.join(text);
        absolute(&path).unwrap_or(path).display().to_string()
    }
}
