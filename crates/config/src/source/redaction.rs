//! Removes secrets from errors and warnings, which reach logs, events and the admin API.
//!
//! Any parser may quote its input, and a secret can be written under any key by mistake. So the
//! secrets are collected from the whole document and masked in the finished messages.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};

use tidegate_base::common::redact::{
    MASK, Syntax, looks_secret, names_secret_or_key, secret_parameters, userinfo_ranges,
};
use tidegate_http::message::field_name::is_token;

use super::Source;
use super::spellings::{is_secret_variable, name_spelling, secret_spellings};
use crate::error::ConfigError;
use crate::syntax::variables;
use crate::syntax::yaml::{Position, SpannedNode, Value};

/// Secrets are indexed by this many leading bytes. Shorter ones would match ordinary words.
const PREFIX_LEN: usize = 4;

/// Maximum number of delimiters at which a password is also masked in part.
const MAX_DELIMITERS: usize = 8;

/// Text that marks a whole value as a private key, as base64-encoded PEM or as an htpasswd line.
const SECRET_MARKERS: [&str; 9] = [
    "PRIVATE KEY-----",
    "LS0tLS1CRUdJT",
    ":$2",
    ":$apr1$",
    ":$argon2",
    ":$5$",
    ":$6$",
    ":$$",
    ":{SHA}",
];

/// Masks the secrets of one configuration. They are collected when the first message needs it.
#[derive(Default)]
pub(crate) struct Redactor {
    source: Source,
    secrets: OnceCell<Secrets>,
}

impl Redactor {
    pub(crate) fn new(source: Source) -> Self {
        Redactor { source, secrets: OnceCell::new() }
    }

    /// The secret variable in `route_name`, which was generated from the `match` at `position`.
    pub(crate) fn variable_in_name(&self, route_name: &str, position: Position) -> Option<&str> {
        let lower = route_name.to_ascii_lowercase();
        let is_used = |name: &str| {
            let uses = self.secrets().uses_by_variable.get(name);
            uses.is_some_and(|uses| uses.contains(&(position.line, position.column)))
        };
        let found = self.source.all_variables().find(|(name, value)| {
            let forms = secret_spellings(name, value, &[route_name]);
            forms.iter().any(|form| lower.contains(&form.to_ascii_lowercase())) && is_used(name)
        });
        found.map(|(name, _)| name.as_str())
    }

    /// Masks the configuration's secrets in the field, message and hint of `error`.
    pub(crate) fn mask_error(&self, error: &mut ConfigError) {
        let secrets = self.secrets();
        // Variables are not substituted in keys.
        error.field = secrets.mask(&error.field, &|_| false);
        let position = error.line.zip(error.column);
        let is_at_use =
            |uses: &UsePositions| position.is_none_or(|position| uses.contains(&position));
        for text in [&mut error.message, &mut error.hint] {
            *text = secrets.mask(text, &is_at_use);
        }
    }

    fn secrets(&self) -> &Secrets {
        self.secrets.get_or_init(|| Secrets::from_source(&self.source))
    }
}

/// The line and column of each value that uses a variable, and of the keys and collections around it.
type UsePositions = HashSet<(u64, u64)>;

/// The secrets of a configuration, in lower case.
#[derive(Default)]
struct Secrets {
    /// Each secret with its replacement.
    by_prefix: HashMap<[u8; PREFIX_LEN], BTreeMap<String, String>>,
    /// Variable values that may also be ordinary words of a message. They are masked only where the
    /// variable is used: elsewhere, a reader could infer the value from the missing word.
    words: HashMap<String, UsePositions>,
    uses_by_variable: HashMap<String, UsePositions>,
}

impl Secrets {
    /// Collects the secrets in the configuration's values, and the values of environment variables
    /// whose names suggest a secret.
    fn from_source(source: &Source) -> Secrets {
        let mut secrets = Secrets::default();
        let mut used_variables = Vec::new();
        let expanded = source.expand(|tree, environment| {
            let mut uses_by_variable = BTreeMap::new();
            find_uses(tree, &mut Vec::new(), &mut uses_by_variable);
            let uses = uses_by_variable.into_iter();
            used_variables.extend(uses.map(|(name, uses)| (environment(&name), name, uses)));
        });
        // Syntax errors do not quote values.
        let Ok((tree, _)) = expanded else { return secrets };
        secrets.collect(&tree, "");
        for (value, name, uses) in used_variables {
            secrets.uses_by_variable.entry(name.clone()).or_default().extend(&uses);
            if !is_secret_variable(&name) {
                continue;
            }
            let Some(value) = value else { continue };
            let value = value.to_string_lossy().trim().to_ascii_lowercase();
            for form in [name_spelling(&value), value] {
                secrets.add(&form, format!("${{{name}}}"));
                if form.bytes().all(|byte| byte.is_ascii_alphabetic()) {
                    secrets.words.entry(form).or_default().extend(&uses);
                }
            }
        }
        secrets
    }

    /// Collects the secrets in `node` and its descendants. `key` is the name under which `node` is
    /// written.
    fn collect(&mut self, node: &SpannedNode, key: &str) {
        if key.eq_ignore_ascii_case("require") {
            self.collect_required(node);
        }
        if key.eq_ignore_ascii_case("notify") {
            self.collect_urls(node);
        }
        match &node.value {
            Value::Scalar { text, .. } => self.collect_value(text.trim(), key),
            Value::List(items) => items.iter().for_each(|item| self.collect(item, key)),
            Value::Map(pairs) => {
                for (name, value) in pairs {
                    self.collect(name, "");
                    match &name.value {
                        Value::Scalar { text, .. } => self.collect(value, text),
                        _ => self.collect(value, ""),
                    }
                }
            }
            Value::Null | Value::Unresolved(_) => {}
        }
    }

    /// Registers every URL in `node`, including a URL that is written as a key.
    fn collect_urls(&mut self, node: &SpannedNode) {
        match &node.value {
            Value::Scalar { text, .. } if text.contains("://") => {
                self.add(text.trim(), MASK.to_owned())
            }
            Value::List(items) => items.iter().for_each(|item| self.collect_urls(item)),
            Value::Map(pairs) => {
                for (name, value) in pairs {
                    self.collect_urls(name);
                    self.collect_urls(value);
                }
            }
            _ => {}
        }
    }

    /// Registers every value under `require`, however the section is misshapen.
    fn collect_required(&mut self, node: &SpannedNode) {
        match &node.value {
            Value::Scalar { text, .. } => self.add(text.trim(), MASK.to_owned()),
            Value::List(items) => items.iter().for_each(|item| self.collect_required(item)),
            Value::Map(pairs) => {
                for (name, value) in pairs {
                    // Without a space after its colon, a value becomes part of the name.
                    if matches!(&name.value, Value::Scalar { text, .. } if !is_token(text)) {
                        self.collect_required(name);
                    }
                    self.collect_required(value);
                }
            }
            Value::Null | Value::Unresolved(_) => {}
        }
    }

    /// Registers the secrets in one value: URL credentials, secret parameters, authorization
    /// tokens, private keys and password hashes. `key` is the name under which the value is
    /// written.
    fn collect_value(&mut self, value: &str, key: &str) {
        for range in userinfo_ranges(value, Syntax::Malformed) {
            self.add(&value[range.start..=range.end], format!("{MASK}@"));
            // A parser may stop at an unescaped delimiter, and quote only the part before it.
            let info = &value[range];
            for (end, _) in info.match_indices(['/', '?', '#', ' ']).take(MAX_DELIMITERS) {
                let password = info[..end].split_once(':').map(|(_, password)| password);
                // `host:port` is a valid address that may appear in other messages.
                if password.is_some_and(|password| password.parse::<u16>().is_err()) {
                    self.add(&info[..end], MASK.to_owned());
                }
            }
        }
        for (name, secret) in secret_parameters(value) {
            self.add(&value[name..secret.end], format!("{}{MASK}", &value[name..secret.start]));
        }
        for scheme in ["Bearer ", "Basic ", "AUTH "] {
            if let Some(start) = value.find(scheme) {
                self.add(&value[start..], format!("{scheme}{MASK}"));
            }
        }
        let is_marked = SECRET_MARKERS.iter().any(|marker| value.contains(marker));
        // `eab` and `dns` are sections, but their key may be written there by mistake.
        let may_be_secret = names_secret_or_key(key) || matches!(key, "eab" | "dns");
        if is_marked || may_be_secret && looks_secret(value) {
            self.add(value, MASK.to_owned());
        }
    }

    /// Registers `secret` and its escaped form for masking. Forms shorter than `PREFIX_LEN` are
    /// ignored.
    fn add(&mut self, secret: &str, replacement: String) {
        let escaped: String = secret.chars().flat_map(char::escape_debug).collect();
        for form in [secret, &escaped].map(str::to_ascii_lowercase) {
            if let Some(prefix) = form.as_bytes().first_chunk() {
                self.by_prefix.entry(*prefix).or_default().insert(form, replacement.clone());
            }
        }
    }

    /// Replaces each known secret in `message`, ignoring case. A variable value that is an ordinary
    /// word is replaced only if `is_at_use` finds that the message is about one of its uses.
    fn mask(&self, message: &str, is_at_use: &dyn Fn(&UsePositions) -> bool) -> String {
        let lower = message.to_ascii_lowercase();
        let (mut masked, mut copied) = (String::new(), 0);
        for (start, _) in message.char_indices() {
            if start >= copied
                && let Some((length, replacement)) = self.longest_match(&lower[start..], is_at_use)
            {
                masked.extend([&message[copied..start], replacement]);
                copied = start + length;
            }
        }
        masked + &message[copied..]
    }

    /// Returns the length and the replacement of the longest secret that `text` starts with. The
    /// start of a secret also matches if an ellipsis follows, because errors truncate long values.
    fn longest_match(
        &self,
        text: &str,
        is_at_use: &dyn Fn(&UsePositions) -> bool,
    ) -> Option<(usize, &str)> {
        let candidates = self.by_prefix.get(text.as_bytes().first_chunk::<PREFIX_LEN>()?)?;
        let matches = candidates.iter().filter_map(|(secret, replacement)| {
            let common_prefix = text.chars().zip(secret.chars()).take_while(|(a, b)| a == b);
            let length: usize = common_prefix.map(|(character, _)| character.len_utf8()).sum();
            let is_match = length == secret.len() || text[length..].starts_with('…');
            let applies = is_match && self.words.get(secret).is_none_or(is_at_use);
            applies.then_some((length, replacement.as_str()))
        });
        matches.max_by_key(|(length, _)| *length)
    }
}

/// Records the uses of each variable in `node`. `ancestors` holds the positions that lead to it.
fn find_uses(
    node: &SpannedNode,
    ancestors: &mut Vec<(u64, u64)>,
    uses_by_variable: &mut BTreeMap<String, UsePositions>,
) {
    ancestors.push((node.position.line, node.position.column));
    match &node.value {
        Value::Scalar { text, .. } => {
            let mut rest = text.as_str();
            while let Some(variable) = variables::find_first(rest) {
                uses_by_variable
                    .entry(variable.name.to_owned())
                    .or_default()
                    .extend(ancestors.iter().copied());
                rest = variable.after;
            }
        }
        Value::List(items) => {
            items.iter().for_each(|item| find_uses(item, ancestors, uses_by_variable))
        }
        Value::Map(pairs) => {
            for (key, value) in pairs {
                ancestors.push((key.position.line, key.position.column));
                find_uses(value, ancestors, uses_by_variable);
                ancestors.pop();
            }
        }
        Value::Null | Value::Unresolved(_) => {}
    }
    ancestors.pop();
}
