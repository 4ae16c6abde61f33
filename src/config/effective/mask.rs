//! Hides the secrets of a configuration in text that was generated from it.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::secrets::Secrets;
use crate::base::percent::percent_decode;
use crate::config::error::ConfigErrors;
use crate::config::file::File;
use crate::config::plan::Plan;
use crate::config::schema_check;
use crate::config::source::spellings::{MIN_EMBEDDED_LEN, secret_spellings, spellings};

/// Redacts the same values as `tidegate config show`.
pub(crate) struct SecretMask {
    secrets: Secrets,
    /// The spellings of all variables, longest first.
    spellings: Vec<Spelling>,
}

/// One form of a variable's value.
struct Spelling {
    text: String,
    /// `${NAME}`
    reference: String,
    is_secret: bool,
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
        Ok(SecretMask { secrets, spellings: all_spellings(plan) })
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
        let text = self.without_variables(text, |form| form.text.contains(['?', '&', '=', '@']));
        self.without_variables(&self.secrets.redact_urls(&text), |_| true)
    }

    /// Redacts only the secret variables, so that names and addresses remain usable.
    pub(crate) fn secret_variables(&self, text: &str) -> String {
        self.without_variables(text, |form| form.is_secret)
    }

    fn without_variables(&self, text: &str, applies: fn(&Spelling) -> bool) -> String {
        let is_distinct =
            |form: &Spelling| form.text.len() >= MIN_EMBEDDED_LEN || form.text == text;
        let forms =
            Vec::from_iter(self.spellings.iter().filter(|form| applies(form) && is_distinct(form)));
        let (mut masked, mut rest) = (Vec::new(), text.as_bytes());
        while let [first, after @ ..] = rest {
            // A reference from an earlier pass stays intact, even if it contains a value.
            let kept =
                self.spellings.iter().find(|form| rest.starts_with(form.reference.as_bytes()));
            let found = kept.map(|form| (form, &rest[form.reference.len()..])).or_else(|| {
                forms
                    .iter()
                    .find_map(|form| Some((*form, strip_value(rest, form.text.as_bytes())?)))
            });
            match found {
                Some((form, _)) => masked.extend_from_slice(form.reference.as_bytes()),
                None => masked.push(*first),
            }
            rest = found.map_or(after, |(_, remainder)| remainder);
        }
        String::from_utf8_lossy(&masked).into_owned()
    }
}

/// The values of the variables with secret names, and the random tokens in all variables, in each of
/// their spellings.
pub(crate) fn secret_values(plan: &Plan) -> Vec<String> {
    let secrets = all_spellings(plan).into_iter().filter(|form| form.is_secret);
    let mut values = Vec::from_iter(secrets.map(|form| form.text));
    values.sort();
    values.dedup();
    values
}

fn all_spellings(plan: &Plan) -> Vec<Spelling> {
    let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
    let route_names =
        Vec::from_iter(rules.flat_map(|http| http.routes.iter()).map(|route| route.name.as_str()));
    let mut all = Vec::new();
    for (name, value) in plan.written.source.all_variables() {
        let secret = secret_spellings(name, value, &route_names);
        for (texts, is_secret) in [(secret, true), (spellings(value), false)] {
            let texts = texts.into_iter().filter(|text| !text.is_empty());
            all.extend(texts.map(|text| Spelling {
                text,
                reference: format!("${{{name}}}"),
                is_secret,
            }));
        }
    }
    all.sort_by_key(|form| Reverse(form.text.len()));
    all
}

/// Removes the prefix `value` from `text`, ignoring case and percent-encoding.
fn strip_value<'t>(text: &'t [u8], value: &[u8]) -> Option<&'t [u8]> {
    let strip_decoded = |value: &[u8]| {
        value.iter().try_fold(text, |rest, expected| {
            let decoded = rest.get(..3).map(percent_decode).filter(|bytes| bytes.len() == 1);
            let (byte, len) = decoded.map_or((*rest.first()?, 1), |bytes| (bytes[0], 3));
            byte.eq_ignore_ascii_case(expected).then_some(&rest[len..])
        })
    };
    text.strip_prefix(value)
        .or_else(|| strip_decoded(value))
        .or_else(|| strip_decoded(&percent_decode(value)))
}
