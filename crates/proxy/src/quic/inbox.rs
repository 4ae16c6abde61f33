//! The socket pair that carries datagrams to an endpoint from other workers and processes. The
//! processes may run different versions, so the format must not change.
//!
//! ```text
//!   message: | peer | local | datagram |     address: | is IPv6 1 | IP 16 | port 2 | scope 4 |
//! ```

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;

use bytes::{Buf as _, BufMut as _};
use socket2::{Domain, Socket, Type};
use tidegate_net::datagram::AddressPair;

const ADDRESS_BYTES: usize = 23;
pub(super) const HEADER_BYTES: usize = 2 * ADDRESS_BYTES;
/// The requested capacity of an inbox. The kernel caps it at `wmem_max`.
const CAPACITY: usize = 4 << 20;

/// The sending end of an inbox.
#[derive(Debug)]
pub(super) struct InboxSender(pub(super) Socket);

/// Creates an inbox. Unlike `SOCK_DGRAM`, `SOCK_SEQPACKET` shows every sender that it has closed.
pub(super) fn open() -> io::Result<(InboxSender, UnixDatagram)> {
    let (sender, inbox) = Socket::pair(Domain::UNIX, Type::SEQPACKET.nonblocking(), None)?;
    sender.set_send_buffer_size(CAPACITY)?;
    Ok((InboxSender(sender), inbox.into()))
}

impl InboxSender {
    /// Sends a datagram, or drops it if the inbox is full. Returns `false` if the inbox has closed.
    pub(super) fn send(&self, addresses: &AddressPair, datagram: &[u8]) -> bool {
        let [peer, local] = [addresses.peer, addresses.local].map(encode_address);
        let parts = [&peer[..], &local[..], datagram].map(IoSlice::new);
        self.0.send_vectored_with_flags(&parts, libc::MSG_NOSIGNAL).is_ok() || self.is_open()
    }

    pub(super) fn is_open(&self) -> bool {
        // Nothing is sent in this direction, so a read either blocks or reports the end.
        let result = self.0.recv(&mut [MaybeUninit::uninit()]);
        result.is_err_and(|error| error.kind() != io::ErrorKind::ConnectionReset)
    }
}

/// Splits a message into its addresses and its datagram.
pub(super) fn decode(message: &[u8]) -> Option<(AddressPair, &[u8])> {
    let (peer, rest) = message.split_first_chunk()?;
    let (local, datagram) = rest.split_first_chunk()?;
    Some((AddressPair { peer: decode_address(peer), local: decode_address(local) }, datagram))
}

/// For fuzzing: parses a forwarded datagram, and encodes it again.
pub fn reencode_forwarded(message: &[u8]) -> Option<Vec<u8>> {
    let (addresses, datagram) = decode(message)?;
    let [peer, local] = [addresses.peer, addresses.local].map(encode_address);
    Some([&peer[..], &local[..], datagram].concat())
}

fn encode_address(address: SocketAddr) -> [u8; ADDRESS_BYTES] {
    let (ip, scope) = match address {
        SocketAddr::V4(address) => (address.ip().to_ipv6_mapped(), 0),
        SocketAddr::V6(address) => (*address.ip(), address.scope_id()),
    };
    let mut bytes = [0; ADDRESS_BYTES];
    let mut rest = &mut bytes[..];
    rest.put_u8(address.is_ipv6().into());
    rest.put_u128(ip.to_bits());
    rest.put_u16(address.port());
    rest.put_u32(scope);
    bytes
}

fn decode_address(bytes: &[u8; ADDRESS_BYTES]) -> SocketAddr {
    let mut rest = &bytes[..];
    let (is_ipv6, ip) = (rest.get_u8() != 0, Ipv6Addr::from_bits(rest.get_u128()));
    match is_ipv6 {
        true => SocketAddrV6::new(ip, rest.get_u16(), 0, rest.get_u32()).into(),
        false => SocketAddr::new(IpAddr::V6(ip).to_canonical(), rest.get_u16()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(peer: &str) -> AddressPair {
        AddressPair { peer: peer.parse().unwrap(), local: "192.0.2.9:443".parse().unwrap() }
    }

    #[test]
    fn datagrams_keep_their_addresses() {
        let ((sender, inbox), mut buffer) = (open().unwrap(), [0; 100]);
        for pair in ["192.0.2.1:1", "[::ffff:192.0.2.1]:2", "[fe80::1%3]:4"].map(addresses) {
            assert!(sender.send(&pair, b"data"));
            let length = inbox.recv(&mut buffer).unwrap();
            assert_eq!(decode(&buffer[..length]), Some((pair, &b"data"[..])));
        }
        assert_eq!(decode(&buffer[..HEADER_BYTES - 1]), None);
    }

    #[test]
    fn full_inbox_is_not_mistaken_for_a_closed_one() {
        let ((sender, inbox), pair) = (open().unwrap(), addresses("192.0.2.1:1"));
        assert!((0..2 * CAPACITY / 1200).all(|_| sender.send(&pair, &[0; 1200])));
        inbox.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(!sender.send(&pair, b"data") && !sender.is_open());
    }
}
