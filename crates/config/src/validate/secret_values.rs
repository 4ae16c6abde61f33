//! Warnings about text that stands for a secret but is not one. No message quotes the value.

use super::Diagnostics;
use crate::file::Yaml;
use crate::schema::Kind;
use crate::schema::walk::for_each_text;

/// Warns about secrets that are probably not the intended value: placeholders from `config show`,
/// and variables in a syntax that tidegate does not substitute.
pub(super) fn check(file: &Yaml, diagnostics: &mut Diagnostics<'_>) {
    for_each_text(file, |value| {
        let is_secret = matches!(value.kind, Kind::Secret(_));
        // A lowercase password may start with `$`. `require` rejects variables in any case.
        let may_be_variable = is_secret
            && !value.keys.contains(&"require")
            && !value.text.contains(char::is_lowercase);
        if is_redacted(value.text) || is_secret && is_redacted_base64(value.text) {
            let message = "contains a placeholder from `config show` instead of the secret";
            diagnostics.warn(value.field, message, "copy the value from the original file");
        } else if may_be_variable && has_variable(value.text) {
            let message = "looks like a variable, but is used literally as the secret";
            diagnostics.warn(value.field, message, "write an environment variable as `${NAME}`");
        }
    });
}

/// Whether `text` contains `(hidden N)`, which `config show` prints in place of a secret.
pub(super) fn is_redacted(text: &str) -> bool {
    let mut rests = text.split("(hidden ").skip(1);
    rests.any(|rest| rest.split_once(')').is_some_and(|(number, _)| number.parse::<u32>().is_ok()))
}

/// Whether a word of `text` is a variable in a syntax that tidegate does not substitute.
pub(super) fn has_variable(text: &str) -> bool {
    text.split(' ').any(is_variable)
}

fn is_redacted_base64(text: &str) -> bool {
    text.strip_prefix("hidden-").is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Whether all of `word` is a variable of a shell, Kubernetes or Caddy. A name in mixed case is more
/// likely to be a random password.
fn is_variable(word: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !(name.contains(char::is_lowercase) && name.contains(char::is_uppercase))
    };
    [("$", ""), ("$(", ")"), ("%", "%"), ("{$", "}"), ("{env.", "}")]
        .into_iter()
        .filter_map(|(start, end)| word.strip_prefix(start)?.strip_suffix(end))
        .any(is_name)
}
