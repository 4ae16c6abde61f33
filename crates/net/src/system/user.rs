//! Dropping privileges and checking file permissions.

use std::io;
use std::path::Path;

/// Permanently switches the process to another user. Does nothing if it already runs as that user.
///
/// # Errors
/// The process is not root. Some privileges may already have been dropped, so the caller must exit.
pub fn switch_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
    let check = |result: libc::c_int| match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    if rustix::process::geteuid().as_raw() == user {
        return Ok(());
    }
    // libc applies these calls to all threads, whereas rustix would change only this one.
    // Change the user last, because changing groups requires root.
    // SAFETY: the pointer and length describe the valid slice `groups`.
    check(unsafe { libc::setgroups(groups.len(), groups.as_ptr()) })?;
    // SAFETY: `setresgid` takes no pointers.
    check(unsafe { libc::setresgid(group, group, group) })?;
    // SAFETY: `setresuid` takes no pointers.
    check(unsafe { libc::setresuid(user, user, user) })
}

/// Whether this process has write permission for the file or directory at `path`.
pub fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_paths_are_writable() {
        let dir = tempfile::tempdir().unwrap();
        assert!(is_writable(dir.path()));
        assert!(!is_writable(&dir.path().join("none")));
        assert!(!is_writable(Path::new("a\0b")));
    }
}
