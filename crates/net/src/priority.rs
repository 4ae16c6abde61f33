//! Thread scheduling priority, which matters when all CPUs are busy.

use std::io;

/// A nice value near the highest priority that normal time-sharing scheduling allows.
const HIGH_PRIORITY_NICE: i32 = -19;
/// A nice value that gives a thread about twice the CPU share of a worker.
const MODERATE_PRIORITY_NICE: i32 = -3;
/// A nice value that still gives a thread about 10% of a saturated CPU.
const LOW_PRIORITY_NICE: i32 = 10;

/// Raises the priority of the calling thread and of threads that it later spawns. Use it for light,
/// latency-sensitive work. Real-time scheduling is avoided, because a thread that spins on a lock
/// would never yield the CPU.
///
/// # Errors
/// The process lacks `CAP_SYS_NICE` and `RLIMIT_NICE` is too low. The priority is unchanged.
pub fn raise_thread_priority() -> io::Result<()> {
    set_nice(HIGH_PRIORITY_NICE)
}

/// Gives the calling thread a priority slightly above that of the workers, if it is allowed to.
pub fn moderate_thread_priority() {
    let _ = set_nice(MODERATE_PRIORITY_NICE);
}

/// Gives the calling thread the priority of the process's main thread, which the workers have too.
pub fn reset_thread_priority() {
    // SAFETY: `getpriority` takes no pointers, and cannot fail for this process. On Linux, the
    // process ID selects the main thread.
    let nice = unsafe { libc::getpriority(libc::PRIO_PROCESS, std::process::id()) };
    let _ = set_nice(nice);
}

/// Lowers the priority of the calling thread, so that background work does not delay traffic.
pub fn lower_thread_priority() {
    // Lowering the priority needs no privileges.
    let _ = set_nice(LOW_PRIORITY_NICE);
}

fn set_nice(nice: i32) -> io::Result<()> {
    // SAFETY: `setpriority` takes no pointers. On Linux, 0 selects the calling thread.
    let result = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn current_nice() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        // The nice value is the 17th field after the parenthesized name, which may contain any
        // character.
        let fields = stat.rsplit_once(')').unwrap().1;
        fields.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[test]
    fn priority_changes_affect_only_the_calling_thread() {
        let before = current_nice();
        let raised =
            std::thread::spawn(|| (raise_thread_priority(), current_nice())).join().unwrap();
        match raised {
            (Ok(()), nice) => assert_eq!(nice, HIGH_PRIORITY_NICE),
            (Err(error), nice) => {
                assert!(
                    matches!(error.raw_os_error(), Some(libc::EPERM | libc::EACCES)),
                    "{error}"
                );
                assert_eq!(nice, before);
            }
        }
        let reset = std::thread::spawn(|| {
            let _ = raise_thread_priority();
            reset_thread_priority();
            current_nice()
        });
        assert_eq!(reset.join().unwrap(), before);
        std::thread::spawn(|| {
            lower_thread_priority();
            assert_eq!(current_nice(), LOW_PRIORITY_NICE);
        })
        .join()
        .unwrap();
        assert_eq!(current_nice(), before, "other threads must be unaffected");
    }
}
