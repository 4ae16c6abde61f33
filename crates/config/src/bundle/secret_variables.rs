//! Finds the variables of a bundle whose current values a rollback keeps.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::common::redact::looks_secret;

use super::Bundle;
use crate::source::spellings::names_credential;
use crate::syntax::yaml::{SpannedNode, Value};
use crate::syntax::{documents, variables};

/// The keys that lead to each use of a variable, by the variable's name.
type Uses = BTreeMap<String, Vec<Vec<String>>>;

impl Bundle {
    /// The names of the variables that the rules use, whether they are set or not.
    pub(super) fn used_variables(&self) -> BTreeSet<String> {
        self.variable_uses().into_keys().collect()
    }

    /// The names of the variables that contain secrets. A random value alone is no evidence, because a
    /// rollback must restore a value such as the commit hash in a backend's name.
    pub(super) fn secret_variables(&self) -> BTreeSet<String> {
        let mut secrets = BTreeSet::new();
        for (name, uses) in self.variable_uses() {
            let value = self.variables.get(&name).map_or("", String::as_str);
            let is_secret =
                names_credential(&name) || uses.iter().any(|keys| admits_clients(keys, value));
            // A variable such as `API_KEYS` can also name a file.
            if is_secret && !self.files.contains_key(value) {
                secrets.insert(name);
            }
        }
        secrets
    }

    fn variable_uses(&self) -> Uses {
        let mut uses = Uses::new();
        // Every committed revision has been parsed, and the rollback is validated afterward.
        if let Ok((tree, _)) = documents::parse(&self.texts) {
            collect_uses(&tree, &mut Vec::new(), &mut uses);
        }
        uses
    }
}

/// Whether clients gain access by sending the `value` that is written under `keys`.
fn admits_clients(keys: &[String], value: &str) -> bool {
    keys.windows(2).any(|pair| match [pair[0].as_str(), pair[1].as_str()] {
        ["require", "headers"] | ["overrides", "key"] => true,
        ["match", "headers" | "query"] => looks_secret(value),
        _ => false,
    })
}

fn collect_uses(node: &SpannedNode, keys: &mut Vec<String>, uses: &mut Uses) {
    match &node.value {
        Value::Scalar { text, .. } => {
            let mut rest = text.as_str();
            while let Some(variable) = variables::find_first(rest) {
                uses.entry(variable.name.to_owned()).or_default().push(keys.clone());
                rest = variable.after;
            }
        }
        Value::List(items) => items.iter().for_each(|item| collect_uses(item, keys, uses)),
        Value::Map(pairs) => {
            for (key, value) in pairs {
                let Value::Scalar { text, .. } = &key.value else { continue };
                keys.push(text.clone());
                collect_uses(value, keys, uses);
                keys.pop();
            }
        }
        Value::Null | Value::Unresolved(_) => {}
    }
}
