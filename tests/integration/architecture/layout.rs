//! The file tree stays easy to browse, and can be installed and built as an image.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use tidegate_test_support::pages::read_page;
use tidegate_test_support::repository;

use super::source::{entry_names, rust_files};

const ROOTS: &[&str] = &["benches", "crates", "fuzz/fuzz_targets", "fuzz/src", "src", "tests"];

/// The aim is 25 entries. The margin lets a small change add a file without regrouping others.
const MAX_ENTRIES: usize = 28;

#[test]
fn source_directories_are_small() {
    let files = rust_files(ROOTS);
    let mut directories: BTreeSet<&Path> = files.iter().filter_map(|file| file.parent()).collect();
    directories.retain(|directory| entry_names(directory).len() > MAX_ENTRIES);
    assert!(
        directories.is_empty(),
        "more than {MAX_ENTRIES} entries; group related files in {directories:#?}"
    );
}

#[test]
fn paths_repeat_no_segment() {
    let mut files = rust_files(ROOTS);
    files.retain(|file| {
        let mut seen = BTreeSet::new();
        file.with_extension("").iter().any(|segment| !seen.insert(segment.to_owned()))
    });
    assert!(files.is_empty(), "paths that repeat a name: {files:#?}");
}

/// The image builds the dependencies from the manifests alone, in a layer that Docker can cache.
#[test]
fn dockerfile_copies_every_manifest() {
    let dockerfile = read_page("deploy/Dockerfile");
    for name in entry_names("crates") {
        let line = format!("COPY crates/{name}/Cargo.toml crates/{name}/");
        assert!(dockerfile.contains(&line), "deploy/Dockerfile lacks `{line}`");
    }
}

/// A published crate contains only the files in its own directory.
#[test]
fn every_crate_links_to_the_license() {
    for name in entry_names("crates") {
        let path = format!("crates/{name}/LICENSE");
        let target = fs::read_link(repository().join(&path)).ok();
        assert_eq!(target.as_deref(), Some(Path::new("../../LICENSE")), "{path}");
    }
}

/// `cargo install --git` reads every manifest outside hidden directories, and fails if several
/// packages have binaries.
#[test]
fn cargo_install_from_git_finds_one_package() {
    let mut found = Vec::new();
    let mut folders = vec![repository().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap().map(Result::unwrap) {
            let name = entry.file_name();
            let has_binary = || {
                ["src/main.rs", "src/bin", "examples"].iter().any(|path| folder.join(path).exists())
                    || fs::read_to_string(entry.path()).unwrap().contains("[[bin]]")
            };
            if name == "Cargo.toml" && has_binary() {
                found.push(entry.path());
            }
            let skipped = name == "target" || name.to_string_lossy().starts_with('.');
            if entry.file_type().unwrap().is_dir() && !skipped {
                folders.push(entry.path());
            }
        }
    }
    assert_eq!(found, [repository().join("Cargo.toml")]);
}
