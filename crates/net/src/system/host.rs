//! Host information that requires a system call because it is not in `/proc`.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

/// The path with which this program was executed, or an empty path if it is unknown.
pub fn executed_path() -> &'static Path {
    // The kernel's copy of the auxiliary vector is not used, because under valgrind or another
    // loader it describes the loader, and its pointers are invalid.
    // SAFETY: getauxval takes no pointers.
    let name = unsafe { libc::getauxval(libc::AT_EXECFN) } as *const libc::c_char;
    if name.is_null() {
        return Path::new("");
    }
    // SAFETY: AT_EXECFN points to a C string on the initial stack, which is never freed.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()))
}

/// Returns the bytes available to unprivileged users and the total size of the file system that
/// contains `path`.
///
/// # Errors
/// The path does not exist or is not accessible.
pub fn disk_space(path: &Path) -> io::Result<(u64, u64)> {
    let stats = rustix::fs::statvfs(path)?;
    Ok((stats.f_bavail * stats.f_frsize, stats.f_blocks * stats.f_frsize))
}

/// Whether the system clock is synchronized, for example by NTP. The clock is not changed.
///
/// # Errors
/// The system call failed.
pub fn clock_is_synchronised() -> io::Result<bool> {
    // SAFETY: `timex` contains only integers, so zero is valid. A zero `modes` makes the call
    // read-only.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `clock` is live and writable for the length of the call.
    match unsafe { libc::adjtimex(&raw mut clock) } {
        -1 => Err(io::Error::last_os_error()),
        state => Ok(state != libc::TIME_ERROR && clock.status & libc::STA_UNSYNC == 0),
    }
}

/// The value of `CLOCK_MONOTONIC`, for comparison by other processes. `Instant` does not expose it.
pub fn monotonic_clock() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable for the duration of the call, which cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_does_not_exceed_total_size() {
        let (free, total) = disk_space(Path::new("/")).unwrap();
        assert!(free <= total && total > 0);
        assert!(disk_space(Path::new("/nowhere")).is_err());
        assert!(disk_space(Path::new("a\0b")).is_err());
    }

    #[test]
    fn clock_state_is_readable_without_privileges() {
        clock_is_synchronised().unwrap();
    }
}
