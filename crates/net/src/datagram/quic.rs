//! The socket options of a QUIC listener.

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use libc::{
    BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_H, BPF_JA, BPF_JMP, BPF_JSET, BPF_LD, BPF_MOD, BPF_RET,
    c_int, sock_filter, sock_fprog,
};

use super::check;
use super::socket::set_option;

/// Makes the kernel select among the `count` sockets of a `SO_REUSEPORT` group by the first two bytes
/// of the destination connection ID. The client's address, which it uses by default, can change.
///
/// # Errors
/// The kernel does not support `SO_ATTACH_REUSEPORT_CBPF`.
pub fn steer_by_connection_id(member: &UdpSocket, count: usize) -> io::Result<()> {
    let op = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    // The ID is at offset 1 of a short header, and at offset 6 of a long header (RFC 8999).
    let mut filter = [
        op(BPF_LD | BPF_B | BPF_ABS, 0),
        sock_filter { jt: 2, ..op(BPF_JMP | BPF_JSET, 0x80) },
        op(BPF_LD | BPF_H | BPF_ABS, 1),
        op(BPF_JMP | BPF_JA, 1),
        op(BPF_LD | BPF_H | BPF_ABS, 6),
        op(BPF_ALU | BPF_MOD, count as u32),
        op(BPF_RET | BPF_A, 0),
    ];
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the kernel only reads `program` and `filter`, which outlive the call.
    let result = unsafe {
        libc::setsockopt(
            member.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const program).cast(),
            size_of_val(&program) as libc::socklen_t,
        )
    };
    check(result).map(drop)
}

/// Sets the Don't Fragment bit, and leaves path MTU discovery to QUIC (RFC 9000, section 14).
///
/// # Errors
/// The kernel rejects the option.
pub fn forbid_fragmentation(socket: &UdpSocket) -> io::Result<()> {
    set_mtu_discovery(socket, libc::IP_PMTUDISC_PROBE)
}

/// Restores the default options, so that the group can serve another protocol.
///
/// # Errors
/// The kernel rejects an option.
pub fn clear_quic_options(group: &[UdpSocket]) -> io::Result<()> {
    group.iter().try_for_each(|socket| set_mtu_discovery(socket, libc::IP_PMTUDISC_WANT))?;
    let detach = (libc::SOL_SOCKET, libc::SO_DETACH_REUSEPORT_BPF);
    group.first().map_or(Ok(()), |member| set_option(member, detach, 0))
}

/// Sets the path MTU discovery `mode`, whose values are the same for IPv4 and IPv6. An IPv6 socket
/// gets both options, because it can also carry IPv4.
fn set_mtu_discovery(socket: &UdpSocket, mode: c_int) -> io::Result<()> {
    if socket.local_addr()?.is_ipv6() {
        set_option(socket, (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER), mode)?;
    }
    set_option(socket, (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER), mode)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn datagrams_reach_the_socket_that_their_connection_id_names() {
        let first = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket2::SockRef::from(&first).set_reuse_port(true).unwrap();
        let (address, mut group) = (first.local_addr().unwrap(), vec![first]);
        for _ in 0..2 {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
            socket.set_reuse_port(true).unwrap();
            socket.bind(&address.into()).unwrap();
            group.push(socket.into());
        }
        steer_by_connection_id(&group[0], group.len()).unwrap();
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (index, socket) in (0..6).zip(group.iter().cycle()) {
            socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            for packet in [[0x40, 0, index, 9, 9, 9, 9, 9], [0xc0, 0, 0, 0, 1, 20, 0, index]] {
                client.send_to(&packet, address).unwrap();
                let mut received = [0; 8];
                socket.recv(&mut received).unwrap();
                assert_eq!(received, packet);
            }
        }
    }
}
