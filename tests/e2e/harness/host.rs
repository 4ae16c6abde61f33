//! Where a process runs: the local host or a network namespace.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::thread;

/// A network stack with its own addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Host {
    /// The namespace file, or `None` for the local host.
    netns: Option<PathBuf>,
}

impl Host {
    /// The local host.
    pub(crate) fn local() -> Host {
        Host::default()
    }

    /// The namespace behind a file such as `/run/netns/NAME` or `/proc/PID/ns/net`.
    pub(crate) fn from_netns(file: impl Into<PathBuf>) -> Host {
        Host { netns: Some(file.into()) }
    }

    /// Moves the calling thread into the namespace permanently. Sockets and processes that the
    /// thread creates afterward belong to this host.
    pub(crate) fn enter(&self) {
        let Some(file) = &self.netns else { return };
        let namespace =
            File::open(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        // SAFETY: the descriptor is open for the length of the call; setns changes this thread only.
        let result = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
        assert_eq!(result, 0, "cannot enter {}", file.display());
    }

    /// Runs `task` in this host's namespace.
    pub(crate) fn run_inside<T: Send>(&self, task: impl FnOnce() -> T + Send) -> T {
        if self.netns.is_none() {
            return task();
        }
        thread::scope(|scope| {
            let handle = scope.spawn(|| {
                self.enter();
                task()
            });
            handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
