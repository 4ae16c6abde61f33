//! The file descriptor limit and table of the process.

use std::io;

/// Raises the soft `RLIMIT_NOFILE` to the hard limit and returns it. Only programs that use
/// `select` need a low soft limit. This affects the entire process, so libraries should not call
/// it.
///
/// # Errors
/// The limit cannot be read or changed.
pub fn raise_descriptor_limit() -> io::Result<u64> {
    let mut limit = descriptor_limit()?;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is a live rlimit; the call only reads it.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limit.rlim_max)
}

/// Grows the process's descriptor table to `count` entries in one step. Otherwise the kernel doubles
/// it on demand, and each doubling blocks a multithreaded process for about 10 ms.
///
/// # Errors
/// `count` exceeds the descriptor limit.
#[cfg(feature = "node")]
pub fn grow_descriptor_table(count: u32) -> io::Result<()> {
    let last = i32::try_from(count.saturating_sub(1)).map_err(io::Error::other)?;
    rustix::io::fcntl_dupfd_cloexec(io::stderr(), last)?;
    Ok(())
}

/// Returns the soft and hard `RLIMIT_NOFILE`.
pub(super) fn descriptor_limit() -> io::Result<libc::rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a live, writable rlimit for the length of the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        let limit = raise_descriptor_limit().unwrap();
        assert!(limit > 128);
        assert_eq!(raise_descriptor_limit().unwrap(), limit);
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        let soft: u64 = line.split_whitespace().nth(3).unwrap().parse().unwrap();
        assert_eq!(soft, limit);
    }

    #[cfg(feature = "node")]
    #[test]
    fn descriptor_table_stays_grown() {
        let count = raise_descriptor_limit().unwrap().min(4096) as u32;
        grow_descriptor_table(count).unwrap();
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u32>().unwrap() >= count, "{size}");
    }
}
