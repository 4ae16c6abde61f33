//! Warnings about other proxies' syntax in values that tidegate accepts and uses literally.

mod log_output;

use tidegate_http::template::Template;

use super::Diagnostics;
use crate::error::{Problem, quote};
use crate::file::Yaml;
use crate::hints::placeholders::{self, Context, Placeholder, Syntax};
use crate::schema::Kind;
use crate::schema::walk::{TextValue, for_each_text};

/// Maximum number of placeholders that one hint lists.
const MAX_LISTED: usize = 8;

/// Warns about values that contain another proxy's syntax, such as nginx's `$host`, at most
/// once per value. A redirect that is invalid anyway gets its hint in an error instead, because
/// warnings are not shown for an invalid configuration.
pub(super) fn check(file: &Yaml, diagnostics: &mut Diagnostics<'_>) {
    for_each_text(file, |value| {
        let Some(context) = value_context(&value) else { return };
        let is_rejected = context == Context::Redirect && !is_valid_template(value.text, context);
        let problem = check_placeholders(value.text, context, is_rejected)
            .or_else(|| check_special_value(&value));
        let Some(mut problem) = problem else { return };
        if value.keys == ["access_log", "add_fields"] {
            problem.hint += "; to log a header, write `{header:NAME}` or `{response_header:NAME}`";
        }
        match is_rejected {
            true => diagnostics.error(value.field, problem.message, problem.hint),
            false if value.keys.contains(&"match") => {
                diagnostics.dead_condition(value.field, problem)
            }
            false => diagnostics.warn(value.field, problem.message, problem.hint),
        }
    });
}

/// Classifies how a value is used, which determines what syntax is suspicious in it. Returns
/// `None` for secrets, which are not scanned.
fn value_context(value: &TextValue<'_>) -> Option<Context> {
    Some(match (value.kind, value.keys) {
        (Kind::Secret(_), _) => return None,
        // Its parser rejects other proxies' variables.
        (_, [.., "auth", "sign_in"]) => return None,
        (Kind::Path, _) => Context::File,
        (_, [.., "redirect", "to"] | [.., "routes", "rewrite"]) => Context::Redirect,
        (_, [.., "request_headers" | "response_headers" | "by_status", "set" | "add"]) => {
            Context::Header
        }
        (_, ["access_log", "add_fields"] | [.., "replace", "with"] | [.., "hash_by"]) => {
            Context::Header
        }
        (_, [.., "rewrite_prefix"]) => Context::Rewrite,
        (_, [.., "match" | "skip" | "unless", "path" | "path_prefix"] | [.., "strip_prefix"]) => {
            Context::PathMatch
        }
        _ => Context::Literal,
    })
}

/// Describes another proxy's placeholder in `text`, such as nginx's `$host`, with a hint.
/// `is_rejected` says whether the value is an error instead of being used literally.
fn check_placeholders(text: &str, context: Context, is_rejected: bool) -> Option<Problem> {
    let found = placeholders::find(text, context);
    let first = found.first()?;
    // Report a placeholder that has no equivalent first: it decides how the value is fixed.
    let reported = found.iter().find(|item| item.equivalent.is_none()).unwrap_or(first);
    let token = match reported.syntax {
        // This may be part of a credential that only looks like a variable.
        Syntax::CustomVariable if context == Context::Header => "a `$name` in the value".to_owned(),
        _ if context == Context::Header
            && !placeholders::is_known(&text[reported.range.clone()]) =>
        {
            "part of the value".to_owned()
        }
        _ => quote(&text[reported.range.clone()]),
    };
    let effect = if is_rejected { "is not supported" } else { "is used literally" };
    let message = format!("{token} looks like {}, but {effect}", reported.syntax.description());
    let hint = match (context, reported.syntax) {
        (_, Syntax::Capture) => {
            "write `{1}` for the first group of the route's `path_regex`, in `rewrite`, `redirect` \
             or a header value"
                .to_owned()
        }
        (Context::Header, _) if text.contains("$proxy_add_x_forwarded_for") => {
            "remove this header, because tidegate sets X-Forwarded-For itself".to_owned()
        }
        (Context::Redirect | Context::Header, _) => replacement_hint(text, &found, context)
            .unwrap_or_else(|| {
                "write a fixed value, or use the placeholders `{scheme}`, `{host}`, `{path}`, \
                 `{query}`, `{client}`, `{identity}` and `{request_id}`"
                    .to_owned()
            }),
        (Context::Rewrite, _) => {
            "write only the new prefix; the rest of the path and the query are kept".to_owned()
        }
        (Context::PathMatch, _) => {
            "write a fixed path, or match with `path_prefix` or `path_regex`".to_owned()
        }
        (Context::File, _) => {
            "write a fixed path; an environment variable is written `${NAME}`".to_owned()
        }
        (Context::Literal, _) => {
            "write a fixed value; placeholders work only in templates, such as `rewrite`, \
             `redirect`, `request_headers` and `response_headers`"
                .to_owned()
        }
    };
    Some(Problem::new(message, hint))
}

/// Suggests tidegate's placeholders in place of the foreign ones in `found`. Returns `None`
/// unless each has an equivalent and the resulting template is valid.
fn replacement_hint(text: &str, found: &[Placeholder], context: Context) -> Option<String> {
    let (mut fixed, mut literal, mut end) = (String::new(), String::new(), 0);
    for item in found {
        let before = &text[end..item.range.start];
        literal += before;
        fixed.extend([before, item.equivalent?]);
        end = item.range.end;
    }
    literal += &text[end..];
    fixed += &text[end..];
    if !is_valid_template(&fixed, context) {
        return None;
    }
    // The text around the placeholders is repeated only if it cannot contain a credential.
    let may_be_secret = match context {
        Context::Redirect => literal.contains(['@', '=']),
        _ => literal.contains(char::is_alphanumeric),
    };
    let is_printable =
        fixed.len() <= 200 && fixed.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    // Directly after a `?`, `{query}` adds no separator, so it is an exact equivalent there.
    let adds_separator = found.iter().any(|item| {
        placeholders::is_bare_query(&text[item.range.clone()])
            && !text[..item.range.start].ends_with('?')
    });
    let note = match adds_separator {
        true => "; unlike the original, `{query}` includes the leading `?` (`&` after a parameter)",
        false => "",
    };
    if is_printable && !may_be_secret {
        return Some(format!("write `{fixed}` in quotes{note}"));
    }
    let pairs = found.iter().take(MAX_LISTED).map(|item| {
        format!(
            "{} with `{}`",
            quote(&text[item.range.clone()]),
            item.equivalent.unwrap_or_default()
        )
    });
    Some(format!("replace {}{note}", pairs.collect::<Vec<_>>().join(", ")))
}

fn is_valid_template(text: &str, context: Context) -> bool {
    match context {
        Context::Redirect => Template::parse_redirect(text).is_ok(),
        _ => Template::parse_edit(text).is_ok(),
    }
}

/// Detects values that have a special meaning for the same setting in another proxy, such as
/// `*` in a path or `_` as a host.
fn check_special_value(value: &TextValue<'_>) -> Option<Problem> {
    let text = value.text;
    match value.keys {
        ["access_log", "add_fields"] if text.starts_with("header:") => {
            Some(Problem::new("is logged literally", "add braces and quotes"))
        }
        [.., "access_log", "output"] => log_output::check(text),
        [.., "match" | "skip" | "unless", "path" | "path_prefix"] | [.., "strip_prefix"]
            if text.contains('*') =>
        {
            let key = if value.keys.ends_with(&["strip_prefix"]) { "strip" } else { "path" };
            let prefix = ["(.*)", ".*", "**", "*"].iter().find_map(|end| text.strip_suffix(end));
            let prefix = prefix.filter(|prefix| !prefix.contains('*'));
            let hint = match prefix.map(|prefix| prefix.trim_end_matches('/')) {
                Some("") => format!("write `{key}_prefix: /`"),
                Some(prefix) => format!("write {}", quote(&format!("{key}_prefix: {prefix}"))),
                None => "match with `path_regex`".to_owned(),
            };
            Some(Problem::new("`*` is not a wildcard here, and matches only itself", hint))
        }
        [.., "path_regex"] if text.starts_with("~ ") || text.starts_with("~* ") => {
            Some(Problem::new(
                "`~` looks like an nginx location modifier, but is part of the regex",
                "remove it; start the regex with `(?i)` to ignore case",
            ))
        }
        [.., "replace", "regex"] if text.starts_with("~^") || text.starts_with("~*") => {
            Some(Problem::new(
                "`~` looks like nginx's regex modifier, but is part of the regex",
                "remove the modifier; start the regex with `(?i)` to ignore case",
            ))
        }
        [.., "match", "host"] | [.., "certificates" | "routes", "server_name"] if text == "_" => {
            Some(Problem::new(
                "`_` looks like nginx's catch-all server name, but matches only that name",
                "write the real name; requests for other names use the rule's own settings",
            ))
        }
        _ => None,
    }
}
