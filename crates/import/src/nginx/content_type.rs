//! The `Content-Type` of `return`, which nginx takes from the extension of the request's path.

use super::scope::{Scope, includes_types};
use crate::directive::is_listed;
use crate::matcher::Pattern;

/// The types that apply without a `types` block, each with its extensions.
const BUILT_IN: [(&str, &str); 3] =
    [("text/html", "html"), ("image/gif", "gif"), ("image/jpeg", "jpg")];
/// The text formats in the packaged `mime.types`.
const STOCK: [(&str, &str); 9] = [
    ("text/html", "html htm shtml"),
    ("text/css", "css"),
    ("text/xml", "xml"),
    ("text/plain", "txt"),
    ("application/javascript", "js"),
    ("application/json", "json"),
    ("application/atom+xml", "atom"),
    ("application/rss+xml", "rss"),
    ("image/svg+xml", "svg"),
];

/// Returns the type for the extension with which `path` ends, or else the default type.
pub(super) fn of<'a>(scope: &Scope<'a>, path: &Pattern) -> &'a str {
    let default = scope.get("default_type").map_or("text/plain", |default| default.arg(0));
    extension(path).and_then(|extension| lookup(scope, &extension)).unwrap_or(default)
}

/// Whether `path` lists several extensions, as `\.(js|css)$` does, so that no single type fits.
pub(super) fn varies(scope: &Scope<'_>, path: &Pattern) -> bool {
    let regex = path.to_regex().to_ascii_lowercase();
    let Some((_, list)) = regex.rsplit_once("\\.(") else { return false };
    list.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| lookup(scope, word).is_some())
}

fn extension(path: &Pattern) -> Option<String> {
    let regex = path.to_regex();
    let (stem, rest) = regex.rsplit_once('.')?;
    let extension = rest.trim_end_matches('$');
    // An optional letter, as in `html?`, selects another extension of the same type.
    let extension = extension.replace('?', "");
    // The name of a hidden file is not an extension.
    (!stem.ends_with("/\\")).then(|| extension.to_ascii_lowercase())
}

fn lookup<'a>(scope: &Scope<'a>, extension: &str) -> Option<&'a str> {
    let blocks = scope.all("types");
    if blocks.is_empty() {
        return find(if scope.is_fragment { &STOCK } else { &BUILT_IN }, extension);
    }
    // The last entry for an extension wins.
    blocks.iter().rev().find_map(|&block| {
        if includes_types(block) && block.block.is_empty() {
            return find(&STOCK, extension);
        }
        let entry = block.tree().into_iter().rfind(|entry| {
            entry.peek().iter().any(|listed| listed.eq_ignore_ascii_case(extension))
        })?;
        Some(entry.name.as_str())
    })
}

fn find(table: &[(&'static str, &str)], extension: &str) -> Option<&'static str> {
    table.iter().find(|(_, list)| is_listed(list, extension)).map(|(name, _)| *name)
}
