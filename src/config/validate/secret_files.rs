//! The hint for a secret file that other users can read.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The command that makes the file private without making it unreadable for this process.
pub(super) fn permissions_hint(path: &Path) -> String {
    let user = rustix::process::geteuid().as_raw();
    hint_for(path, path.metadata().map_or(user, |metadata| metadata.uid()), user)
}

fn hint_for(path: &Path, owner: u32, user: u32) -> String {
    let path = path.display();
    if user == owner || user == 0 {
        return format!("chmod 600 {path}");
    }
    format!("chown {user} {path} && chmod 600 {path}  # as root, if the node runs as user {user}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_keeps_the_file_readable_for_the_node() {
        let hint = |owner, user| hint_for(Path::new("keys"), owner, user);
        assert_eq!([hint(1000, 1000), hint(1000, 0)], ["chmod 600 keys"; 2]);
        assert!(hint(1000, 65532).starts_with("chown 65532 keys && chmod 600 keys "));
    }
}
