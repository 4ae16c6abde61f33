//! Reads this process's capabilities, and keeps them from its child processes.

use std::io;

const CAP_NET_ADMIN: u32 = 12;
const CAP_NET_RAW: u32 = 13;
/// The header of `capget(2)` and `capset(2)`: version 3, and the calling thread.
const HEADER: [u32; 2] = [0x2008_0522, 0];

/// Returns the names of the capabilities that floating IPs need and the calling thread lacks.
pub fn missing_network_capabilities() -> Vec<&'static str> {
    let (mut header, mut sets) = (HEADER, [0u32; 6]);
    // SAFETY: version 3 reads the two words of `header` and writes the six words of `sets`. After a
    // failure, the sets stay empty.
    unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()) };
    let needed = [(CAP_NET_ADMIN, "CAP_NET_ADMIN"), (CAP_NET_RAW, "CAP_NET_RAW")].into_iter();
    needed.filter(|(bit, _)| sets[0] & (1 << bit) == 0).map(|(_, name)| name).collect()
}

/// Ensures that the programs that the calling thread starts have no capabilities, even if this
/// process runs as root. Other threads are not affected. Doing this in the child would require a
/// `fork`, which can stall every thread of a large process.
///
/// # Errors
/// A sandbox forbids one of the system calls.
pub fn drop_thread_capabilities() -> io::Result<()> {
    let (mut header, sets) = (HEADER, [0u32; 6]);
    let [none, one]: [libc::c_ulong; 2] = [0, 1];
    let clear_all = libc::PR_CAP_AMBIENT_CLEAR_ALL as libc::c_ulong;
    // SAFETY: `prctl` takes no pointers here, and `capset` reads `header` and `sets`, which have the
    // sizes of version 3.
    let is_dropped = unsafe {
        // Without `no_new_privs`, root would regain all capabilities in `execve`.
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, one, none, none, none) == 0
            && libc::prctl(libc::PR_CAP_AMBIENT, clear_all, none, none, none) == 0
            // The systemd unit forbids `capset`. Only root needs it, because `execve` leaves other
            // users with just their ambient capabilities.
            && (libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) == 0
                || (libc::geteuid() != 0 && libc::getuid() != 0))
    };
    if is_dropped { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_process_has_no_capabilities_and_other_threads_keep_theirs() {
        let before = missing_network_capabilities();
        let run = || {
            drop_thread_capabilities().unwrap();
            std::process::Command::new("cat").arg("/proc/self/status").output().unwrap().stdout
        };
        let status = String::from_utf8(std::thread::spawn(run).join().unwrap()).unwrap();
        for set in ["CapPrm", "CapEff", "CapAmb"] {
            assert!(status.contains(&format!("{set}:\t0000000000000000")), "{status}");
        }
        assert_eq!(missing_network_capabilities(), before);
    }
}
