//! `set-path`, `replace-path`, `replace-uri` and `reqrep`.

use serde_json::{Value, json};

use crate::matcher::{Pattern, escape, is_plain_path};

/// The usual starts of a `reqrep` expression, which capture the method.
const METHODS: [&str; 4] = ["^([^ :]*) ", "^([^ ]*) ", "^([^ :]+) ", "^([^ ]+) "];

/// A change to the paths that match a pattern.
pub(super) enum Rewrite {
    /// Replaces the text with which the path starts.
    Prefix { from: String, to: String },
    /// Replaces the whole path with a template, which may use the groups of the pattern.
    Whole(Pattern, String),
}

/// Translates an action into rewrites, of which the first that matches applies.
pub(super) fn parse(verb: &str, words: &[&str]) -> Option<Vec<Rewrite>> {
    match (verb, words) {
        ("set-path", [format]) => set_path(format),
        ("replace-path", [regex, to]) => with_rest(regex, to, 1).or_else(|| whole(regex, to)),
        ("replace-uri" | "replace-pathq", [regex, to]) => with_rest(regex, to, 1),
        ("reqrep", [regex, to]) => {
            // This form captures the leading slash together with the method.
            if let Some(rest) = regex.strip_prefix("^([^ ]* /)") {
                return with_rest(&format!("/{rest}"), &format!("/{}", to.strip_prefix("\\1")?), 2);
            }
            let regex = METHODS.iter().find_map(|start| regex.strip_prefix(start))?;
            with_rest(regex, to.strip_prefix("\\1 ")?, 2)
        }
        _ => None,
    }
}

impl Rewrite {
    pub(super) fn pattern(&self) -> Pattern {
        match self {
            Rewrite::Prefix { from, .. } => Pattern::path_prefix(from, false),
            Rewrite::Whole(pattern, _) => pattern.clone(),
        }
    }

    /// Returns the settings for a route whose `path` lies within the pattern. A prefix in `path`
    /// becomes an equivalent expression if the settings need a capture.
    pub(super) fn settings(&self, path: &mut Pattern) -> Option<Value> {
        let (from, to) = match self {
            Rewrite::Whole(pattern, to) => {
                return (path == pattern || !to.contains('{')).then(|| json!({ "rewrite": to }));
            }
            Rewrite::Prefix { from, to } => (from, to),
        };
        match (from.strip_suffix('/'), to.strip_suffix('/'), &*path) {
            (Some(""), Some(to), _) => Some(json!({ "rewrite": format!("{to}{{path}}") })),
            (Some(from), Some(""), _) => Some(json!({ "strip_prefix": from })),
            (Some(from), Some(to), _) => {
                Some(json!({ "strip_prefix": from, "rewrite_prefix": to }))
            }
            (.., Pattern::Exact(text)) => {
                Some(json!({ "rewrite": format!("{to}{}", text.strip_prefix(from)?) }))
            }
            (.., Pattern::Prefix { text, ignore_case: false }) => {
                let target = format!("{to}{}{{1}}", text.strip_prefix(from)?);
                *path = Pattern::regex(&format!("^{}(.*)", escape(text)), false)?;
                Some(json!({ "rewrite": target }))
            }
            _ => None,
        }
    }
}

fn set_path(format: &str) -> Option<Vec<Rewrite>> {
    if is_plain_path(format) {
        return Some(vec![Rewrite::Whole(Pattern::Any, format.to_owned())]);
    }
    if let Some(prefix) = format.strip_suffix("%[path]") {
        return replace_start("", prefix);
    }
    let (before, arguments) = format.strip_suffix(")]")?.split_once("%[path,regsub(^")?;
    let (from, to) = arguments.trim_end_matches(",g").split_once(',')?;
    if !before.is_empty() || to.contains(',') {
        return None;
    }
    replace_start(from, to)
}

/// Recognizes an expression that ends by capturing the rest of the path, with a replacement that
/// ends with that capture. The expression's groups count from `first_group`.
fn with_rest(regex: &str, to: &str, first_group: usize) -> Option<Vec<Rewrite>> {
    let regex = regex.trim_start_matches('^').trim_end_matches('$');
    let last_group = (first_group + regex.matches('(').count()).checked_sub(1)?;
    let to = to.strip_suffix(&format!("\\{last_group}"))?;
    match regex.strip_suffix("(/.*)") {
        Some(start) => replace_start(&format!("{start}/"), &format!("{to}/")),
        None => replace_start(regex.strip_suffix("(.*)")?, to),
    }
}

/// Replaces a start of the path that is literal, apart from an optional final slash.
fn replace_start(regex: &str, to: &str) -> Option<Vec<Rewrite>> {
    let regex = regex.replace("\\/", "/");
    let before_slash = ["/?", "(/)?", "[/]?"].iter().find_map(|end| regex.strip_suffix(end));
    let from = before_slash.unwrap_or(&regex);
    if from.replace("\\.", "").contains(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c))
    {
        return None;
    }
    let from = from.replace('\\', "");
    let mut pairs = Vec::new();
    if before_slash.is_some() {
        pairs.push((format!("{from}/"), to.to_owned()));
    } else if !from.ends_with('/') && !to.ends_with('/') {
        pairs.push((format!("{from}/"), format!("{to}/")));
    }
    // HAProxy turns `/appx` into the invalid path `x`. Sending `/x` could bypass a denial of `/app/x`.
    let mut bare = None;
    if !from.is_empty() && to.is_empty() {
        bare = Some(Rewrite::Whole(Pattern::Exact(from), "/".to_owned()));
    } else if !from.is_empty() {
        pairs.push((from, to.to_owned()));
    }
    let is_valid = !pairs.is_empty()
        && pairs.iter().all(|(from, to)| is_plain_path(from) && is_plain_path(to));
    is_valid.then(|| {
        pairs.into_iter().map(|(from, to)| Rewrite::Prefix { from, to }).chain(bare).collect()
    })
}

fn whole(regex: &str, to: &str) -> Option<Vec<Rewrite>> {
    let pattern = Pattern::regex(regex, false)?;
    let (mut template, mut sample) = (to.to_owned(), to.to_owned());
    for group in 1..=pattern.groups().min(9) {
        template = template.replace(&format!("\\{group}"), &format!("{{{group}}}"));
        sample = sample.replace(&format!("\\{group}"), "a");
    }
    is_plain_path(&sample).then(|| vec![Rewrite::Whole(pattern, template)])
}
