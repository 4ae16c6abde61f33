//! Reads the source files of the product.

use std::fs;
use std::path::{Path, PathBuf};

use tidegate_test_support::repository;

/// The crate in `src`. The other crates go by the names of their directories under `crates`.
pub(super) const ROOT_CRATE: &str = "tidegate";

pub(super) struct Source {
    /// The path from the root of the repository.
    pub(super) path: String,
    pub(super) text: String,
}

impl Source {
    /// Numbered lines of code, excluding comments and the inline test module.
    pub(super) fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines: Vec<&str> = self.text.lines().collect();
        let tests_start = lines.windows(2).position(|pair| {
            pair[0] == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{')
        });
        (1..)
            .zip(lines)
            .take(tests_start.unwrap_or(usize::MAX))
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The file's module path, which starts with its crate.
    pub(super) fn module(&self) -> Vec<String> {
        let (directory, file) = self.path.split_once("src/").unwrap();
        let crate_name = directory.split('/').nth(1).unwrap_or(ROOT_CRATE);
        let mut module = vec![crate_name.to_owned()];
        module.extend(file.trim_end_matches(".rs").split('/').map(str::to_owned));
        module.pop_if(|last| last == "mod" || last == "lib");
        module
    }

    /// Whether the file belongs to one of `modules`, such as `proxy` or `base::health`.
    pub(super) fn is_in(&self, modules: &[&str]) -> bool {
        let path = self.module().join("::") + "::";
        modules.iter().any(|module| path.starts_with(&format!("{module}::")))
    }
}

/// Reads all Rust files of the product except for test files, sorted by path.
pub(super) fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    for file in rust_files(&["crates", "src"]) {
        if file.iter().any(|segment| segment == "tests" || segment == "tests.rs") {
            continue;
        }
        let text = fs::read_to_string(repository().join(&file)).unwrap();
        found.push(Source { path: file.display().to_string(), text });
    }
    found
}

/// The sorted paths of the Rust files below `roots`, relative to the repository.
pub(super) fn rust_files(roots: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut stack: Vec<PathBuf> = roots.iter().map(PathBuf::from).collect();
    while let Some(path) = stack.pop() {
        if repository().join(&path).is_dir() {
            stack.extend(entry_names(&path).iter().map(|name| path.join(name)));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found.sort();
    assert!(found.len() > 10, "the sources were not found");
    found
}

/// The names in a directory of the repository, except for hidden files such as those of editors.
pub(super) fn entry_names(directory: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(repository().join(directory)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| !name.starts_with('.')).collect()
}
