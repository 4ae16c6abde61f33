//! Removes secrets from errors and warnings, which reach logs, events and the admin API.
//!
//! Any parser may quote its input, and a secret can be written under any key by mistake. So the
//! secrets are collected from the whole document and masked in the finished messages.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Source;
use crate::base::redact::{MASK, Syntax, secret_parameters, userinfo};
use crate::base::secrecy::{looks_secret, names_secret};
use crate::config::fault::Fault;
use crate::config::yaml::{SpannedNode, Value};
use crate::config::{joined, variables};

/// Secrets are indexed by this many leading bytes. Shorter ones would match ordinary words.
const PREFIX: usize = 4;

/// Maximum number of delimiters at which a password is also masked in part.
const MAX_DELIMITERS: usize = 8;

/// Variables whose names end like this locate a secret rather than contain it.
const LOCATIONS: [&str; 8] = ["FILE", "PATH", "DIR", "URL", "URI", "HOST", "PORT", "ADDR"];

/// Text that marks a whole value as a private key, as base64-encoded PEM or as an htpasswd line.
const MARKERS: [&str; 9] = [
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
pub(in crate::config) struct Redactor {
    source: Source,
    secrets: OnceCell<Secrets>,
}

impl Redactor {
    pub(in crate::config) fn new(source: Source) -> Self {
        Redactor { source, secrets: OnceCell::new() }
    }

    pub(in crate::config) fn mask_in(&self, error: &mut Fault) {
        let secrets = self.secrets.get_or_init(|| Secrets::of(&self.source));
        for text in [&mut error.field, &mut error.what, &mut error.remedy] {
            *text = secrets.mask(text);
        }
    }
}

/// The secrets of a configuration, in lower case, with their replacements.
#[derive(Default)]
struct Secrets(HashMap<[u8; PREFIX], BTreeMap<String, String>>);

impl Secrets {
    fn of(source: &Source) -> Secrets {
        let mut secrets = Secrets::default();
        // Syntax errors do not quote values.
        let Ok((mut tree, _)) = joined::parse(source.texts()) else { return secrets };
        let used = RefCell::new(BTreeSet::new());
        variables::fill(&mut tree, &|name| {
            used.borrow_mut().insert(name.to_owned());
            source.variable(name)
        });
        secrets.collect(&tree, "");
        for name in used.into_inner() {
            let is_location = LOCATIONS.iter().any(|end| name.to_ascii_uppercase().ends_with(end));
            let value = source.variable(&name).filter(|_| names_secret(&name) && !is_location);
            if let Some(value) = value {
                secrets.add(value.to_string_lossy().trim(), format!("${{{name}}}"));
            }
        }
        secrets
    }

    /// `key` is the name under which `node` is written.
    fn collect(&mut self, node: &SpannedNode, key: &str) {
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
            Value::Null | Value::Unfilled(_) => {}
        }
    }

    fn collect_value(&mut self, value: &str, key: &str) {
        for range in userinfo(value, Syntax::Malformed) {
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
        let is_marked = MARKERS.iter().any(|marker| value.contains(marker));
        if is_marked || names_secret(key) && looks_secret(value) {
            self.add(value, MASK.to_owned());
        }
    }

    fn add(&mut self, secret: &str, replacement: String) {
        let escaped: String = secret.chars().flat_map(char::escape_debug).collect();
        for form in [secret, &escaped].map(str::to_ascii_lowercase) {
            if let Some(prefix) = form.as_bytes().first_chunk() {
                self.0.entry(*prefix).or_default().insert(form, replacement.clone());
            }
        }
    }

    fn mask(&self, message: &str) -> String {
        let lower = message.to_ascii_lowercase();
        let (mut masked, mut copied) = (String::new(), 0);
        for (start, _) in message.char_indices() {
            if start >= copied
                && let Some((length, replacement)) = self.longest_at(&lower[start..])
            {
                masked.extend([&message[copied..start], replacement]);
                copied = start + length;
            }
        }
        masked + &message[copied..]
    }

    /// The length and the replacement of the secret that `text` starts with. A long value is quoted
    /// only in part, followed by an ellipsis.
    fn longest_at(&self, text: &str) -> Option<(usize, &str)> {
        let candidates = self.0.get(text.as_bytes().first_chunk::<PREFIX>()?)?;
        let matches = candidates.iter().filter_map(|(secret, replacement)| {
            let same = text.chars().zip(secret.chars()).take_while(|(a, b)| a == b);
            let length: usize = same.map(|(character, _)| character.len_utf8()).sum();
            let is_match = length == secret.len() || text[length..].starts_with('…');
            is_match.then_some((length, replacement.as_str()))
        });
        matches.max_by_key(|(length, _)| *length)
    }
}
