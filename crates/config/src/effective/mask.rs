//! Hides the secrets of a configuration in text that was generated from it.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::HashMap;

use tidegate_base::common::text::percent::percent_decode;

use super::secrets::Secrets;
use super::variable_uses::{Placement, VariableUses};
use crate::error::ConfigErrors;
use crate::file::File;
use crate::plan::Plan;
use crate::schema_check;
use crate::source::Source;
use crate::source::spellings::{MIN_EMBEDDED_LEN, secret_spellings, spellings};

/// Redacts the same values as `tidegate config show`. A secret variable is replaced wherever its
/// value appears, and any other variable only in the output of a setting that uses it.
pub struct SecretMask {
    secrets: Secrets,
    /// The spellings of all variables, longest first.
    spellings: Vec<Spelling>,
    source: Source,
    /// Collected on demand, because that parses the source again.
    uses: OnceCell<VariableUses>,
}

/// One form of a variable's value.
struct Spelling {
    text: String,
    variable: String,
    /// `${NAME}`
    reference: String,
    is_secret: bool,
}

impl SecretMask {
    /// Creates the mask for the explanation of `request`, an HTTP/1.1 request head.
    pub fn new(plan: &Plan, request: &str) -> Result<Self, String> {
        let source = &plan.written.source;
        let mut secrets =
            Secrets::new(HashMap::new(), false).with_names(plan).with_request(request);
        let mut rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
        // The plan has only digests of these values, so the source is parsed again.
        if rules.any(|http| !http.options.required_headers.is_empty()) {
            let describe = |errors| ConfigErrors::new(&plan.written.name, errors).to_string();
            let (tree, files) = source.expand(|_, _| {}).map_err(describe)?;
            secrets =
                secrets.with_required_headers(&schema_check::check(tree, File::KEYS, files).0);
        }
        let mut spellings = all_spellings(plan);
        // A value that is not secret stays visible if the request itself contains it.
        spellings.retain(|form| form.is_secret || !contains_word(request, &form.text));
        Ok(SecretMask { secrets, spellings, source: source.clone(), uses: OnceCell::new() })
    }

    /// Redacts the value of the header `name`.
    pub fn header(&self, name: &str, value: &str) -> String {
        match self.secrets.is_secret(name, value) {
            true => self.secrets.redact(&self.without_variables(value, &[name], |_| true)),
            false => self.text(value, &[name]),
        }
    }

    /// Redacts a URL, a request target or a sentence, which the settings called `keys` produced.
    pub fn text(&self, text: &str, keys: &[&str]) -> String {
        // Replacing part of a secret would make the rest unrecognizable. Only a variable that spans
        // several parts of a URL is therefore replaced first.
        let text =
            self.without_variables(text, keys, |form| form.text.contains(['?', '&', '=', '@']));
        self.without_variables(&self.secrets.redact_urls(&text), keys, |_| true)
    }

    /// Redacts only the secret variables, so that names and addresses remain usable.
    pub fn secret_variables(&self, text: &str) -> String {
        self.without_variables(text, &[], |form| form.is_secret)
    }

    /// Replaces the values of variables in `text` with their `${NAME}` references. `applies`
    /// selects the spellings to replace, and `keys` are the settings that produced `text`.
    fn without_variables(
        &self,
        text: &str,
        keys: &[&str],
        applies: fn(&Spelling) -> bool,
    ) -> String {
        let mut forms = Vec::new();
        for form in &self.spellings {
            // A short value could appear within other text by chance.
            let is_distinct = form.text.len() >= MIN_EMBEDDED_LEN || form.text == text;
            if applies(form) && is_distinct {
                forms.push(form);
            }
        }
        let text = text.as_bytes();
        let (mut masked, mut offset) = (Vec::new(), 0);
        while offset < text.len() {
            if let Some((form, end)) = self.variable_at(text, offset, &forms, keys) {
                masked.extend_from_slice(form.reference.as_bytes());
                offset = end;
            } else {
                masked.push(text[offset]);
                offset += 1;
            }
        }
        String::from_utf8_lossy(&masked).into_owned()
    }

    /// Finds the variable whose reference or value begins at `start` in `text`, and returns it with
    /// the offset of its end. A secret value matches anywhere. Any other value matches only where
    /// its placement under one of `keys` allows it.
    fn variable_at<'s>(
        &'s self,
        text: &[u8],
        start: usize,
        forms: &[&'s Spelling],
        keys: &[&str],
    ) -> Option<(&'s Spelling, usize)> {
        let rest = &text[start..];
        // A reference from an earlier pass stays intact, even if it contains a value.
        for form in &self.spellings {
            if rest.starts_with(form.reference.as_bytes()) {
                return Some((form, start + form.reference.len()));
            }
        }
        for &form in forms {
            let Some(remainder) = strip_value(rest, form.text.as_bytes()) else { continue };
            let end = text.len() - remainder.len();
            let mut placements = keys.iter().filter_map(|key| self.placement(form, key));
            if form.is_secret || placements.any(|placement| placement.allows(text, start, end)) {
                return Some((form, end));
            }
        }
        None
    }

    /// How the settings called `key` use the variable of `form`, or `None` if they do not.
    fn placement(&self, form: &Spelling, key: &str) -> Option<Placement> {
        self.uses.get_or_init(|| VariableUses::new(&self.source)).placement(&form.variable, key)
    }
}

/// The values of the variables with secret names, and the random tokens in all variables, in each of
/// their spellings.
pub fn secret_values(plan: &Plan) -> Vec<String> {
    let secrets = all_spellings(plan).into_iter().filter(|form| form.is_secret);
    let mut values = Vec::from_iter(secrets.map(|form| form.text));
    values.sort();
    values.dedup();
    values
}

/// Lists every form in which the value of a variable can appear in `plan`, longest first.
fn all_spellings(plan: &Plan) -> Vec<Spelling> {
    let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
    let route_names =
        Vec::from_iter(rules.flat_map(|http| http.routes.iter()).map(|route| route.name.as_str()));
    let mut all = Vec::new();
    for (name, value) in plan.written.source.all_variables() {
        let secret = secret_spellings(name, value, &route_names);
        for (texts, is_secret) in [(secret, true), (spellings(value), false)] {
            for text in texts {
                // An empty value would match everywhere.
                if text.is_empty() {
                    continue;
                }
                let reference = format!("${{{name}}}");
                all.push(Spelling { text, variable: name.clone(), reference, is_secret });
            }
        }
    }
    // The longest value must match first, because it may start with a shorter one.
    all.sort_by_key(|form| Reverse(form.text.len()));
    all
}

/// Whether `word` appears in `text` other than as part of a longer word.
fn contains_word(text: &str, word: &str) -> bool {
    let mut starts = text.match_indices(word).map(|(start, _)| start);
    starts.any(|start| Placement::default().allows(text.as_bytes(), start, start + word.len()))
}

/// Removes the prefix `value` from `text`, ignoring case and percent-encoding.
fn strip_value<'t>(text: &'t [u8], value: &[u8]) -> Option<&'t [u8]> {
    if let Some(rest) = text.strip_prefix(value) {
        return Some(rest);
    }
    // The value itself may be percent-encoded, and differently from `text`.
    strip_decoded(text, value).or_else(|| strip_decoded(text, &percent_decode(value)))
}

/// Removes `value` from the start of `text`, ignoring case and decoding the escapes in `text`.
fn strip_decoded<'t>(mut text: &'t [u8], value: &[u8]) -> Option<&'t [u8]> {
    for expected in value {
        let (byte, len) = match text.get(..3).map(percent_decode).as_deref() {
            // Three bytes decode to one only if they are an escape.
            Some(&[decoded]) => (decoded, 3),
            _ => (*text.first()?, 1),
        };
        if !byte.eq_ignore_ascii_case(expected) {
            return None;
        }
        text = &text[len..];
    }
    Some(text)
}
