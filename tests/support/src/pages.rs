//! The examples in the documentation.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The base rule that completes examples showing only top-level keys or rule keys.
const BASE_RULE: &str =
    "rules:\n  - name: example\n    listen: \"0.0.0.0:8080\"\n    backends: [\"127.0.0.1:8081\"]\n";

/// The paths and texts of the pages that `src/manual.rs` embeds in the binary.
pub fn manual_pages() -> &'static [(&'static str, &'static str)] {
    static PAGES: OnceLock<Vec<(&str, &str)>> = OnceLock::new();
    PAGES.get_or_init(|| {
        let mut pages = Vec::new();
        for line in read_page("src/manual.rs").lines() {
            if let Some(entry) = line.trim().strip_prefix('"') {
                let path = entry.trim_end_matches(['"', ',']);
                pages.push((path, read_page(&format!("docs/{path}.md"))));
            }
        }
        pages
    })
}

/// Reads a file of the repository. Unlike `include_str!`, this causes no rebuild after an edit.
pub fn read_page(path: &str) -> &'static str {
    let text = fs::read_to_string(crate::repository().join(path));
    text.unwrap_or_else(|error| panic!("cannot read {path}: {error}")).leak()
}

/// Every Markdown page: the README, and everything under `docs/` and `deploy/`.
pub fn all_pages() -> Vec<PathBuf> {
    let root = crate::repository();
    let mut pages = vec![root.join("README.md")];
    let mut directories = vec![root.join("docs"), root.join("deploy")];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(path);
            }
        }
    }
    pages.sort();
    pages
}

/// Returns the only example, on any page, that contains all `markers`. The file with every key and
/// the migration pages are skipped, because their examples combine many features.
#[track_caller]
pub fn example_with(markers: &[&str]) -> String {
    let mut pages = all_pages();
    let skipped = ["all-keys.md", "migrating.md", "equivalents.md"];
    pages.retain(|page| !skipped.iter().any(|name| page.ends_with(name)));
    let configs = pages.iter().flat_map(|page| examples(page)).map(|(_, text)| text);
    let mut found: Vec<_> =
        configs.filter(|text| markers.iter().all(|marker| text.contains(marker))).collect();
    assert_eq!(found.len(), 1, "expected one example with {markers:?}, found {found:#?}");
    found.remove(0)
}

/// Replaces each placeholder in order. Panics if one is missing, because the example has then changed.
#[track_caller]
pub fn substitute(example: &str, replacements: &[(&str, String)]) -> String {
    let mut text = example.to_owned();
    for (placeholder, replacement) in replacements {
        assert!(text.contains(placeholder), "{placeholder} is not in the example");
        text = text.replace(placeholder, replacement);
    }
    text
}

/// Returns the line number and complete configuration of each example on a page.
pub fn examples(page: &Path) -> Vec<(usize, String)> {
    let to_example = |(line, kind, block): (usize, String, String)| {
        Some((line, complete_config(&kind, &block)?))
    };
    fenced_blocks(page, "yaml").into_iter().filter_map(to_example).collect()
}

/// Returns the line number, the rest of the info string and the text of each fenced block in
/// `language`. A block inside a list item is returned without its indentation.
pub fn fenced_blocks(page: &Path, language: &str) -> Vec<(usize, String, String)> {
    let fence = format!("```{language}");
    let text = fs::read_to_string(page).unwrap_or_default();
    let mut blocks = Vec::new();
    let mut open_block: Option<(usize, String, String)> = None;
    let mut indent = "";
    for (i, line) in text.lines().enumerate() {
        match &mut open_block {
            None => {
                if let Some(info) = line.trim_start().strip_prefix(&*fence) {
                    indent = &line[..line.len() - line.trim_start().len()];
                    open_block = Some((i + 1, info.trim().to_owned(), String::new()));
                }
            }
            Some(_) if line.strip_prefix(indent) == Some("```") => blocks.extend(open_block.take()),
            Some((_, _, block)) => {
                *block += &format!("{}\n", line.strip_prefix(indent).unwrap_or(line))
            }
        }
    }
    assert!(open_block.is_none(), "{}: a block is not closed", page.display());
    blocks
}

/// Expands a block into a complete configuration. `yaml top` marks top-level keys, `yaml rule` marks
/// rule keys, and `yaml site` marks a file that extends the rule `web`. Returns `None` for other
/// YAML, such as a Compose file.
fn complete_config(kind: &str, block: &str) -> Option<String> {
    match kind {
        "" => block.lines().any(|line| line.starts_with("rules:")).then(|| block.to_owned()),
        "top" => Some(format!("{BASE_RULE}{block}")),
        "site" => Some(format!("{block}  - {{ name: web, listen: 8080, protocol: http }}\n")),
        "rule" => {
            Some(block.lines().fold(BASE_RULE.to_owned(), |text, line| text + "    " + line + "\n"))
        }
        other => panic!("unknown kind of block: {other}"),
    }
}
