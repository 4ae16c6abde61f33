//! Keeps a state directory out of Git. It contains private keys, and both the configuration's tree
//! and a home directory can be a repository.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use tidegate_base::common::file::{open, read_text};

use super::registry::{GIT_IGNORE, ITEMS, classify};

const EVERYTHING: &str = "*";
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Appends the missing patterns to the `.gitignore` of the state directory `dir`.
///
/// # Errors
/// The directory or that file cannot be read or written.
pub fn exclude_state(dir: &Path) -> io::Result<()> {
    let file = GIT_IGNORE.path(dir);
    let text = match open(&file).and_then(|file| read_text(file, MAX_FILE_BYTES)) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        result => result?,
    };
    let has = |pattern: &str| text.lines().any(|line| line == pattern);
    if has(EVERYTHING) {
        return Ok(());
    }
    let missing = Vec::from_iter(patterns(dir)?.into_iter().filter(|pattern| !has(pattern)));
    if missing.is_empty() {
        return Ok(());
    }
    let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options.open(file)?.write_all(format!("{separator}{}\n", missing.join("\n")).as_bytes())
}

/// The patterns for the state in `dir`. With a setting such as `state_dir: .`, the directory also
/// contains the operator's files, which must stay in Git.
fn patterns(dir: &Path) -> io::Result<Vec<String>> {
    let mut entries = fs::read_dir(dir)?.flatten();
    if entries.all(|entry| entry.file_name().to_str().and_then(classify).is_some()) {
        return Ok(vec![EVERYTHING.to_owned()]);
    }
    let mut patterns = Vec::new();
    for item in ITEMS {
        patterns.extend(["", ".*new", ".damaged*"].map(|end| format!("/{}{end}", item.name)));
    }
    Ok(patterns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_other_files_gets_a_pattern_for_each_item_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = GIT_IGNORE.path(dir.path());
        fs::write(dir.path().join("lb.yaml"), "").unwrap();
        fs::write(&file, "/target").unwrap();
        exclude_state(dir.path()).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.starts_with("/target\n") && text.contains("\n/session.key\n"), "{text}");
        assert!(!text.lines().any(|line| line == EVERYTHING), "{text}");
        exclude_state(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
}
