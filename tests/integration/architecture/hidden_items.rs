//! Items that are marked as hidden stay out of the library's documentation.

use super::source::{Source, sources};

/// The crates whose modules `tidegate` exports with all their items.
const EXPORTED_CRATES: &[&str] = &["base", "limits", "net"];
const HIDDEN: &str = "#[doc(hidden)]";
const ITEM_KINDS: &[&str] =
    &["struct", "enum", "trait", "type", "const", "fn", "const fn", "async fn", "mod"];

/// rustdoc ignores the attributes of a re-export when it inlines a module of another crate. The item
/// would be documented, and the next release would have to keep it.
#[test]
fn hidden_re_exports_name_hidden_definitions() {
    let mut sources = sources();
    // Deprecated aliases are released, so their visibility does not matter.
    sources.retain(|source| source.is_in(EXPORTED_CRATES) && !source.path.ends_with("/renamed.rs"));
    let mut documented = Vec::new();
    for source in &sources {
        for name in hidden_re_exports(&source.text) {
            if !sources.iter().any(|source| defines_hidden_item(source, name)) {
                documented.push(format!("{}: {name}", source.path));
            }
        }
    }
    assert!(documented.is_empty(), "add {HIDDEN} to the definitions of {documented:#?}");
}

/// The original names of the items in the hidden `pub use` declarations, other than globs.
fn hidden_re_exports(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for rest in text.split(&format!("{HIDDEN}\npub use ")).skip(1) {
        let (paths, _) = rest.split_once(';').expect("the declaration ends");
        for path in paths.split(',') {
            let path = path.split(" as ").next().unwrap_or(path);
            let name = path.rsplit([':', '{']).next().unwrap_or(path);
            names.push(name.trim_matches([' ', '\n', '}']));
        }
    }
    names.retain(|name| !["", "*"].contains(name));
    names
}

fn defines_hidden_item(source: &Source, name: &str) -> bool {
    source.text.split(HIDDEN).skip(1).any(|rest| {
        let is_attribute = |line: &&str| line.is_empty() || line.starts_with(['#', '/']);
        let declaration = rest.lines().find(|line| !is_attribute(line)).unwrap_or_default();
        ITEM_KINDS.iter().any(|kind| {
            let after_name = declaration.strip_prefix(&format!("pub {kind} {name}"));
            after_name.is_some_and(|text| text.starts_with([' ', '(', '<', ':', ';']))
        })
    })
}
