//! Embeds the commit from which the binary is built.
//!
//! This is a macro so that a commit rebuilds only the crate that calls it, which is `src/main.rs`.
//! A build script belongs to the whole package. Each time it ran again, Cargo would also compile
//! the root library, and compile and link the integration tests, end-to-end tests and benchmarks.

#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proc_macro::TokenStream;

/// Supplies the commit to a build without a repository, such as the container image.
const VARIABLE: &str = "TIDEGATE_COMMIT";
/// Number of hexadecimal digits of the commit.
const DIGITS: usize = 8;

/// Expands to the abbreviated commit as an `Option<&str>`, with `.dirty` appended if tracked files
/// have changed. The sources are `TIDEGATE_COMMIT`, the record that `cargo package` leaves, and the
/// package's Git repository, in that order.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let commit = env::var(VARIABLE).ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(|| packaged_commit(&package)).or_else(|| git_commit(&package));
    let is_valid = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
    let code = match &commit {
        Some(commit) if commit.len() > 64 || !commit.chars().all(is_valid) => format!(
            r#"compile_error!("{VARIABLE} must have at most 64 letters, digits, dots and hyphens")"#
        ),
        // Cargo rebuilds a crate when a variable or a file that it includes has changed.
        _ => {
            let include = |file: &PathBuf| format!("const _: &[u8] = include_bytes!({file:?});");
            let includes: String = head_files(&package).iter().map(include).collect();
            format!(
                "{{ const _: Option<&str> = option_env!({VARIABLE:?}); {includes} {commit:?} }}"
            )
        }
    };
    code.parse().expect("the generated code is valid")
}

fn packaged_commit(package: &Path) -> Option<String> {
    let record = fs::read_to_string(package.join(".cargo_vcs_info.json")).ok()?;
    let record: String = record.split_whitespace().collect();
    abbreviate(record.split_once(r#""sha1":""#)?.1, record.contains(r#""dirty":true"#))
}

fn git_commit(package: &Path) -> Option<String> {
    let changes = git(package, &["status", "--porcelain", "--untracked-files=no"])?;
    abbreviate(&git(package, &["rev-parse", "HEAD"])?, !changes.is_empty())
}

fn abbreviate(hash: &str, is_dirty: bool) -> Option<String> {
    Some(format!("{}{}", hash.get(..DIGITS)?, if is_dirty { ".dirty" } else { "" }))
}

/// The files that change with the current commit. The log covers a branch whose reference is packed.
fn head_files(package: &Path) -> Vec<PathBuf> {
    let branch = git(package, &["symbolic-ref", "HEAD"]);
    let names = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    let paths = names.filter_map(|name| git(package, &["rev-parse", "--git-path", name]));
    let files = paths.map(|path| package.join(path));
    files.filter(|file| file.is_file() && file.to_str().is_some()).collect()
}

/// Returns the output of a Git command. Only a repository in `package` itself is used, because one
/// further up belongs to another project.
fn git(package: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(package).args(["--no-optional-locks", "--git-dir=.git"]).args(arguments);
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_comes_only_from_a_working_repository_of_the_package() {
        let directory = tempfile::tempdir().unwrap();
        let package = directory.path();
        fs::write(package.join(".git"), "gitdir: /nonexistent").unwrap();
        assert_eq!((git_commit(package), head_files(package)), (None, Vec::new()));
        fs::remove_file(package.join(".git")).unwrap();
        if git(package, &["--version"]).is_none() {
            return;
        }

        fs::write(package.join("file"), "one").unwrap();
        git(package, &["--work-tree=.", "init"]).unwrap();
        git(package, &["add", "file"]).unwrap();
        let identity = ["-c", "user.name=test", "-c", "user.email=test@tidegate.invalid"];
        git(package, &[&identity[..], &["commit", "--no-gpg-sign", "-m", "one"]].concat()).unwrap();
        let commit = git(package, &["rev-parse", "--short=8", "HEAD"]).unwrap();
        assert_eq!(git_commit(package).as_ref(), Some(&commit));
        assert_eq!(head_files(package).len(), 3);

        fs::write(package.join("file"), "changed").unwrap();
        assert_eq!(git_commit(package), Some(commit + ".dirty"));
        fs::create_dir(package.join("vendored")).unwrap();
        assert_eq!(git_commit(&package.join("vendored")), None);
    }

    #[test]
    fn packaged_sources_name_their_commit() {
        let package = tempfile::tempdir().unwrap();
        let record = "{\n  \"git\": {\n    \"sha1\": \"0123456789abcdef\"\n  }\n}";
        fs::write(package.path().join(".cargo_vcs_info.json"), record).unwrap();
        assert_eq!(packaged_commit(package.path()).as_deref(), Some("01234567"));
    }
}
