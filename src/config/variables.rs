//! Substitutes `${NAME}` and `${NAME:-default}` in values from the process environment. `$${`
//! produces a literal `${`, and any other `$` is unchanged.

use std::ffi::OsString;

use super::error::Problem;
use super::validate::nginx_equivalent;
use super::yaml::{MAX_BYTES, SpannedNode, Value};

/// Returns the value of a variable, or `None` if it is not set.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// Substitutes all variables in the tree.
pub(super) fn fill(root: &mut SpannedNode, environment: Environment<'_>) {
    let mut left = MAX_BYTES as usize;
    fill_within(&mut left, root, environment);
}

/// `left` is the remaining byte budget for substitution.
fn fill_within(left: &mut usize, node: &mut SpannedNode, environment: Environment<'_>) {
    match &mut node.value {
        Value::List(items) => {
            items.iter_mut().for_each(|item| fill_within(left, item, environment));
        }
        Value::Map(pairs) => {
            pairs.iter_mut().for_each(|(_, value)| fill_within(left, value, environment));
        }
        Value::Scalar { text, plain } if text.contains("${") => {
            node.value = match filled(text, left, environment) {
                // An empty result, as from `key: ${NAME:-}`, is equivalent to a key without a
                // value.
                Ok(text) if text.is_empty() => Value::Null,
                Ok(text) => Value::Scalar { text, plain: *plain },
                Err(problem) => Value::Unresolved(problem),
            };
        }
        _ => {}
    }
}

fn filled(text: &str, left: &mut usize, environment: Environment<'_>) -> Result<String, Problem> {
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(found) = first(rest) {
        filled.push_str(&found.before.replace("$${", "${"));
        let value = value(found.name, found.default, environment)?;
        *left = left.checked_sub(value.len()).ok_or_else(|| {
            let message = "the expanded variables exceed the maximum file size";
            Problem::new(message, "use shorter values")
        })?;
        filled.push_str(&value);
        rest = found.after;
    }
    filled.push_str(&rest.replace("$${", "${"));
    Ok(filled)
}

/// Keeps `${NAME}` for each set variable and substitutes the defaults of the others, so that the
/// result contains no values from the environment.
pub(super) fn named(text: &str, environment: Environment<'_>) -> String {
    let mut named = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(Variable { before, name, default, after }) = first(rest) {
        named.push_str(before);
        let is_set = environment(name).is_some_and(|value| !value.is_empty());
        match default.filter(|_| !is_set) {
            Some(default) => named.push_str(&default.replace("${", "$${")),
            None => named.extend(["${", name, "}"]),
        }
        rest = after;
    }
    named + rest
}

/// A variable in a text.
pub(super) struct Variable<'t> {
    /// The unprocessed text before the variable.
    pub(super) before: &'t str,
    pub(super) name: &'t str,
    default: Option<&'t str>,
    pub(super) after: &'t str,
}

/// The first variable of `text`.
pub(super) fn first(text: &str) -> Option<Variable<'_>> {
    let mut from = 0;
    while let Some(found) = text[from..].find("${") {
        let at = from + found;
        let is_escaped = text[from..at].ends_with('$');
        if !is_escaped && let Some((name, default, after)) = variable(&text[at..]) {
            return Some(Variable { before: &text[..at], name, default, after });
        }
        from = at + 2;
    }
    None
}

/// The name, the default and what follows, when `text` begins with a variable.
fn variable(text: &str) -> Option<(&str, Option<&str>, &str)> {
    let (inside, after) = text.strip_prefix("${")?.split_once('}')?;
    let (name, default) = match inside.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (inside, None),
    };
    let letters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let valid = letters && !name.is_empty() && !name.starts_with(|c: char| c.is_ascii_digit());
    valid.then_some((name, default, after))
}

fn value(
    name: &str,
    default: Option<&str>,
    environment: Environment<'_>,
) -> Result<String, Problem> {
    let value = environment(name).map(OsString::into_string).transpose().map_err(|_| {
        Problem::new(
            format!("the variable `{name}` is not valid UTF-8"),
            "set it to a UTF-8 string",
        )
    })?;
    match (value, default) {
        (Some(value), _) if !value.is_empty() => Ok(value),
        (_, Some(default)) => Ok(default.to_owned()),
        (Some(empty), None) => Ok(empty),
        (None, None) => Err(Problem::new(
            format!("the variable `{name}` is not set"),
            match nginx_equivalent(name) {
                Some("{query}") => "set it in tidegate's environment; for the nginx variable, \
                                    write `{query}` in a redirect or header value (it includes \
                                    the `?`)"
                    .to_owned(),
                Some(ours) => format!(
                    "set it in tidegate's environment; for the nginx variable, write `{ours}` \
                     in a redirect or header value"
                ),
                None => {
                    format!("set it in tidegate's environment, or write `${{{name}:-default}}`")
                }
            },
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Result<String, String> {
        let environment = |name: &str| match name {
            "PORT" => Some("8080".into()),
            "EMPTY" => Some(OsString::new()),
            "LONG" => Some("x".repeat(1 << 20).into()),
            _ => None,
        };
        filled(text, &mut (4 << 20), &environment).map_err(|problem| problem.message)
    }

    #[test]
    fn variables_are_filled_in_and_every_other_dollar_stays() {
        for (text, filled) in [
            ("0.0.0.0:${PORT}", "0.0.0.0:8080"),
            ("${PORT}${PORT}", "80808080"),
            ("${NONE:-a}${EMPTY:-b}${PORT:-c}${NONE:-}", "ab8080"),
            ("[${EMPTY}]", "[]"),
            ("$${PORT} $PORT $$ ${ ${a b} ${1} ${", "${PORT} $PORT $$ ${ ${a b} ${1} ${"),
        ] {
            assert_eq!(of(text).as_deref(), Ok(filled), "{text}");
        }
        assert_eq!(of("a${NONE}"), Err("the variable `NONE` is not set".to_owned()));
    }

    #[test]
    fn a_text_can_name_its_variables_in_place_of_their_values() {
        let environment = |name: &str| (name == "PORT").then(|| "8080".into());
        for (text, shown) in [
            ("a:${PORT}-${PORT:-1}", "a:${PORT}-${PORT}"),
            ("${NONE:-a}${PORT}", "a${PORT}"),
            ("$${PORT} ${ ${1}", "$${PORT} ${ ${1}"),
        ] {
            assert_eq!(named(text, &environment), shown);
        }
    }

    #[test]
    fn no_file_grows_without_bound() {
        assert!(of(&"${LONG}".repeat(5)).unwrap_err().contains("exceed the maximum file size"));
    }
}
