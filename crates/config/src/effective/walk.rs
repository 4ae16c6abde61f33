//! Builds the effective configuration from a checked file, listing keys in schema order with the
//! origin of each.

use std::borrow::Cow;
use std::path::{Path, absolute};

use super::defaults::{ShownDefault, shown_default};
use super::expansion::Expander;
use super::overridden::{OverriddenBackend, with_overrides};
use super::render::{Content, Format, Node, percentage};
use super::secrets::Secrets;
use super::udp_defaults::udp_default;
use crate::file::{File, Mapping, Yaml};
use crate::plan::Plan;
use crate::scalars::{matches_keyword, parse_bool};
use crate::schema::{Key, Kind};
use crate::syntax::positions::Positions;
use crate::syntax::yaml::Position;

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
pub(super) struct Walker<'a> {
    pub(super) plan: &'a Plan,
    pub(super) positions: &'a Positions,
    pub(super) dir: &'a Path,
    pub(super) secrets: Secrets,
    pub(super) overrides: &'a [OverriddenBackend],
    /// If set, each item of a long list is rendered in this format as soon as it is built.
    pub(super) format: Option<Format>,
}

/// A value as serialized by the file types, and its default.
type CanonicalAndDefault<'a> = (&'a Yaml, &'a Yaml);

impl Walker<'_> {
    /// Builds the root node of the effective configuration. `checked` has the explicit settings.
    pub(super) fn root_node(&self, checked: &Yaml, mode: Mode) -> Node {
        let mut expander = Expander::for_file();
        let (canonical, defaults) = expander.expand(checked);
        let filled = (&canonical, defaults);
        let empty = Mapping::new();
        let written = checked.as_mapping().unwrap_or(&empty);
        Node::new(Content::Section(self.section_entries(File::KEYS, written, filled, "", mode)))
    }

    /// Builds the entries of the section at `section_field`, in schema order. Keys in `written`
    /// show their configured value, and in `Mode::Full` the others show their default.
    fn section_entries(
        &self,
        keys: &'static [Key],
        written: &Mapping,
        (canonical, default): CanonicalAndDefault<'_>,
        section_field: &str,
        mode: Mode,
    ) -> Vec<(String, Node)> {
        // The defaults of a disabled section are irrelevant.
        let is_disabled = written.get("enabled") == Some(&Yaml::Bool(false));
        let mode = if is_disabled { Mode::Written } else { mode };
        let mut entries = Vec::new();
        for key in keys {
            let kind = key.kind();
            let field = if section_field.is_empty() {
                key.name.to_owned()
            } else {
                format!("{section_field}.{}", key.name)
            };
            let shown = udp_default(key.name, section_field, written, self.plan)
                .unwrap_or_else(|| shown_default(key.name, section_field, written, self.plan));
            let default = match shown {
                ShownDefault::Default => Cow::Borrowed(&default[key.name]),
                ShownDefault::Value(value) => Cow::Owned(value),
                ShownDefault::Derived(value) if mode == Mode::Full => {
                    entries
                        .push((key.name.to_owned(), Node::from_default(Content::Derived(value))));
                    continue;
                }
                ShownDefault::Auto(value) if mode == Mode::Full => {
                    entries.push((key.name.to_owned(), Node::from_default(Content::Auto(value))));
                    continue;
                }
                ShownDefault::Derived(_) | ShownDefault::Auto(_) | ShownDefault::Nothing => {
                    Cow::Owned(Yaml::Null)
                }
            };
            let node = match written.get(key.name) {
                Some(value) => {
                    self.explicit_node(kind, value, (&canonical[key.name], &*default), &field, mode)
                }
                None if mode == Mode::Full => self.default_node(kind, &default, &field),
                None => None,
            };
            entries.extend(node.map(|node| (key.name.to_owned(), node)));
        }
        entries
    }

    /// Builds the node for a value that is set in the file, with its source line and with secrets
    /// redacted. Returns `None` if the value is the default and only changes are shown.
    fn explicit_node(
        &self,
        kind: &'static Kind,
        value: &Yaml,
        filled: CanonicalAndDefault<'_>,
        field: &str,
        mode: Mode,
    ) -> Option<Node> {
        let (canonical, default) = filled;
        let is_scalar = !value.is_mapping() && !value.is_sequence();
        let is_default = is_scalar && canonical == default && !canonical.is_null();
        // An explicit `protocol: tcp` silences a warning, so it differs from the default.
        if mode == Mode::Changed && is_default && !field.ends_with("].protocol") {
            return None;
        }
        let origin = self.position(field).map(|position| (self.positions, position));
        let content = match (kind, value) {
            (
                Kind::Section(keys)
                | Kind::AnyOf(_, keys)
                | Kind::Shorthand(keys)
                | Kind::TextOr(_, keys),
                Yaml::Mapping(map),
            ) => {
                let entries = self.section_entries(keys, map, filled, field, mode);
                // A section's presence may matter even if it contains only defaults.
                Content::Section(match entries.is_empty() && !map.is_empty() {
                    true => self.section_entries(keys, map, filled, field, Mode::Written),
                    false => entries,
                })
            }
            // The key of a rate limit is shown as a string unless it is a combination.
            (Kind::OneOrMore(item), Yaml::Sequence(items))
                if field.ends_with(".key") && items.len() == 1 =>
            {
                return self.explicit_node(item, &items[0], filled, field, mode);
            }
            (
                Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item),
                Yaml::Sequence(items),
            ) => {
                let items = self.list_nodes(item, items, filled, field, mode);
                Content::List(with_overrides(items, field, self.plan, self.overrides))
            }
            (Kind::Map(_, item) | Kind::OneOrMap(_, item), Yaml::Mapping(map)) => {
                self.map_content(item, map, field, mode)
            }
            (Kind::Pairs(..) | Kind::PairsOfMore(..), Yaml::Mapping(map)) => {
                self.pairs_content(map, field)
            }
            (_, scalar) => match (self.unexpanded_text(field), scalar) {
                (Some(unexpanded), _) => {
                    Content::Variable(self.text(kind, unexpanded, scalar, field))
                }
                (None, Yaml::String(text)) => {
                    Content::Scalar(self.text(kind, text, scalar, field).into())
                }
                (None, other) => Content::Scalar(other.clone()),
            },
        };
        Some(Node::from_file(content, origin))
    }

    /// Builds a node for each item of the list at `field`. `kind` describes one item.
    fn list_nodes(
        &self,
        kind: &'static Kind,
        items: &[Yaml],
        (canonical, default): CanonicalAndDefault<'_>,
        field: &str,
        mode: Mode,
    ) -> Vec<Node> {
        // A single item can be written without a list, and then its field has no index.
        let is_bare_item = items.len() == 1 && !self.positions.has(&format!("{field}[0]"));
        let mut expander = Expander::for_list(field);
        let mut nodes = Vec::with_capacity(items.len());
        for (i, value) in items.iter().enumerate() {
            let item_field = if is_bare_item { field.to_owned() } else { format!("{field}[{i}]") };
            if let (Some(expander), Yaml::Mapping(_)) = (&mut expander, value) {
                let (canonical, defaults) = expander.expand(value);
                let node = self.item_node(kind, value, (&canonical, defaults), &item_field, mode);
                nodes.push(match self.format {
                    Some(format) => node.into_rendered_item(field, format),
                    None => node,
                });
            } else {
                let filled = (item_at(canonical, i), item_at(default, i));
                nodes.push(self.item_node(kind, value, filled, &item_field, mode));
            }
        }
        nodes
    }

    /// Builds a mapping whose names the user chooses. `kind` describes one value.
    fn map_content(&self, kind: &'static Kind, map: &Mapping, field: &str, mode: Mode) -> Content {
        let no_defaults = (&Yaml::Null, &Yaml::Null);
        let mut entries = Vec::new();
        for (name, value) in map {
            let name = name.as_str().unwrap_or_default();
            let field = format!("{field}.{name}");
            if let Some(node) = self.explicit_node(kind, value, no_defaults, &field, mode) {
                entries.push((name.to_owned(), node));
            }
        }
        Content::Section(entries)
    }

    /// Builds a mapping of headers or parameters, whose values may be secrets.
    fn pairs_content(&self, map: &Mapping, field: &str) -> Content {
        let mut entries = Vec::new();
        for (name, value) in map {
            let Some(name) = name.as_str() else { continue };
            let field = format!("{field}.{name}");
            let node = match value {
                Yaml::String(text) => self.header_node(name, text, &field),
                Yaml::Sequence(values) => self.header_list_node(name, values, &field),
                Yaml::Mapping(test) => self.header_test_node(name, test, &field),
                _ => continue,
            };
            entries.push((name.to_owned(), node));
        }
        Content::Section(entries)
    }

    fn header_list_node(&self, name: &str, values: &[Yaml], field: &str) -> Node {
        let mut nodes = Vec::new();
        for (i, value) in values.iter().enumerate() {
            if let Some(text) = value.as_str() {
                nodes.push(self.header_node(name, text, &format!("{field}[{i}]")));
            }
        }
        Node::new(Content::List(nodes))
    }

    /// Builds a test such as `{ present: true }` for the header `name`.
    fn header_test_node(&self, name: &str, test: &Mapping, field: &str) -> Node {
        let mut entries = Vec::new();
        for (key, value) in test {
            let Some(key) = key.as_str() else { continue };
            let field = format!("{field}.{key}");
            let node = match (value.as_str(), self.unexpanded_text(&field)) {
                (Some(text), _) => self.header_node(name, text, &field),
                (None, Some(text)) => Node::new(Content::Variable(text.into())),
                (None, None) => Node::new(Content::Scalar(value.clone())),
            };
            entries.push((key.to_owned(), node));
        }
        Node::new(Content::Section(entries))
    }

    /// Builds the node for a header value, with secrets redacted.
    fn header_node(&self, name: &str, value: &str, field: &str) -> Node {
        Node::new(match self.unexpanded_text(field) {
            Some(unexpanded) => Content::Variable(self.secrets.redact_header(name, unexpanded)),
            None => Content::Scalar(self.secrets.redact_header(name, value).into()),
        })
    }

    /// The unexpanded text of the value at `field`, if it uses variables.
    fn unexpanded_text(&self, field: &str) -> Option<&str> {
        self.secrets.unexpanded_at(self.position(field)?)
    }

    /// The display form of `text`, with secrets redacted. `value` is its canonical form.
    fn text(&self, kind: &'static Kind, text: &str, value: &Yaml, field: &str) -> String {
        match kind {
            Kind::Secret(_) if field.contains(".tls.acme.") => self.secrets.redact_base64(text),
            Kind::Secret(_) => self.secrets.redact(text),
            Kind::Path => self.path(text, value.as_str().unwrap_or_default(), field),
            _ if field.ends_with("health_check.send") => self.secrets.redact_payload(text),
            Kind::Text(_) | Kind::Verbatim(_) => self.secrets.redact_urls(text),
            _ => text.to_owned(),
        }
    }

    /// The position of `field`. A shorthand value uses the position of its section.
    fn position(&self, field: &str) -> Option<Position> {
        let fields = &self.positions.fields;
        fields.get(field).or_else(|| fields.get(field.rsplit_once('.')?.0)).copied()
    }

    /// Builds a list item, which is shown even if it has only default values.
    fn item_node(
        &self,
        kind: &'static Kind,
        value: &Yaml,
        filled: CanonicalAndDefault<'_>,
        field: &str,
        mode: Mode,
    ) -> Node {
        let node = self.explicit_node(kind, value, filled, field, mode);
        let node = node.or_else(|| self.explicit_node(kind, value, filled, field, Mode::Written));
        node.unwrap_or_else(|| Node::new(Content::Scalar(Yaml::Null)))
    }

    /// Builds the node for a default. Returns `None` if there is no value to show.
    fn default_node(&self, kind: &'static Kind, value: &Yaml, field: &str) -> Option<Node> {
        let content = match (kind, value) {
            (_, Yaml::Null) => return None,
            (_, Yaml::Sequence(items)) if items.is_empty() => return None,
            (
                Kind::Section(keys) | Kind::AnyOf(_, keys) | Kind::Shorthand(keys),
                Yaml::Mapping(_),
            ) => {
                let entries =
                    self.section_entries(keys, &Mapping::new(), (value, value), field, Mode::Full);
                if entries.is_empty() {
                    return None;
                }
                Content::Section(entries)
            }
            (_, Yaml::Mapping(_)) => return None,
            (_, Yaml::Sequence(items)) => {
                let items = items.iter().cloned();
                Content::List(items.map(|item| Node::new(Content::Scalar(item))).collect())
            }
            (Kind::Ratio, Yaml::String(fraction)) => Content::Scalar(percentage(fraction)),
            (_, scalar) => Content::Scalar(scalar.clone()),
        };
        Some(Node::from_default(content))
    }

    /// Formats a path so that it does not depend on where the output is loaded. `text` is the
    /// written form of `path`.
    fn path(&self, text: &str, path: &str, field: &str) -> String {
        if let Some(copy) = self.plan.written.bundled_file(field, Path::new(path)) {
            return copy.display().to_string();
        }
        if field.ends_with("state_dir") && crate::state_dir::is_none(Path::new(path)) {
            return text.to_owned();
        }
        let is_output = crate::written::is_log_output(field);
        let keywords = ["stdout", "stderr", "none"];
        let is_keyword = keywords.iter().any(|word| matches_keyword(path, word))
            || parse_bool(path) == Some(false);
        let is_syslog = crate::file::syslog_address(path).is_some();
        // Log keywords and syslog addresses are not files, so they must not get a directory.
        if is_output && (is_keyword || is_syslog) || Path::new(path).is_absolute() {
            return text.to_owned();
        }
        let path = self.dir.join(text);
        absolute(&path).unwrap_or(path).display().to_string()
    }
}

/// The item of `list` at `index`, or null. A single item is not serialized as a list.
fn item_at(list: &Yaml, index: usize) -> &Yaml {
    if list.is_sequence() { &list[index] } else { list }
}
