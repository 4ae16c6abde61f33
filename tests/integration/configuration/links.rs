//! Links between pages point to existing files and headings.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::root;

/// The lines of a page outside code blocks, as (line number, text).
fn prose_lines(page: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(page).unwrap();
    let mut fenced = false;
    let mut prose = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            prose.push((number, line.to_owned()));
        }
    }
    prose
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut anchors = Vec::new();
    for (_, line) in prose_lines(page) {
        let heading = line.trim_start_matches('#');
        if !line.starts_with('#') || !heading.starts_with(' ') {
            continue;
        }
        let anchor = anchor(heading.trim());
        let duplicates = seen.entry(anchor.clone()).or_default();
        anchors.push(if *duplicates == 0 { anchor } else { format!("{anchor}-{duplicates}") });
        *duplicates += 1;
    }
    anchors
}

/// Converts a heading to its GitHub anchor: lowercase, without punctuation, and with hyphens.
fn anchor(heading: &str) -> String {
    let kept = heading
        .chars()
        .filter(|character| character.is_alphanumeric() || " -_".contains(*character));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// The links of a page, as (line number, target).
fn links(page: &Path) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in prose_lines(page) {
        // Every other piece is code.
        let text: String = line.split('`').step_by(2).collect();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        links.extend(targets.map(|target| (number, target.to_owned())));
    }
    links
}

/// Returns the reason why the link from `page` to `target` is broken, if it is.
fn link_error(page: &Path, target: &str) -> Option<&'static str> {
    let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
    let target_file = match path {
        "" => page.to_owned(),
        _ => page.parent().unwrap().join(path),
    };
    if !target_file.exists() {
        return Some("there is no such file");
    }
    let found =
        fragment.is_empty() || anchors(&target_file).iter().any(|anchor| anchor == fragment);
    (!found).then_some("the page has no such heading")
}

/// Adds all pages below `folder`.
fn add_pages(folder: &Path, pages: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            add_pages(&path, pages);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
}

#[test]
fn all_links_point_to_existing_files_and_headings() {
    let mut pages = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"]
        .map(|page| root().join(page))
        .to_vec();
    for folder in ["benches", "docs", "deploy"] {
        add_pages(&root().join(folder), &mut pages);
    }
    let (mut count, mut errors) = (0, Vec::new());
    for page in &pages {
        let name = page.strip_prefix(root()).unwrap().display();
        for (line, target) in links(page) {
            if target.contains("://") {
                continue;
            }
            count += 1;
            let error = link_error(page, &target);
            errors.extend(error.map(|error| format!("{name}:{line}: {target}: {error}")));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 100, "only {count} links were found; has their syntax changed?");
}

#[test]
fn anchors_match_github() {
    for (heading, expected) in [
        ("Who may ask", "who-may-ask"),
        ("`state_dir` and `cluster.keys`", "state_dir-and-clusterkeys"),
        ("HTTP/2, gRPC – and TLS?", "http2-grpc--and-tls"),
    ] {
        assert_eq!(anchor(heading), expected);
    }
}
