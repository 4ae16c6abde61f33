//! Anonymous network namespaces, which leave nothing behind.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::time::Duration;
use std::{io, thread};

use super::host::Host;
use super::run;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// A network namespace, which exists as long as its descriptor is open.
pub(crate) struct Namespace(File);

impl Namespace {
    /// Creates a namespace whose only interface is loopback.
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

    /// Creates a host with the address 10.0.0.`number` on `eth0`, and attaches it to the bridge `br0`
    /// of `switch` as `port{number}`.
    pub(crate) fn on_bridge(switch: &Host, number: usize) -> Namespace {
        let namespace = Namespace::new();
        let peer = format!("peer name eth0 netns {}", namespace.path());
        run_on(switch, &format!("ip link add port{number} type veth {peer}"));
        run_on(switch, &format!("ip link set port{number} master br0 up"));
        namespace.ip(&format!("address add 10.0.0.{number}/24 dev eth0"));
        namespace.ip("link set eth0 up");
        namespace
    }

    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    pub(crate) fn host(&self) -> Host {
        Host::from_netns(self.path())
    }

    /// Runs a command line without quoted arguments, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        run_on(&self.host(), line)
    }

    pub(crate) fn ip(&self, arguments: &str) {
        self.run(&format!("ip {arguments}"));
    }

    /// Sets the kernel parameter at the path `key` below `/proc/sys/net`.
    pub(crate) fn set_sysctl(&self, key: &str, value: &str) {
        self.host().run_inside(|| fs::write(format!("/proc/sys/net/{key}"), value).unwrap());
    }

    /// Whether the kernel has `address` on an interface.
    pub(crate) fn has(&self, address: &str) -> bool {
        self.run("ip -brief address").contains(&format!(" {address}/"))
    }
}

#[track_caller]
fn run_on(host: &Host, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    host.run_inside(|| run(Command::new(words[0]).args(&words[1..]), COMMAND_TIMEOUT))
}
