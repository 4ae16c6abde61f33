//! Resets the TCP connections of a local address. Once the address is removed, the kernel cannot
//! send from it, and a peer that is only waiting would never learn that its connection is gone.

use std::io;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{FromRawFd as _, RawFd};

use super::Netlink;
use super::message::{Reply, Request, TcpSocket};

/// Connections handled in one step, which then takes about 10 ms.
const BATCH_SIZE: usize = 500;

/// A reset in progress.
pub struct ConnectionReset {
    address: IpAddr,
    remaining: Remaining,
}

enum Remaining {
    /// The connections of all processes, including those that an upgrade has replaced.
    Sockets(Netlink, Vec<TcpSocket>),
    /// The files of this process, if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
    Descriptors(Vec<RawFd>),
}

impl ConnectionReset {
    /// Lists the connections whose local address is `address`.
    pub fn start(address: IpAddr) -> ConnectionReset {
        let remaining = list_sockets(address).unwrap_or_else(|_| list_descriptors());
        ConnectionReset { address, remaining }
    }

    /// Resets a batch of connections, and returns whether any remain.
    pub fn step(&mut self) -> bool {
        (0..BATCH_SIZE).all(|_| self.reset_next().is_some())
    }

    /// Resets the next connection, or returns `None` if none remain. If the kernel does not allow
    /// destroying sockets, later calls use the descriptors of this process instead.
    fn reset_next(&mut self) -> Option<()> {
        match &mut self.remaining {
            Remaining::Sockets(netlink, sockets) => {
                let error = netlink.call(Request::Destroy(sockets.pop()?)).err();
                // Other errors mean that the connection has closed in the meantime.
                let code = error.and_then(|error| error.raw_os_error());
                if matches!(code, Some(libc::EOPNOTSUPP | libc::EPERM | libc::EACCES)) {
                    self.remaining = list_descriptors();
                }
            }
            Remaining::Descriptors(descriptors) => disconnect(descriptors.pop()?, self.address),
        }
        Some(())
    }
}

/// Whether the kernel is still sending the data of a closed connection from `address`.
pub fn has_undelivered_data(address: IpAddr) -> bool {
    let Ok(Remaining::Sockets(_, sockets)) = list_sockets(address) else { return false };
    sockets.iter().any(|socket| socket.is_flushing)
}

fn list_sockets(address: IpAddr) -> io::Result<Remaining> {
    let mut netlink = Netlink::open_protocol(libc::NETLINK_SOCK_DIAG.into())?;
    let mut sockets = Vec::new();
    // A dual-stack listener accepts IPv4 connections on IPv6 sockets.
    for family in [libc::AF_INET as u8, libc::AF_INET6 as u8] {
        let replies = netlink.call(Request::Sockets { family })?.into_iter();
        sockets.extend(replies.filter_map(|reply| match reply {
            Reply::Socket(socket) if socket.local == address => Some(socket),
            _ => None,
        }));
    }
    Ok(Remaining::Sockets(netlink, sockets))
}

fn list_descriptors() -> Remaining {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Remaining::Descriptors(numbers.collect())
}

/// Resets the connection of `descriptor` if its local address is `address`. It works on a
/// duplicate, because the owner may close `descriptor` and reuse its number at any time.
fn disconnect(descriptor: RawFd, address: IpAddr) {
    // SAFETY: the call takes only integers, and fails if the descriptor is closed.
    let duplicate = unsafe { libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) };
    if duplicate < 0 {
        return;
    }
    // SAFETY: the duplicate is open and has no other owner. The calls below fail on other files.
    let stream = unsafe { TcpStream::from_raw_fd(duplicate) };
    let has_address = stream.local_addr().is_ok_and(|local| local.ip().to_canonical() == address);
    if has_address && stream.peer_addr().is_ok() {
        let _ = rustix::net::connect_unspec(&stream);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::os::fd::AsRawFd as _;
    use std::time::Duration;

    use super::*;

    #[test]
    fn fallback_resets_connections_and_keeps_the_listener() {
        let address = IpAddr::from([127, 93, 41, 7]);
        let listener = TcpListener::bind((address, 0)).unwrap();
        for _ in 0..2 {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            let accepted = listener.accept().unwrap().0;
            // Duplicating the files of concurrent tests would delay their closing.
            let own = [listener.as_raw_fd(), accepted.as_raw_fd()];
            let Remaining::Descriptors(mut all) = list_descriptors() else { unreachable!() };
            all.retain(|descriptor| own.contains(descriptor));
            assert!(!ConnectionReset { address, remaining: Remaining::Descriptors(all) }.step());
            assert_eq!(client.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        }
    }
}
