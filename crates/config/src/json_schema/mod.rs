//! Translates the key declarations into a JSON Schema (draft 2020-12) for editors.
//!
//! The result describes the documented spelling of keys and values. The loader is more lenient (it
//! ignores case, for example), and only the loader checks files and conflicts between keys.

mod descriptions;
mod formats;
#[cfg(test)]
mod tests;

use descriptions::{Reference, Scope};
use serde_json::{Map, Value, json};
use tidegate_base::common::manual::ManualPage;

use crate::file::File;
use crate::schema::{Key, Kind, NAME, Presence, Word, required};

/// The JSON Schema of a configuration file, with the descriptions from `manual`.
pub fn json_schema(manual: &[ManualPage]) -> Value {
    let mut builder = Builder { reference: Reference::load(manual), definitions: Map::new() };
    let mut root = builder.object(File::KEYS, &Scope::top_level());
    let variable = json!({ "type": "string", "pattern": r"\$\{.+\}" });
    builder.definitions.insert("variable".to_owned(), variable);
    root["properties"]["rules"]["anyOf"] = builder.rules_with_sites().into();
    // In a configuration directory, the rules may be in another file.
    root.remove("required");
    let mut root = Value::from(root);
    root["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    root["title"] = "tidegate configuration".into();
    root["patternProperties"] = json!({ "^x-": true });
    root["$defs"] = builder.definitions.into();
    root
}

struct Builder {
    reference: Reference,
    definitions: Map<String, Value>,
}

impl Builder {
    /// Adds the forms that the expansion of `extend` accepts to the definition of a rule. Returns
    /// the JSON Schemas of the ways to write `rules`.
    fn rules_with_sites(&mut self) -> Vec<Value> {
        let awaits_sites = json!({
            "required": ["name", "protocol"],
            "properties": { "protocol": any_of(or_variable(vec![json!({ "const": "http" })])) },
        });
        if let Some(destinations) = self.definitions["rules"]["anyOf"].as_array_mut() {
            destinations.push(awaits_sites);
        }

        let scope = self.reference.enter(&Scope::top_level(), "rules");
        let extend = self.property(&Key { name: "extend", ..required(NAME) }, &scope);
        let has_host =
            json!({ "required": ["match"], "properties": { "match": { "required": ["host"] } } });
        let mut routes = self.definitions["rules"]["properties"]["routes"].clone();
        // `items` applies to a list, and the other keywords apply to a single route.
        routes["allOf"] = json!([{ "items": has_host }, has_host]);
        let site = json!({
            "type": "object",
            "properties": { "extend": extend, "routes": routes },
            "required": ["extend", "routes"],
            "additionalProperties": false,
        });
        self.definitions.insert("site".to_owned(), site);

        let mut forms = list_or_single(vec![
            json!({ "$ref": "#/$defs/rules" }),
            json!({ "$ref": "#/$defs/site" }),
        ]);
        forms[0]["minItems"] = 1.into();
        forms
    }

    /// Builds the JSON Schema of a mapping with `keys`. `scope` locates their descriptions in the
    /// reference manual.
    fn object(&mut self, keys: &[Key], scope: &Scope) -> Map<String, Value> {
        let (mut properties, mut required) = (Map::new(), Vec::new());
        let mut object = Map::new();
        for key in keys {
            let property = self.property(key, scope);
            properties.insert(key.name.to_owned(), property);
            match key.presence {
                Presence::Required(_) => required.push(key.name),
                Presence::RequiredUnless(ref kind, unless) => {
                    let mut alternatives = requires_one_of(&[&[key.name], unless].concat());
                    // Such a list may be empty only if one of the other keys is set.
                    if matches!(kind, Kind::OneOrMore(_)) {
                        alternatives[0]["properties"][key.name] = json!({ "minItems": 1 });
                    }
                    object.insert("anyOf".to_owned(), alternatives.into());
                }
                _ => {}
            }
        }
        // The one alias of a key; see `schema_check/rate.rs`.
        if properties.contains_key("connections_per_second") {
            properties.insert("algorithm".to_owned(), properties["type"].clone());
        }
        object.insert("type".to_owned(), "object".into());
        object.insert("properties".to_owned(), properties.into());
        object.insert("additionalProperties".to_owned(), false.into());
        if !required.is_empty() {
            object.insert("required".to_owned(), required.into());
        }
        object
    }

    /// Builds the JSON Schema of one key, with its description.
    fn property(&mut self, key: &Key, scope: &Scope) -> Value {
        let (kind, may_be_empty) = match &key.presence {
            Presence::Optional(kind) => (kind, true),
            Presence::Guard(kind, guard) => (kind, guard.unless.is_some()),
            Presence::Required(kind) | Presence::RequiredUnless(kind, _) => (kind, false),
        };
        let mut forms = self.forms(kind, &self.reference.enter(scope, key.name));
        let needs_items = matches!(
            key.presence,
            Presence::Required(_)
                | Presence::RequiredUnless(Kind::NonEmptyList(_), _)
                | Presence::Guard(Kind::NonEmptyList(_) | Kind::OneOrMore(_), _)
        );
        if needs_items {
            for list in forms.iter_mut().filter(|form| form["type"] == "array") {
                list["minItems"] = 1.into();
            }
        }
        if may_be_empty {
            forms.push(json!({ "type": "null" }));
        }
        let mut property = any_of(forms);
        if let Some(description) = self.reference.describe(scope, key.name) {
            property["description"] = description.into();
        }
        property
    }

    /// The JSON Schemas of the alternative ways to write a value of this kind.
    fn forms(&mut self, kind: &Kind, scope: &Scope) -> Vec<Value> {
        let text = || json!({ "type": ["string", "number", "boolean"] });
        let map = |values: Value| json!({ "type": "object", "additionalProperties": values });
        match kind {
            Kind::Bool => or_variable(vec![
                json!({ "type": "boolean" }),
                json!({ "type": "string", "pattern": "^(yes|no|on|off)$" }),
            ]),
            Kind::Int(min, max) => {
                or_variable(vec![json!({ "type": "integer", "minimum": min, "maximum": max })])
            }
            Kind::OrAuto(kind) => {
                let mut forms = self.forms(kind, scope);
                forms.insert(1, json!({ "enum": ["auto"] }));
                forms
            }
            Kind::Rate => or_variable(vec![json!({ "type": "number", "exclusiveMinimum": 0 })]),
            Kind::Ratio => or_variable(formats::percentage()),
            Kind::Text(parser) => {
                formats::forms_for(*parser).map_or_else(|| vec![text()], or_variable)
            }
            Kind::Verbatim(_) | Kind::Secret(_) => vec![text()],
            Kind::Path => vec![json!({ "type": "string", "minLength": 1 })],
            Kind::Words(words) => or_variable(keywords(words)),
            Kind::List(item) if item.is_keyed_by_secret() => {
                let items = any_of(self.forms(item, scope));
                let by_key = map(json!({ "type": ["object", "integer", "string"] }));
                vec![json!({ "type": "array", "items": items }), by_key]
            }
            Kind::List(item) | Kind::NonEmptyList(item) | Kind::OneOrMore(item) => {
                list_or_single(self.forms(item, scope))
            }
            Kind::Section(keys) => vec![self.section(keys, &[], scope)],
            Kind::AnyOf(required_any, keys) => vec![self.section(keys, required_any, scope)],
            Kind::Shorthand(keys) => {
                let mut forms = vec![self.section(keys, &[], scope)];
                if let Presence::Required(first)
                | Presence::RequiredUnless(first, _)
                | Presence::Optional(first) = &keys[0].presence
                {
                    forms.extend(self.forms(first, scope));
                }
                forms
            }
            Kind::TextOr(_, keys) => {
                vec![self.section(keys, &[], scope), text()]
            }
            Kind::Pairs(..) => vec![map(text())],
            Kind::PairsOfMore(_, _, keys) => {
                let mut forms = list_or_single(vec![text()]);
                forms.push(self.section(keys, &[], scope));
                vec![map(any_of(forms))]
            }
            Kind::OneOrMap(_, value) => {
                let mut forms = self.forms(value, scope);
                forms.push(map(any_of(forms.clone())));
                forms
            }
            Kind::Map(_, values) => vec![map(any_of(self.forms(values, scope)))],
        }
    }

    /// Adds a section to `$defs` and returns a reference to it. The section must contain one of the
    /// `required_any` keys, if there are any.
    fn section(&mut self, keys: &[Key], required_any: &[&str], scope: &Scope) -> Value {
        let mut object = Value::from(self.object(keys, scope));
        if !required_any.is_empty() {
            let mut alternatives = requires_one_of(required_any);
            alternatives.push(disabled_section());
            object["anyOf"] = alternatives.into();
        }
        // Sections of one name can differ: `http` has fewer keys on a route than on a rule.
        let mut name = scope.name();
        while self.definitions.get(&name).is_some_and(|other| *other != object) {
            name.push('_');
        }
        let reference = json!({ "$ref": format!("#/$defs/{name}") });
        self.definitions.insert(name, object);
        reference
    }
}

/// The JSON Schemas of a keyword value: an enum of the names, and a pattern for each prefix.
fn keywords(words: &[Word]) -> Vec<Value> {
    let (mut names, mut forms) = (Vec::new(), Vec::new());
    for word in words {
        match word {
            Word::Name(name) | Word::Alias(name, _) => names.push(*name),
            Word::Mistake(..) => {}
            Word::Prefix(prefix, ..) => {
                forms.push(json!({ "type": "string", "pattern": format!("^{prefix}.") }));
            }
        }
    }
    forms.insert(0, json!({ "enum": names }));
    forms
}

/// Adds an array schema whose items may match any of the schemas in `forms`.
fn list_or_single(mut forms: Vec<Value>) -> Vec<Value> {
    forms.insert(0, json!({ "type": "array", "items": any_of(forms.clone()) }));
    forms
}

/// Adds a `${NAME}` environment variable reference to the alternative schemas in `forms`.
fn or_variable(mut forms: Vec<Value>) -> Vec<Value> {
    forms.push(json!({ "$ref": "#/$defs/variable" }));
    forms
}

fn any_of(mut forms: Vec<Value>) -> Value {
    if forms.len() == 1 { forms.remove(0) } else { json!({ "anyOf": forms }) }
}

/// The `anyOf` alternatives for a mapping that must contain at least one of `keys`.
fn requires_one_of(keys: &[&str]) -> Vec<Value> {
    keys.iter().map(|key| json!({ "required": [key] })).collect()
}

fn disabled_section() -> Value {
    json!({
        "type": "object",
        "properties": { "enabled": { "enum": [false, "no", "off"] } },
        "required": ["enabled"],
    })
}
