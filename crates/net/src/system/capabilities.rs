//! Reads this process's capabilities, and keeps them from its child processes.

use std::io;

use rustix::process::{geteuid, getuid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

/// Returns the names of the capabilities that floating IPs need and the calling thread lacks.
pub fn missing_network_capabilities() -> Vec<&'static str> {
    let effective =
        thread::capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
    let needed =
        [(CapabilitySet::NET_ADMIN, "CAP_NET_ADMIN"), (CapabilitySet::NET_RAW, "CAP_NET_RAW")];
    needed.into_iter().filter(|(bit, _)| !effective.contains(*bit)).map(|(_, name)| name).collect()
}

/// Ensures that the programs that the calling thread starts have no capabilities, even if this
/// process runs as root. Other threads are not affected. Doing this in the child would require a
/// `fork`, which can stall every thread of a large process.
///
/// # Errors
/// A sandbox forbids one of the system calls.
pub fn drop_thread_capabilities() -> io::Result<()> {
    // Without `no_new_privs`, root would regain all capabilities in `execve`.
    thread::set_no_new_privs(true)?;
    thread::clear_ambient_capability_set()?;
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
    match thread::set_capabilities(None, sets) {
        // The systemd unit forbids `capset`. Only root needs it, because `execve` leaves other
        // users with just their ambient capabilities.
        Err(error) if geteuid().is_root() || getuid().is_root() => Err(error.into()),
        _ => Ok(()),
    }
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
