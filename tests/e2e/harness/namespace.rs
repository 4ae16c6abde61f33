//! Anonymous network namespaces, which leave nothing behind.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::time::Duration;
use std::{io, thread};

use super::host::Host;
use super::run;

/// A network namespace, which exists as long as its descriptor is open.
pub(crate) struct Namespace(File);

impl Namespace {
    pub(crate) fn new() -> Namespace {
        let create = || {
            // SAFETY: unshare takes only flags, and affects only the calling thread.
            let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert_eq!(result, 0, "unshare: {}", io::Error::last_os_error());
            File::open("/proc/thread-self/ns/net").unwrap()
        };
        let namespace = Namespace(thread::spawn(create).join().unwrap());
        namespace.ip("link set lo up");
        namespace
    }

    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    pub(crate) fn host(&self) -> Host {
        Host::from_netns(self.path())
    }

    pub(crate) fn ip(&self, arguments: &str) {
        self.host().run_inside(|| {
            run(Command::new("ip").args(arguments.split(' ')), Duration::from_secs(120))
        });
    }
}
