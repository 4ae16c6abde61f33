//! Free ports for test configurations, which must name a port before it is bound.

use std::fs::{File, Permissions};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// All test processes of a host share this file, whatever their `TMPDIR`.
const CLAIMS_FILE: &str = "/tmp/tidegate-test-ports.lock";

/// The ports that one process has chosen. Each is a lock on one byte of a shared file, which the
/// kernel releases when the process exits.
pub struct PortClaims(File);

impl PortClaims {
    /// Starts without any claim.
    pub fn open() -> PortClaims {
        // `fs.protected_regular` rejects `O_CREAT` if another user owns the file.
        let existing = File::options().write(true).open(CLAIMS_FILE);
        let file = existing.or_else(|_| File::create(CLAIMS_FILE)).expect(CLAIMS_FILE);
        // Only the file's owner can do this, and then other users can open it too.
        let _ = file.set_permissions(Permissions::from_mode(0o666));
        PortClaims(file)
    }

    /// Claims `port`. Returns `false` if another `PortClaims` has claimed it.
    pub fn claim(&self, port: u16) -> bool {
        let lock = libc::flock {
            l_type: libc::F_WRLCK as _,
            l_whence: libc::SEEK_SET as _,
            l_start: port.into(),
            l_len: 1,
            l_pid: 0,
        };
        // SAFETY: the descriptor is open, and `F_OFD_SETLK` only reads `lock` during the call.
        unsafe { libc::fcntl(self.0.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) == 0 }
    }
}

/// A port that is free on `ip` for TCP and UDP.
pub fn free_port(ip: IpAddr) -> u16 {
    free_port_on_all(&[ip])
}

/// A port that is free on all of `ips` for TCP and UDP, below the ephemeral range. Any outgoing
/// connection could take an ephemeral port before the test binds it, and keep it in TIME_WAIT for a
/// minute. No other test process gets the port while this one runs.
pub fn free_port_on_all(ips: &[IpAddr]) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    static CLAIMS: LazyLock<PortClaims> = LazyLock::new(PortClaims::open);
    const FIRST_PORT: u16 = 12_000;
    const PORT_COUNT: u16 = 18_000;
    // Consecutive runs start at different offsets, to avoid the connections in TIME_WAIT.
    let offset = (std::process::id() % 180) as u16 * 100;
    let is_free =
        |address: SocketAddr| probe_tcp(address).is_ok() && UdpSocket::bind(address).is_ok();
    for _ in 0..PORT_COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed) % PORT_COUNT;
        let port = FIRST_PORT + (offset + step) % PORT_COUNT;
        if CLAIMS.claim(port) && ips.iter().all(|ip| is_free(SocketAddr::new(*ip, port))) {
            return port;
        }
    }
    panic!("no free port on {ips:?}");
}

/// Binds `address` without listening. A child process that another test is starting inherits the
/// socket until it calls `exec`, and a listening socket would occupy the port for that long.
pub fn probe_tcp(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
