//! What the system tells of this machine by calls alone, and not in `/proc`.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

/// Room on the disk under `path` for who is not root, and its size: bytes.
///
/// # Errors
/// There is no such path, or it cannot be looked at.
pub(crate) fn disk_space(path: &Path) -> io::Result<(u64, u64)> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut found = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: `path` is a live string with its end, `found` has room for the answer.
    if unsafe { libc::statvfs(path.as_ptr(), found.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call has succeeded, and so filled it in.
    let found = unsafe { found.assume_init() };
    Ok((found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize))
}

/// Whether the kernel's clock follows another one, by NTP say; it is not touched.
///
/// # Errors
/// The system does not tell.
pub(crate) fn clock_is_synchronised() -> io::Result<bool> {
    // SAFETY: all of its fields are numbers, for which zeros are values; no `modes` asks for no change.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `clock` is live and writable for the length of the call.
    match unsafe { libc::adjtimex(&raw mut clock) } {
        -1 => Err(io::Error::last_os_error()),
        state => Ok(state != libc::TIME_ERROR && clock.status & libc::STA_UNSYNC == 0),
    }
}

/// The value of `CLOCK_MONOTONIC`, for comparison by other processes. `Instant` does not expose it.
pub(crate) fn monotonic_clock() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable for the duration of the call, which cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_no_more_room_than_it_is_large() {
        let (free, all) = disk_space(Path::new("/")).unwrap();
        assert!(free <= all && all > 0);
        assert!(disk_space(Path::new("/nowhere")).is_err());
        assert!(disk_space(Path::new("a\0b")).is_err());
    }

    #[test]
    fn the_clocks_state_can_be_read_by_anybody() {
        clock_is_synchronised().unwrap();
    }
}
