//! Visits the text values of a checked configuration together with their schema types.

use super::{Key, Kind};
use crate::file::{File, Yaml};

/// One text value.
pub(crate) struct TextValue<'a> {
    /// The field path, as shown in errors: `rules[0].request_headers.set.Host`.
    pub(crate) field: &'a str,
    /// The schema keys that lead to it: `["rules", "request_headers", "set"]`.
    pub(crate) keys: &'a [&'static str],
    pub(crate) kind: &'static Kind,
    pub(crate) text: &'a str,
    /// Whether the value is in a section that is switched off, and thus has no effect.
    pub(crate) is_disabled: bool,
}

/// Calls `visit` for each text in `file`, in schema order.
pub(crate) fn for_each_text(file: &Yaml, mut visit: impl FnMut(TextValue<'_>)) {
    Walker { keys: Vec::new(), is_disabled: false, visit: &mut visit }.section(
        File::KEYS,
        file,
        "",
    );
}

struct Walker<'v> {
    keys: Vec<&'static str>,
    is_disabled: bool,
    visit: &'v mut dyn FnMut(TextValue<'_>),
}

impl Walker<'_> {
    /// Visits the text values under each of the schema's `keys` that is set in `section`.
    fn section(&mut self, keys: &'static [Key], section: &Yaml, field: &str) {
        // A section sets few of its keys, so a scan is faster than hashing each key.
        let entries = || section.as_mapping().into_iter().flatten();
        let was_disabled = self.is_disabled;
        self.is_disabled |= entries().any(|(name, value)| disables_section(name, value));
        for key in keys {
            let kind = key.kind();
            if let Some((_, value)) = entries().find(|(name, _)| name.as_str() == Some(key.name)) {
                self.keys.push(key.name);
                self.value(kind, value, &join(field, key.name));
                self.keys.pop();
            }
        }
        self.is_disabled = was_disabled;
    }

    /// Calls the visitor if `value` is a string, and otherwise descends into it. `field` is its
    /// path.
    fn value(&mut self, kind: &'static Kind, value: &Yaml, field: &str) {
        match (kind, value) {
            (_, Yaml::String(text)) => {
                let is_disabled = self.is_disabled;
                (self.visit)(TextValue { field, keys: &self.keys, kind, text, is_disabled });
            }
            (_, Yaml::Sequence(items)) => {
                let kind = match kind {
                    Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => *item,
                    _ => kind,
                };
                for (i, item) in items.iter().enumerate() {
                    self.value(kind, item, &format!("{field}[{i}]"));
                }
            }
            (
                Kind::Section(keys)
                | Kind::AnyOf(_, keys)
                | Kind::Shorthand(keys)
                | Kind::TextOr(_, keys),
                _,
            ) => self.section(keys, value, field),
            (_, Yaml::Mapping(entries)) => {
                let kind = if let Kind::Map(_, item) = kind { *item } else { kind };
                for (name, value) in entries {
                    self.value(kind, value, &join(field, name.as_str().unwrap_or_default()));
                }
            }
            _ => {}
        }
    }
}

/// The field of `key` within `field`.
pub(crate) fn join(field: &str, key: &str) -> String {
    if field.is_empty() { key.to_owned() } else { [field, ".", key].concat() }
}

/// Whether an entry is `enabled: false`, or the `type: none` of a rate limit or a health check.
fn disables_section(name: &Yaml, value: &Yaml) -> bool {
    match name.as_str() {
        Some("enabled") => value.as_bool() == Some(false),
        Some("type") => value.as_str() == Some("none"),
        _ => false,
    }
}
