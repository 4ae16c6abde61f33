//! The hint for a secret file that other users can read.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The command that makes the file private without making it unreadable for this process.
pub fn permissions_hint(path: &Path) -> String {
    let user = rustix::process::geteuid().as_raw();
    hint_for(path, path.metadata().map_or(user, |metadata| metadata.uid()), user)
}

/// Builds the command for a file that belongs to the user ID `owner`, if this process runs as
/// `user`.
fn hint_for(path: &Path, owner: u32, user: u32) -> String {
    let path = path.display();
    if user == owner || user == 0 {
        // This may be a command on the host, which cannot know the user of the node.
        return format!(
            "chmod 600 {path}  # if the node does not run as user {owner}, also chown the file to \
             its user (65532 in the container image)"
        );
    }
    format!(
        "chown {user} {path} && chmod 600 {path}  # as root, if the node runs as user {user}; for a \
         mounted file, use its path on the host"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_keeps_the_file_readable_for_the_node() {
        let hint = |owner, user| hint_for(Path::new("keys"), owner, user);
        for hint in [hint(1000, 1000), hint(1000, 0)] {
            assert!(hint.starts_with("chmod 600 keys  #") && hint.contains("65532"), "{hint}");
        }
        assert!(hint(1000, 65532).starts_with("chown 65532 keys && chmod 600 keys "));
    }
}
