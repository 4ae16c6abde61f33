//! Checks the parsed tree against the schema. Each invalid value is reported at its position and
//! removed, so that one pass finds all errors. The remainder deserializes into the types in
//! `file.rs`.

mod rate;
mod unknown;
mod values;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::error::{Fault, Problem, quote};
use super::file::{Mapping, Yaml};
use super::guard::{empty_guard, is_disabled};
use super::positions::Positions;
use super::scalars::is_word;
use super::schema::{Key, Kind, Presence};
use super::yaml::{SpannedNode, Value};
pub use unknown::nearest;
use unknown::{names, unknown};
use values::{expected, scalar, unsupported};

/// Checks the whole document against `schema`. `files`: see [`Positions`].
pub(super) fn check(
    root: &SpannedNode,
    schema: &'static [Key],
    files: Vec<Arc<str>>,
) -> (Yaml, Positions, Vec<Fault>) {
    let mut checker = Checker {
        errors: Vec::new(),
        positions: Positions::of(files),
        off: false,
        around: Vec::new(),
    };
    let checked = checker.section(schema, root, "").unwrap_or(Yaml::Mapping(Mapping::new()));
    (checked, checker.positions, checker.errors)
}

struct Checker {
    errors: Vec<Fault>,
    positions: Positions,
    /// Whether this section or an enclosing one is disabled.
    off: bool,
    /// The keys of the enclosing sections.
    around: Vec<&'static [Key]>,
}

impl Checker {
    /// Returns the checked value, or `None` if it was rejected.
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
            Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => {
                match &node.value {
                    Value::List(items) => Some(self.items(item, items, field)),
                    // The items were written as a mapping by name: `rules: { web: { … } }`.
                    Value::Map(pairs)
                        if !matches!(kind, Kind::OneOrMore(_)) && !has_key_of(item, pairs) =>
                    {
                        self.reject(node, field, expected("a list `[…]`", node))
                    }
                    _ => {
                        let first = format!("{field}[0]");
                        let at = match (kind, &node.value) {
                            (Kind::OneOrMore(_), _) => field,
                            (_, Value::Map(_)) => &first,
                            _ => {
                                // Later checks look up a single value as the first item of a list.
                                self.positions.fields.insert(first.clone(), node.position);
                                field
                            }
                        };
                        self.value(item, node, at).map(|one| Yaml::Sequence(vec![one]))
                    }
                }
            }
            Kind::Section(keys) | Kind::AnyOf(_, keys) => self.section(keys, node, field),
            Kind::Shorthand(keys) => match &node.value {
                Value::Scalar { .. } => self.shorthand(&keys[0], node, field),
                _ => self.section(keys, node, field),
            },
            Kind::TextOr(read, keys) => match &node.value {
                Value::Scalar { text, .. } => match read(text) {
                    Ok(()) => Some(Yaml::from(text.as_str())),
                    Err(problem) => self.reject(node, field, problem),
                },
                _ => self.section(keys, node, field),
            },
            Kind::Disabled => {
                if !is_disabled(node) {
                    return self.reject(node, field, unsupported("", "remove it"));
                }
                Some(Yaml::Null)
            }
            Kind::Pairs(name, value) => self.pairs(*name, *value, false, node, field),
            Kind::PairsOfMore(name, value) => self.pairs(*name, *value, true, node, field),
            Kind::Map(name, kind) => self.map(*name, kind, node, field),
            _ => match scalar(kind, node) {
                Ok(checked) => Some(checked),
                Err(problem) => self.reject(node, field, problem),
            },
        }
    }

    /// A rejected item leaves a gap, so that the others keep their index.
    fn items(&mut self, item: &'static Kind, items: &[SpannedNode], field: &str) -> Yaml {
        let mut checked = Vec::with_capacity(items.len());
        for (i, node) in items.iter().enumerate() {
            checked.push(self.value(item, node, &format!("{field}[{i}]")).unwrap_or(Yaml::Null));
        }
        Yaml::Sequence(checked)
    }

    /// `"127.0.0.1:8081"` for `{ address: "127.0.0.1:8081" }`.
    fn shorthand(&mut self, key: &'static Key, node: &SpannedNode, field: &str) -> Option<Yaml> {
        let (Presence::Required(kind) | Presence::Optional(kind)) = &key.presence else {
            return None;
        };
        let checked = self.value(kind, node, field)?;
        Some(Yaml::Mapping([(Yaml::from(key.name), checked)].into_iter().collect()))
    }

    /// Checks name-value pairs. Every value is read as a string, even in `x-canary: 1`. If `lists`
    /// is set, a name may have multiple values.
    fn pairs(
        &mut self,
        name: fn(&str) -> Result<(), Problem>,
        value: fn(&str) -> Result<(), Problem>,
        lists: bool,
        node: &SpannedNode,
        field: &str,
    ) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            return self.reject(node, field, expected("`{ name: value }`", node));
        };
        let mut checked = Mapping::new();
        let mut seen = HashSet::new();
        for (key_node, value_node) in pairs {
            let entry = match (&key_node.value, texts(value_node, lists)) {
                (Value::Scalar { text: key, .. }, Ok(texts)) if !texts.is_empty() => {
                    let twice = !seen.insert(key.to_ascii_lowercase());
                    let values = || texts.iter().try_for_each(|text| value(text));
                    name(key).and_then(|()| values()).and_then(|()| match twice {
                        true => Err(Problem::new(
                            format!("{} appears twice", quote(key)),
                            "keep one of them",
                        )),
                        false => Ok((Yaml::from(key.as_str()), one_or_more(&texts))),
                    })
                }
                (_, Err(problem)) => Err(problem),
                (Value::Scalar { text: key, .. }, _) => {
                    let message = format!("{} has no string value", quote(key));
                    Err(Problem::new(message, "add a value"))
                }
                _ => Err(Problem::new("a name must be a string", "write `name: value`")),
            };
            match entry {
                Ok((key, value)) => {
                    let at = join(field, key.as_str().unwrap_or_default());
                    let position = match &value_node.value {
                        Value::List(items) if items.len() == 1 => items[0].position,
                        Value::List(items) => {
                            let items = items.iter().enumerate();
                            let items =
                                items.map(|(i, item)| (format!("{at}[{i}]"), item.position));
                            self.positions.fields.extend(items);
                            value_node.position
                        }
                        _ => value_node.position,
                    };
                    self.positions.fields.insert(at, position);
                    checked.insert(key, value);
                }
                Err(problem) => {
                    self.reject(key_node, field, problem);
                }
            }
        }
        Some(Yaml::Mapping(checked))
    }

    /// Checks a mapping from names to values of `kind`. Each value's field includes its name.
    fn map(
        &mut self,
        name: fn(&str) -> Result<(), Problem>,
        kind: &'static Kind,
        node: &SpannedNode,
        field: &str,
    ) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            return self.reject(node, field, expected("`{ name: value }`", node));
        };
        let mut checked = Mapping::new();
        let mut seen = HashSet::new();
        for (key_node, value) in pairs {
            let Value::Scalar { text: key, .. } = &key_node.value else {
                let problem = Problem::new("a name must be a string", "write `name: value`");
                self.reject(key_node, field, problem);
                continue;
            };
            let at = join(field, key);
            let twice =
                || Problem::new(format!("{} appears twice", quote(key)), "keep one of them");
            let valid = name(key).and_then(|()| seen.insert(key).then_some(()).ok_or_else(twice));
            if let Err(problem) = valid {
                self.reject(key_node, &printable(&at), problem);
                continue;
            }
            self.positions.fields.insert(at.clone(), key_node.position);
            if let Some(value) = self.value(kind, value, &at) {
                checked.insert(Yaml::from(key.as_str()), value);
            }
        }
        Some(Yaml::Mapping(checked))
    }

    fn section(&mut self, keys: &'static [Key], node: &SpannedNode, field: &str) -> Option<Yaml> {
        let Value::Map(pairs) = &node.value else {
            let wanted = format!("a mapping; valid keys: {}", names(keys));
            let problem = rate::text_alone(expected(&wanted, node), keys, node);
            return self.reject(node, field, problem);
        };
        let mut foreign_rate = rate::foreign(keys, pairs);
        self.around.push(keys);
        let was_off = self.off;
        self.off |= is_disabled(node);
        let mut checked = Mapping::new();
        let mut seen: HashMap<&str, u64> = HashMap::new();
        for (key_node, value) in pairs {
            let Value::Scalar { text: name, .. } = &key_node.value else {
                let problem = Problem::new("a key must be a string", "write `key: value`");
                self.reject(key_node, field, problem);
                continue;
            };
            let name = name.trim();
            if field.is_empty() && name.starts_with("x-") {
                continue;
            }
            let known = keys.iter().find(|key| is_word(name, key.name));
            let known = known.or_else(|| rate::alias(name, keys));
            let name = known.map_or(name, |key| key.name);
            let at = join(field, name);
            if let Some(first) = seen.insert(name, key_node.position.line) {
                let message = format!("{} is set twice, first on line {first}", quote(name));
                self.reject(key_node, &printable(&at), Problem::new(message, "keep one of them"));
                continue;
            }
            if let Some(rate) = foreign_rate.as_mut().filter(|rate| rate.has(name)) {
                // Report a foreign rate once, without a second error for a missing key.
                let hint = std::mem::take(&mut rate.hint);
                if !hint.is_empty() {
                    let message = match known {
                        Some(_) => expected("", value).message,
                        None => unknown(name, field, &self.around).message,
                    };
                    for key in ["limit", "window"] {
                        self.positions.reject(&join(field, key));
                    }
                    self.reject(key_node, &printable(&at), Problem::new(message, hint));
                }
                continue;
            }
            let Some(key) = known else {
                let problem = unknown(name, field, &self.around);
                self.positions.reject(field);
                self.reject(key_node, &printable(&at), problem);
                continue;
            };
            let open = empty_guard(key, value, pairs).filter(|_| !self.off);
            let empty = matches!(value.value, Value::Null);
            // An empty value is treated as absent.
            if open.is_some()
                || !empty
                || !matches!(key.presence, Presence::Optional(_) | Presence::Guard(..))
            {
                self.positions.fields.insert(at.clone(), key_node.position);
            }
            if let Some(problem) = open {
                self.reject(key_node, &at, problem);
                // Check the content anyway.
                if let Presence::Guard(kind, _) = &key.presence
                    && !empty
                {
                    self.value(kind, value, &at);
                }
                continue;
            }
            match &key.presence {
                Presence::Later => {
                    self.reject(key_node, &at, unsupported("", "remove it"));
                }
                Presence::Guard(..) if empty => {}
                // An empty value counts as left out; a required one is reported as missing below.
                _ if empty => {
                    seen.remove(name);
                }
                Presence::NoOp(Kind::Disabled) if !is_disabled(value) => {
                    self.reject(key_node, &at, unsupported("", "remove it"));
                }
                // Version 0.1.0 reserved this key, and accepts anything next to `enabled: false`.
                Presence::Optional(_) if key.name == "compression" && is_disabled(value) => {
                    let disabled = [(Yaml::from("enabled"), Yaml::Bool(false))];
                    checked.insert(key.name.into(), Yaml::Mapping(disabled.into_iter().collect()));
                }
                Presence::NoOp(kind) => {
                    self.value(kind, value, &at);
                }
                Presence::Required(_) if matches!(&value.value, Value::List(all) if all.is_empty()) =>
                {
                    self.reject(
                        key_node,
                        &at,
                        Problem::new("the list is empty", "add at least one item"),
                    );
                }
                Presence::Optional(kind)
                | Presence::Guard(kind, _)
                | Presence::Required(kind)
                | Presence::Listed(kind, _) => {
                    if let Some(value) = self.value(kind, value, &at) {
                        checked.insert(Yaml::from(key.name), value);
                    }
                }
            }
        }
        for key in keys {
            let wanted = match &key.presence {
                Presence::Required(_) => true,
                Presence::Listed(_, unless) => !seen.contains_key(unless),
                _ => false,
            };
            if wanted && !seen.contains_key(key.name) {
                let at = join(field, key.name);
                let problem = Problem::new("is missing", format!("write `{}:`", key.name));
                let position = self.positions.fields.get(&at).copied().unwrap_or(node.position);
                self.reject(&SpannedNode { position, value: Value::Null }, &at, problem);
            }
        }
        self.around.pop();
        self.off = was_off;
        Some(Yaml::Mapping(checked))
    }

    fn reject(&mut self, node: &SpannedNode, field: &str, problem: Problem) -> Option<Yaml> {
        self.positions.reject(field);
        self.errors.push(Fault {
            file: self.positions.file(node.position),
            line: Some(node.position.line),
            column: Some(node.position.column),
            field: field.to_owned(),
            message: problem.message,
            hint: problem.hint,
        });
        None
    }
}

/// The text of a scalar, or of each list item if `lists` is set.
fn texts(node: &SpannedNode, lists: bool) -> Result<Vec<&str>, Problem> {
    match &node.value {
        Value::Scalar { text, .. } => Ok(vec![text]),
        Value::Unresolved(problem) => Err(problem.clone()),
        Value::List(items) if lists => {
            let all = items.iter().map(|item| texts(item, false));
            let all = all.collect::<Result<Vec<_>, _>>()?;
            Ok(if all.iter().any(Vec::is_empty) { Vec::new() } else { all.concat() })
        }
        _ => Ok(Vec::new()),
    }
}

/// A list with one item is equivalent to that item.
fn one_or_more(texts: &[&str]) -> Yaml {
    match texts {
        [one] => Yaml::from(*one),
        more => Yaml::Sequence(more.iter().map(|text| Yaml::from(*text)).collect()),
    }
}

/// Whether a section of `kind` has one of these keys.
fn has_key_of(kind: &Kind, pairs: &[(SpannedNode, SpannedNode)]) -> bool {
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
    pairs.iter().any(|(name, _)| keys.iter().any(|key| is_word(&text(name), key.name)))
}

fn join(field: &str, key: &str) -> String {
    if field.is_empty() { key.to_owned() } else { format!("{field}.{key}") }
}

/// Escapes and truncates an unknown key for display.
fn printable(field: &str) -> String {
    let quoted = quote(field);
    quoted[1..quoted.len() - 1].to_owned()
}
