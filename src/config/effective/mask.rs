//! Hides the secrets of a configuration in text that was generated from it.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::secrets::Secrets;
use crate::base::secrecy::looks_secret;
use crate::config::error::ConfigErrors;
use crate::config::file::File;
use crate::config::plan::Plan;
use crate::config::schema_check;
use crate::config::source::{Source, is_secret_variable};
use crate::config::validate::name_words;

/// A shorter value of a variable is replaced only if it is the whole text, because it would match
/// parts of ordinary words.
const MIN_EMBEDDED_LEN: usize = 4;

/// Redacts the same values as `tidegate config show`.
pub(crate) struct SecretMask {
    secrets: Secrets,
    /// The value and the reference of each variable, longest value first.
    variables: Vec<(String, String)>,
}

impl SecretMask {
    pub(crate) fn new(plan: &Plan) -> Result<Self, String> {
        let source = &plan.written.source;
        let mut secrets = Secrets::new(HashMap::new(), false);
        let mut rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
        // The plan has only digests of these values, so the source is parsed again.
        if rules.any(|http| !http.options.required_headers.is_empty()) {
            let describe = |errors| ConfigErrors::new(&plan.written.name, errors).to_string();
            let (tree, files) = source.expand(|_, _| {}).map_err(describe)?;
            secrets =
                secrets.with_required_headers(&schema_check::check(&tree, File::KEYS, files).0);
        }
        let mut variables: Vec<_> = all_variables(source)
            .map(|(name, value)| (value.trim().to_owned(), format!("${{{name}}}")))
            .collect();
        variables.retain(|(value, _)| !value.is_empty());
        variables.sort_by_key(|(value, _)| Reverse(value.len()));
        Ok(SecretMask { secrets, variables })
    }

    /// Redacts the value of the header `name`.
    pub(crate) fn header(&self, name: &str, value: &str) -> String {
        match self.secrets.is_secret(name, value) {
            true => self.secrets.redact(&self.without_variables(value, |_| true)),
            false => self.text(value),
        }
    }

    /// Redacts a URL, a request target or a sentence.
    pub(crate) fn text(&self, text: &str) -> String {
        // Replacing part of a secret would make the rest unrecognizable. Only a variable that spans
        // several parts of a URL is therefore replaced first.
        let text = self.without_variables(text, |value| value.contains(['?', '&', '=', '@']));
        self.without_variables(&self.secrets.redact_urls(&text), |_| true)
    }

    fn without_variables(&self, text: &str, applies: fn(&str) -> bool) -> String {
        let variables = self.variables.iter().filter(|(value, _)| applies(value));
        let used = variables.filter(|(value, _)| value.len() >= MIN_EMBEDDED_LEN || value == text);
        used.fold(text.to_owned(), |text, (value, reference)| text.replace(value, reference))
    }
}

/// The values of the variables with secret names, and the random tokens in all variables. Each value
/// is also listed as a generated route name spells it.
pub(crate) fn secret_values(plan: &Plan) -> Vec<String> {
    let mut values = Vec::new();
    for (name, value) in all_variables(&plan.written.source) {
        let value = value.trim().trim_matches('/');
        let is_secret = is_secret_variable(name) || looks_secret(value);
        let tokens = value.split(['/', '?', '&', '=', ':', '.']).filter(|part| looks_secret(part));
        for secret in tokens.chain(is_secret.then_some(value)) {
            values.extend([secret.to_owned(), Vec::from_iter(name_words(secret)).join("-")]);
        }
    }
    values.sort();
    values.dedup();
    values
}

/// The names and values of the variables in the node's file and in the shared rules.
fn all_variables(source: &Source) -> impl Iterator<Item = (&String, &String)> {
    let shared = source.shared_rules().into_iter().flat_map(|rules| rules.variables.iter());
    source.variables().iter().chain(shared)
}
