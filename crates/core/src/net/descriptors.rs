//! The file descriptor limit and the number of connections that it allows.

use std::io;

/// File descriptors reserved for listeners, epoll, logs, gossip, health checks and the admin API.
const RESERVED_DESCRIPTORS: u64 = 128;

/// Raises the soft `RLIMIT_NOFILE` to the hard limit and returns it. Only programs that use
/// `select` need a low soft limit. This affects the entire process, so libraries should not call
/// it.
///
/// # Errors
/// The limit cannot be read or changed.
pub fn raise_descriptor_limit() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a live, writable rlimit for the length of the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is a live rlimit; the call only reads it.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limit.rlim_max)
}

/// Returns the number of proxied connections that fit into `descriptors`. Each needs two: one for
/// the client and one for the backend.
pub fn connections_for(descriptors: u64) -> u64 {
    descriptors.saturating_sub(RESERVED_DESCRIPTORS) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        let limit = raise_descriptor_limit().unwrap();
        assert!(limit > RESERVED_DESCRIPTORS);
        assert_eq!(raise_descriptor_limit().unwrap(), limit);
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
        let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
        let soft: u64 = line.split_whitespace().nth(3).unwrap().parse().unwrap();
        assert_eq!(soft, limit);
    }

    #[test]
    fn each_connection_needs_two_descriptors() {
        assert_eq!(connections_for(20_128), 10_000);
        assert_eq!(connections_for(10), 0);
    }
}
