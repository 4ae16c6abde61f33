//! The file descriptors of another process.

use std::{fs, ptr};

pub(crate) fn count_open(pid: u32) -> u64 {
    fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count() as u64
}

/// Changes the soft limit, and returns the previous one. With a limit of 3, every open fails with
/// `EMFILE`.
pub(crate) fn set_limit(pid: u32, limit: u64) -> u64 {
    let (pid, mut old) = (pid as libc::pid_t, libc::rlimit { rlim_cur: 0, rlim_max: 0 });
    // SAFETY: `old` outlives the call, and no new limit is passed.
    assert_eq!(unsafe { libc::prlimit(pid, libc::RLIMIT_NOFILE, ptr::null(), &mut old) }, 0);
    let new = libc::rlimit { rlim_cur: limit, ..old };
    // SAFETY: `new` outlives the call, and the old limit is not requested.
    assert_eq!(unsafe { libc::prlimit(pid, libc::RLIMIT_NOFILE, &new, ptr::null_mut()) }, 0);
    old.rlim_cur
}
