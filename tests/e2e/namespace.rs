//! Anonymous namespaces for tests that change kernel settings or mounts.

use std::process::Command;
use std::{io, thread};

use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::run;

/// Runs `test` on a thread with private network and mount namespaces, which its child processes
/// inherit. The only interface is loopback. Requires root and `ip`.
pub(crate) fn isolated<T: Send>(test: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // SAFETY: unshare takes only flags, and affects only the calling thread.
            let result = unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWNS) };
            assert_eq!(result, 0, "unshare: {}", io::Error::last_os_error());
            run(Command::new("mount").args(["--make-rprivate", "/"]), DEFAULT_TIMEOUT);
            run(Command::new("ip").args(["link", "set", "lo", "up"]), DEFAULT_TIMEOUT);
            test()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
