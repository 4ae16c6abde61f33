//! Checks that the node can store certificates in its state directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tidegate_net::is_writable;

use crate::doctor::{Finding, shell_quote};

/// Reports a `state_dir` in which the node `node_pid`, or else this process, cannot create files.
pub(super) fn check(state_dir: &Path, node_pid: Option<u32>) -> Option<Finding> {
    let own_user = user_of("self");
    let node_user = node_pid.and_then(|pid| user_of(&pid.to_string())).or(own_user);
    let state_dir = std::path::absolute(state_dir).ok()?;
    let store = state_dir.join("acme");
    // The node creates missing directories.
    let (existing, metadata) =
        store.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)))?;
    let can_write = match node_user {
        // This process cannot test another user's access, so it relies on the permission bits.
        Some(user) if node_user != own_user => mode_allows(user, metadata.uid(), metadata.mode()),
        _ => is_writable(existing),
    };
    let (path, dir) =
        (existing.display().to_string(), shell_quote(&state_dir.display().to_string()));
    let (measured, fix, command) = if !metadata.is_dir() {
        let command = format!("ls -ld {}", shell_quote(&path));
        (format!("{path} is not a directory"), "Move the file, or change `state_dir`", command)
    } else if !can_write {
        let user = node_user.map_or("tidegate".to_owned(), |user| user.to_string());
        (
            format!("user {user} cannot write {path}"),
            "Give the directory to the node's user, on a file system that is not read-only",
            format!("mkdir -p {dir} && chown -R {user} {dir} && chmod -R u+rwX {dir}"),
        )
    } else {
        return None;
    };
    Some(Finding {
        measured,
        needed: "a writable `state_dir`".to_owned(),
        why: format!("the node cannot store its ACME account and certificates. {fix}"),
        command,
        ..Finding::default()
    })
}

/// Whether the permission bits can let `user` create files. Group membership is assumed, so that
/// only certain failures are reported.
pub(super) fn mode_allows(user: u32, owner: u32, mode: u32) -> bool {
    let has = |bits: u32| mode & bits == bits;
    // Creating a file needs write and search permission (octal 3). Root needs neither.
    user == 0 || if user == owner { has(0o300) } else { has(0o030) || has(0o003) }
}

/// The effective user ID of a process in `/proc`.
fn user_of(process: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().nth(1)?.parse().ok()
}
