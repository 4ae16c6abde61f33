//! Checks the parsed tree against the schema. Each invalid value is reported at its position and
//! removed, so that one pass finds all errors. The remainder deserializes into the types in
//! `file.rs`.

mod comma_list;
mod directives;
mod implied;
mod keyed_list;
mod rate;
mod sites;
pub(crate) mod synonyms;
mod unknown;
mod values;

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use sites::child;
pub use unknown::nearest;
use unknown::{
    has_overrides, hidden_key_error, key_list, may_be_override, may_be_secret, unknown_key_error,
};
pub(crate) use values::check_scalar;
use values::{list_mismatch, type_mismatch};

use crate::error::{ConfigError, MAX_PRINTED, Problem, quote};
use crate::file::{Mapping, Yaml};
use crate::guard::{empty_guard_error, has_text, is_disabled};
use crate::scalars::{matches_keyword, parse_bool};
use crate::schema::walk::join;
use crate::schema::{BYTES, Key, Kind, Presence};
use crate::syntax::positions::Positions;
use crate::syntax::yaml::{SpannedNode, Value};

/// Sections that a release reserved, and in which it accepted anything next to `enabled: false`.
const ONCE_RESERVED: [&str; 2] = ["cache", "compression"];

/// Expands `extend`, and checks the document against `schema`. Returns the valid values, the
/// position of each field, and the errors. `files` names the files of a configuration directory.
pub(crate) fn check(
    mut root: SpannedNode,
    schema: &'static [Key],
    files: Vec<Arc<str>>,
) -> (Yaml, Positions, Vec<ConfigError>) {
    let mut checker = Checker {
        errors: Vec::new(),
        positions: Positions::new(files),
        disabled: false,
        enclosing_keys: Vec::new(),
    };
    let hostless = checker.expand_sites(&mut root);
    let has_invalid_sites = !checker.errors.is_empty();
    let checked = checker.section(schema, &root, "").unwrap_or(Yaml::Mapping(Mapping::new()));
    checker.reject_hostless(&hostless);
    // If there are only sites, their errors already explain that the rule is missing.
    if has_invalid_sites && checked.get("rules").is_none() {
        checker.errors.retain(|error| error.field != "rules");
    }
    (checked, checker.positions, checker.errors)
}

/// Whether the file enables `cluster.shared_config`, in which case it needs no rules of its own.
fn shares_config(root: &SpannedNode) -> bool {
    let Some(cluster) = child(root, "cluster") else { return false };
    if is_disabled(cluster) {
        return false;
    }
    let Some(setting) = child(cluster, "shared_config") else { return false };
    matches!(&setting.value, Value::Scalar { text, .. } if parse_bool(text.trim()) == Some(true))
}

struct Checker {
    errors: Vec<ConfigError>,
    positions: Positions,
    /// Whether this section or an enclosing one is disabled.
    disabled: bool,
    /// The keys of the enclosing sections.
    enclosing_keys: Vec<&'static [Key]>,
}

impl Checker {
    /// Checks `node` against the schema type `kind`, and records the position of `field`. Returns
    /// the checked value, or `None` after reporting an error.
    fn value(&mut self, kind: &'static Kind, node: &SpannedNode, field: &str) -> Option<Yaml> {
        match node.value {
            Value::Unresolved(ref problem) => return self.reject(node, field, problem.clone()),
            Value::Scalar { .. } => {
                self.positions.fields.insert(field.to_owned(), node.position);
            }
            // A multi-line value is reported at its key.
            _ => {
                self.positions.fields.entry(field.to_owned()).or_insert(node.position);
            }
        }
        match kind {
            Kind::List(item) if item.is_keyed_by_secret() => match keyed_list::items(item, node) {
                Ok(items) => Some(self.items(item, &items, field)),
                Err(problem) => self.reject(node, field, problem),
            },
            Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => {
                match &node.value {
                    Value::List(items) => Some(self.items(item, items, field)),
                    // The items were written as a mapping by name: `rules: { web: { … } }`.
                    Value::Map(pairs)
                        if !matches!(kind, Kind::OneOrMore(_)) && !has_section_key(item, pairs) =>
                    {
                        self.reject(node, field, list_mismatch(item, node))
                    }
                    _ => {
                        // A single value stands for a list with one item.
                        let first_item_field = format!("{field}[0]");
                        let child_field = match (kind, &node.value) {
                            (Kind::OneOrMore(_), _) => field,
                            (_, Value::Map(_)) => &first_item_field,
                            _ => {
                                // Later checks look up a single value as the first item of a list.
                                self.positions
                                    .fields
                                    .insert(first_item_field.clone(), node.position);
                                field
                            }
                        };
                        self.item(item, node, child_field).map(|item| Yaml::Sequence(vec![item]))
                    }
                }
            }
            Kind::Section(keys) | Kind::AnyOf(_, keys) => self.section(keys, node, field),
            Kind::Shorthand(keys) => match &node.value {
                Value::Scalar { .. } => self.shorthand(&keys[0], node, field),
                _ => self.section(keys, node, field),
            },
            Kind::TextOr(validate, keys) => match &node.value {
                Value::Scalar { text, .. } => match validate(text) {
                    Ok(()) => Some(Yaml::from(text.as_str())),
                    Err(problem) => self.reject(node, field, problem),
                },
                _ => self.section(keys, node, field),
            },
            Kind::Pairs(check_name, check_value) => {
                self.pairs(*check_name, *check_value, None, node, field)
            }
            Kind::PairsOfMore(check_name, check_value, keys) => {
                self.pairs(*check_name, *check_value, Some(keys), node, field)
            }
            Kind::OneOrMap(check_name, kind) => match &node.value {
                Value::Map(_) => self.map(*check_name, kind, node, field),
                _ => self.value(kind, node, field),
            },
            Kind::Map(check_name, kind) => self.map(*check_name, kind, node, field),
            _ if field.ends_with("].upstream")
                && matches!(node.value, Value::List(_) | Value::Map(_)) =>
            {
                let expected =
                    "one name from the top-level `upstreams:`, or list addresses under `backends:`";
                self.reject(node, field, type_mismatch(expected, node))
            }
            _ => match check_scalar(kind, node) {
                Ok(checked) => Some(checked),
                Err(problem) => self.reject(node, field, problem),
            },
        }
    }

    /// Checks one list item, or the single value that stands for a list.
    fn item(&mut self, kind: &'static Kind, node: &SpannedNode, field: &str) -> Option<Yaml> {
        let Some(problem) = comma_list::problem(kind, node) else {
            return self.value(kind, node, field);
        };
        self.positions.fields.insert(field.to_owned(), node.position);
        self.reject(node, field, problem)
    }

    /// Checks each list item. A rejected item becomes null, so that the others keep their index.
    fn items(&mut self, item: &'static Kind, items: &[SpannedNode], field: &str) -> Yaml {
        let mut checked = Vec::with_capacity(items.len());
        for (i, node) in items.iter().enumerate() {
            checked.push(self.item(item, node, &format!("{field}[{i}]")).unwrap_or(Yaml::Null));
        }
        Yaml::Sequence(checked)
    }

    /// Checks a scalar that stands for a mapping with only `key`, and expands it. For example,
    /// `"127.0.0.1:8081"` becomes `{ address: "127.0.0.1:8081" }`.
    fn shorthand(&mut self, key: &'static Key, node: &SpannedNode, field: &str) -> Option<Yaml> {
        let (Presence::Required(kind)
        | Presence::RequiredUnless(kind, _)
        | Presence::Optional(kind)) = &key.presence
        else {
            return None;
        };
        let checked = self.value(kind, node, field)?;
        Some(Yaml::Mapping([(Yaml::from(key.name), checked)].into_iter().collect()))
    }

    /// Checks name-value pairs. Every value is read as a string, even in `x-canary: 1`. With
    /// `value_keys`, a name may also have multiple values, or a mapping with those keys.
    fn pairs(
        &mut self,
        check_name: fn(&str) -> Result<(), Problem>,
        check_value: fn(&str) -> Result<(), Problem>,
        value_keys: Option<&'static [Key]>,
        node: &SpannedNode,
        field: &str,
    ) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            return self.reject(node, field, type_mismatch("`{ name: value }`", node));
        };
        let mut checked = Mapping::new();
        let mut seen = HashSet::new();
        for (key_node, value_node) in pairs {
            let (key, texts) = match pair_texts(key_node, value_node, value_keys.is_some()) {
                Ok(pair) => pair,
                Err(problem) => {
                    self.reject(key_node, field, problem);
                    continue;
                }
            };
            // An invalid pair still takes its name, so that a later duplicate is reported too.
            let is_duplicate = !seen.insert(key.to_ascii_lowercase());
            let validity =
                check_name(key).and_then(|()| texts.iter().copied().try_for_each(check_value));
            if let Err(problem) = validity {
                self.reject(key_node, field, problem);
                continue;
            }
            if is_duplicate {
                let message = format!("{} appears twice", quote(key));
                self.reject(key_node, field, Problem::new(message, "keep one of them"));
                continue;
            }
            let child_field = join(field, key);
            self.record_value_positions(value_node, &child_field);
            let section = match (value_keys, &value_node.value) {
                (Some(keys), Value::Map(_)) => self.section(keys, value_node, &child_field),
                _ => None,
            };
            checked.insert(Yaml::from(key), section.unwrap_or_else(|| scalar_or_sequence(&texts)));
        }
        Some(Yaml::Mapping(checked))
    }

    /// Records the position of a pair's value, and of its items if it is a list.
    fn record_value_positions(&mut self, node: &SpannedNode, field: &str) {
        let mut position = node.position;
        match &node.value {
            // A list with one item is stored as that item.
            Value::List(items) if items.len() == 1 => position = items[0].position,
            Value::List(items) => {
                for (i, item) in items.iter().enumerate() {
                    self.positions.fields.insert(format!("{field}[{i}]"), item.position);
                }
            }
            _ => {}
        }
        self.positions.fields.insert(field.to_owned(), position);
    }

    /// Checks a mapping from names to values of `kind`. Each value's field includes its name.
    fn map(
        &mut self,
        check_name: fn(&str) -> Result<(), Problem>,
        kind: &'static Kind,
        node: &SpannedNode,
        field: &str,
    ) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            return self.reject(node, field, type_mismatch("`{ name: value }`", node));
        };
        let mut checked = Mapping::new();
        let mut seen = HashSet::new();
        let is_near_overrides = LazyCell::new(|| has_overrides(pairs));
        for (key_node, value) in pairs {
            let Value::Scalar { text: key, .. } = &key_node.value else {
                let problem = Problem::new("a name must be a string", "write `name: value`");
                self.reject(key_node, field, problem);
                continue;
            };
            // The name may be the API key of a misindented override, which the error must not
            // quote.
            if let Kind::Section(keys) = kind
                && may_be_override(value)
                && *is_near_overrides
            {
                self.reject(key_node, field, hidden_key_error(keys));
                continue;
            }
            let child_field = join(field, key);
            if let Err(problem) = check_name(key) {
                self.reject(key_node, &printable(&child_field), problem);
                continue;
            }
            if !seen.insert(key) {
                let problem =
                    Problem::new(format!("{} appears twice", quote(key)), "keep one of them");
                self.reject(key_node, &printable(&child_field), problem);
                continue;
            }
            self.positions.fields.insert(child_field.clone(), key_node.position);
            if let Some(value) = self.value(kind, value, &child_field) {
                checked.insert(Yaml::from(key.as_str()), value);
            }
        }
        Some(Yaml::Mapping(checked))
    }

    /// Checks a mapping against the schema's `keys`, and reports unknown, duplicate, empty and
    /// missing keys. Returns the valid entries, or `None` if `node` is not a mapping.
    fn section(&mut self, keys: &'static [Key], node: &SpannedNode, field: &str) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            let expectation = format!("a mapping; valid keys: {}", key_list(keys));
            let mut problem = rate::with_rate_hint(type_mismatch(&expectation, node), keys, node);
            if let Value::Scalar { text, .. } = &node.value
                && let Some(hint) = directives::scalar_hint(text, field)
            {
                problem.hint = hint;
            }
            return self.reject(node, field, problem);
        };
        let mut foreign_rate = rate::find_foreign_rate(keys, pairs);
        self.enclosing_keys.push(keys);
        let was_disabled = self.disabled;
        self.disabled |= is_disabled(node);
        let is_optional =
            |key: &Key| field.is_empty() && key.name == "rules" && shares_config(node);
        let mut checked = Mapping::with_capacity(pairs.len());
        let mut seen: HashMap<&str, u64> = HashMap::new();
        let is_near_overrides = LazyCell::new(|| has_overrides(pairs));
        for (key_node, value) in pairs {
            let Value::Scalar { text: name, .. } = &key_node.value else {
                let problem = Problem::new("a key must be a string", "write `key: value`");
                self.reject(key_node, field, problem);
                continue;
            };
            let name = name.trim();
            // Top-level `x-` keys are ignored, so that they can hold YAML anchors.
            if field.is_empty() && name.starts_with("x-") {
                continue;
            }
            let known_key = keys.iter().find(|key| matches_keyword(name, key.name));
            let known_key = known_key.or_else(|| rate::alias(name, keys));
            // An unknown name may be a misplaced API key, which the error must not quote.
            if known_key.is_none()
                && foreign_rate.as_ref().is_none_or(|rate| !rate.has_key(name))
                && may_be_secret(name, *is_near_overrides, &self.enclosing_keys)
            {
                self.reject(key_node, field, hidden_key_error(keys));
                continue;
            }
            let name = known_key.map_or(name, |key| key.name);
            let child_field = join(field, name);
            if let Some(first_line) = seen.insert(name, key_node.position.line) {
                let message = format!("{} is set twice, first on line {first_line}", quote(name));
                self.reject(
                    key_node,
                    &printable(&child_field),
                    Problem::new(message, "keep one of them"),
                );
                continue;
            }
            if let Some(rate) = foreign_rate.as_mut().filter(|rate| rate.has_key(name)) {
                // Report a foreign rate once, without a second error for a missing key.
                let hint = std::mem::take(&mut rate.hint);
                if !hint.is_empty() {
                    let message = match known_key {
                        Some(_) => type_mismatch("", value).message,
                        None => {
                            unknown_key_error(name, field, &self.enclosing_keys, &self.positions)
                                .message
                        }
                    };
                    for key in ["limit", "window"] {
                        self.positions.reject(&join(field, key));
                    }
                    self.reject(key_node, &printable(&child_field), Problem::new(message, hint));
                }
                continue;
            }
            let Some(key) = known_key else {
                // The search for a hint is slow, and a file can have thousands of unknown keys.
                let problem = if self.errors.len() < MAX_PRINTED {
                    unknown_key_error(name, field, &self.enclosing_keys, &self.positions)
                } else {
                    Problem::new(format!("unknown key {}", quote(name)), "correct or remove it")
                };
                self.positions.reject(field);
                self.reject(key_node, &printable(&child_field), problem);
                continue;
            };
            let guard_error =
                if self.disabled { None } else { empty_guard_error(key, value, pairs) };
            let is_empty = matches!(value.value, Value::Null);
            // An empty value is treated as absent.
            if guard_error.is_some()
                || !is_empty
                || !matches!(key.presence, Presence::Optional(_) | Presence::Guard(..))
            {
                self.positions.fields.insert(child_field.clone(), key_node.position);
            }
            if let Some(problem) = guard_error {
                self.reject(key_node, &child_field, problem);
                // Check the content anyway.
                if let Presence::Guard(kind, _) = &key.presence
                    && !is_empty
                {
                    self.value(kind, value, &child_field);
                }
                continue;
            }
            match &key.presence {
                Presence::Guard(..) if is_empty => {}
                // An empty value counts as left out; a required one is reported as missing below.
                _ if is_empty => {
                    seen.remove(name);
                }
                Presence::Optional(_)
                    if ONCE_RESERVED.contains(&key.name) && is_disabled(value) =>
                {
                    checked.insert(key.name.into(), disabled_section(value));
                }
                Presence::Required(_) | Presence::RequiredUnless(Kind::NonEmptyList(_), _)
                    if !is_optional(key)
                        && matches!(&value.value, Value::List(items) if items.is_empty()) =>
                {
                    self.reject(
                        key_node,
                        &child_field,
                        Problem::new("the list is empty", "add at least one item"),
                    );
                }
                Presence::Optional(kind)
                | Presence::Guard(kind, _)
                | Presence::Required(kind)
                | Presence::RequiredUnless(kind, _) => {
                    if let Some(value) = self.value(kind, value, &child_field) {
                        checked.insert(Yaml::from(key.name), value);
                    }
                }
            }
        }
        for key in keys {
            let is_required = match &key.presence {
                Presence::Required(_) => !is_optional(key),
                Presence::RequiredUnless(_, unless) => {
                    !unless.iter().any(|key| seen.contains_key(key))
                }
                _ => false,
            };
            if is_required && !seen.contains_key(key.name) {
                let child_field = join(field, key.name);
                let problem = Problem::new("is missing", format!("write `{}:`", key.name));
                let position =
                    self.positions.fields.get(&child_field).copied().unwrap_or(node.position);
                self.reject(&SpannedNode { position, value: Value::Null }, &child_field, problem);
            }
        }
        implied::complete_backend_queue(&mut checked);
        self.enclosing_keys.pop();
        self.disabled = was_disabled;
        Some(Yaml::Mapping(checked))
    }

    /// Records an error at `node` and marks `field` as rejected. Always returns `None`, for the
    /// caller to return.
    fn reject(&mut self, node: &SpannedNode, field: &str, problem: Problem) -> Option<Yaml> {
        self.positions.reject(field);
        self.report(node, field, problem);
        None
    }

    /// Records an error at `node`.
    fn report(&mut self, node: &SpannedNode, field: &str, problem: Problem) {
        self.errors.push(ConfigError {
            file: self.positions.file(node.position),
            line: Some(node.position.line),
            column: Some(node.position.column),
            field: field.to_owned(),
            message: problem.message,
            hint: problem.hint,
        });
    }
}

/// The text of a scalar, or of each list item if `allow_lists` is set. The result is empty if the
/// node, or any item of the list, is not a scalar.
fn scalar_texts(node: &SpannedNode, allow_lists: bool) -> Result<Vec<&str>, Problem> {
    match &node.value {
        Value::Scalar { text, .. } => Ok(vec![text]),
        Value::Unresolved(problem) => Err(problem.clone()),
        Value::List(items) if allow_lists => {
            let item_texts = items.iter().map(|item| scalar_texts(item, false));
            let item_texts = item_texts.collect::<Result<Vec<_>, _>>()?;
            Ok(if item_texts.iter().any(Vec::is_empty) { Vec::new() } else { item_texts.concat() })
        }
        _ => Ok(Vec::new()),
    }
}

/// The name and the values of a pair. With `allow_nested`, the value can also be a list, or a mapping,
/// which has no texts.
fn pair_texts<'n>(
    key: &'n SpannedNode,
    value: &'n SpannedNode,
    allow_nested: bool,
) -> Result<(&'n str, Vec<&'n str>), Problem> {
    let texts = scalar_texts(value, allow_nested)?;
    let Value::Scalar { text: name, .. } = &key.value else {
        return Err(Problem::new("a name must be a string", "write `name: value`"));
    };
    let is_mapping = matches!(value.value, Value::Map(_));
    if !texts.is_empty() || (allow_nested && is_mapping) {
        return Ok((name.as_str(), texts));
    }
    let hint =
        if is_mapping { "write a value that starts with `{` in quotes" } else { "add a value" };
    Err(Problem::new(format!("{} has no string value", quote(name)), hint))
}

/// A list with one item is equivalent to that item.
fn scalar_or_sequence(texts: &[&str]) -> Yaml {
    match texts {
        [item] => Yaml::from(*item),
        multiple => Yaml::Sequence(multiple.iter().map(|text| Yaml::from(*text)).collect()),
    }
}

/// Whether a section of `kind` has one of these keys.
fn has_section_key(kind: &Kind, pairs: &[(SpannedNode, SpannedNode)]) -> bool {
    let (Kind::Section(keys)
    | Kind::AnyOf(_, keys)
    | Kind::Shorthand(keys)
    | Kind::TextOr(_, keys)) = kind
    else {
        return false;
    };
    let text = |node: &SpannedNode| match &node.value {
        Value::Scalar { text, .. } => text.trim().to_owned(),
        _ => String::new(),
    };
    pairs.iter().any(|(name, _)| keys.iter().any(|key| matches_keyword(&text(name), key.name)))
}

/// The checked form of a disabled section in [`ONCE_RESERVED`]. Only a valid `max_size` is kept,
/// because a rule whose cache is disabled still sets the size for its routes.
fn disabled_section(node: &SpannedNode) -> Yaml {
    let mut section = Mapping::from_iter([(Yaml::from("enabled"), Yaml::Bool(false))]);
    if let Value::Map(pairs) = &node.value {
        let size = pairs.iter().find(|(key, _)| has_text(key, "max_size"));
        let size = size.and_then(|(_, value)| check_scalar(&BYTES, value).ok());
        section.extend(size.map(|size| (Yaml::from("max_size"), size)));
    }
    Yaml::Mapping(section)
}

/// Escapes and truncates an unknown key for display.
fn printable(field: &str) -> String {
    let quoted = quote(field);
    quoted[1..quoted.len() - 1].to_owned()
}
