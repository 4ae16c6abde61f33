//! The sd_notify(3) protocol, as the service manager receives it.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::{Duration, Instant};

use super::{Process, responder_command};
use crate::harness::descriptors::set_limit;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::server::temp_dir;
use crate::harness::{acquire_permit, signal};

/// The service manager's end of `NOTIFY_SOCKET`.
struct NotifySocket(UnixDatagram);

impl NotifySocket {
    /// Binds `name` in the abstract namespace, and passes it to `node`.
    fn for_node(name: &str, node: &mut Command) -> NotifySocket {
        let socket =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
        socket.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
        node.env("NOTIFY_SOCKET", format!("@{name}"));
        NotifySocket(socket)
    }

    /// Returns the lines of all messages, up to the first message that has the line `expected`.
    #[track_caller]
    fn receive_until(&self, expected: &str) -> Vec<String> {
        let (mut lines, mut buffer, started) = (Vec::new(), [0; 4096], Instant::now());
        while !lines.iter().any(|line| line == expected) {
            assert!(started.elapsed() < DEFAULT_TIMEOUT, "no {expected} after {lines:?}");
            let length = self.0.recv(&mut buffer);
            let length = length.unwrap_or_else(|_| panic!("no {expected} after {lines:?}"));
            lines.extend(String::from_utf8_lossy(&buffer[..length]).lines().map(str::to_owned));
        }
        lines
    }
}

fn monotonic_clock() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable for the duration of the call.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// A node reports readiness, watchdog pings, reloading and stopping to systemd's `NOTIFY_SOCKET`.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn abstract_socket_receives_every_state() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let dir = temp_dir();
    let (mut command, listen) = responder_command(&dir, "");
    let manager = NotifySocket::for_node(dir.path().to_str().unwrap(), &mut command);
    let mut node = Process::spawn(command.env("WATCHDOG_USEC", "600000"));
    manager.receive_until("READY=1");
    assert_eq!(http_get(listen, "/").unwrap().0, 200);
    manager.receive_until("WATCHDOG=1");

    let before = monotonic_clock().as_micros();
    signal(node.0.id(), libc::SIGHUP);
    let lines = manager.receive_until("RELOADING=1");
    let timestamp = lines.last().unwrap().strip_prefix("MONOTONIC_USEC=").unwrap().parse().unwrap();
    assert!((before..=monotonic_clock().as_micros()).contains(&timestamp), "{lines:?}");
    manager.receive_until("READY=1");

    node.stop();
    manager.receive_until("STOPPING=1");
}

/// Without these pings, the service manager would kill a node that is merely overloaded.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn watchdog_pings_continue_when_descriptors_are_exhausted() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let dir = temp_dir();
    let (mut command, _) = responder_command(&dir, "");
    let manager = NotifySocket::for_node(dir.path().to_str().unwrap(), &mut command);
    let node = Process::spawn(command.env("WATCHDOG_USEC", "600000"));
    manager.receive_until("READY=1");

    // Clients alone cannot use up the descriptors, because the node keeps a reserve.
    set_limit(node.0.id(), 3);
    manager.0.set_nonblocking(true).unwrap();
    while manager.0.recv(&mut [0]).is_ok() {}
    manager.0.set_nonblocking(false).unwrap();
    manager.0.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
    for _ in 0..2 {
        manager.receive_until("WATCHDOG=1");
    }
}
