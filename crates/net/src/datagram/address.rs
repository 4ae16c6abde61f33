//! Socket addresses and control messages in the kernel's layout.

use std::mem;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use libc::{c_int, cmsghdr, in_addr, in_pktinfo, in6_addr, in6_pktinfo, msghdr};

/// Room for an IPv4 or IPv6 address. All of its bytes are always initialized.
#[derive(Clone, Copy)]
#[repr(C)]
pub(super) union RawAddress {
    v4: libc::sockaddr_in,
    v6: libc::sockaddr_in6,
}

impl RawAddress {
    // SAFETY: both fields consist of integers, for which zero is valid.
    pub(super) const EMPTY: RawAddress = unsafe { mem::zeroed() };

    pub(super) fn new(address: SocketAddr) -> Self {
        let mut raw = RawAddress::EMPTY;
        match address {
            SocketAddr::V4(address) => {
                raw.v4.sin_family = libc::AF_INET as _;
                raw.v4.sin_port = address.port().to_be();
                raw.v4.sin_addr.s_addr = address.ip().to_bits().to_be();
            }
            SocketAddr::V6(address) => {
                raw.v6.sin6_family = libc::AF_INET6 as _;
                raw.v6.sin6_port = address.port().to_be();
                raw.v6.sin6_addr.s6_addr = address.ip().octets();
                raw.v6.sin6_scope_id = address.scope_id();
            }
        }
        raw
    }

    /// The address without its IPv6 flow label, which a sender may change at any time.
    pub(super) fn get(&self) -> SocketAddr {
        // SAFETY: all bytes are initialized, and any bytes are valid for both fields.
        let (v4, v6) = unsafe { (self.v4, self.v6) };
        let port = u16::from_be(v4.sin_port);
        match c_int::from(v4.sin_family) {
            libc::AF_INET => (to_ipv4(v4.sin_addr), port).into(),
            _ => SocketAddrV6::new(v6.sin6_addr.s6_addr.into(), port, 0, v6.sin6_scope_id).into(),
        }
    }
}

/// Room for the control messages of one datagram.
#[derive(Clone, Copy)]
#[repr(C, align(8))]
pub(super) struct Control([u8; 96]);

impl Control {
    pub(super) const EMPTY: Control = Control([0; 96]);

    /// Writes a control message at `offset`, and returns the offset of the next message.
    pub(super) fn put<T: Copy>(&mut self, offset: usize, kind: (c_int, c_int), value: T) -> usize {
        let len = size_of::<cmsghdr>() + size_of::<T>();
        let target = self.0[offset..offset + len].as_mut_ptr().cast::<cmsghdr>();
        // SAFETY: a zeroed header is valid, and `target` has room for the header and the value.
        unsafe {
            let mut header: cmsghdr = mem::zeroed();
            (header.cmsg_level, header.cmsg_type) = kind;
            header.cmsg_len = len as _;
            target.write_unaligned(header);
            target.add(1).cast::<T>().write_unaligned(value);
        }
        offset + len.next_multiple_of(size_of::<usize>())
    }

    /// Writes the first control message, which selects the source address. Returns its length.
    pub(super) fn put_source(&mut self, source: SocketAddr) -> usize {
        match source {
            _ if source.ip().is_unspecified() => 0,
            SocketAddr::V4(source) => {
                let address = in_addr { s_addr: source.ip().to_bits().to_be() };
                let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: address, ipi_addr: address };
                self.put(0, (libc::IPPROTO_IP, libc::IP_PKTINFO), info)
            }
            SocketAddr::V6(source) => {
                let ipi6_addr = in6_addr { s6_addr: source.ip().octets() };
                let info = in6_pktinfo { ipi6_addr, ipi6_ifindex: source.scope_id() };
                self.put(0, (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO), info)
            }
        }
    }
}

/// The address from which to reply to a datagram that was received on `bound`. Returns `None` for a
/// broadcast or multicast, because every socket of every node receives a copy.
///
/// # Safety
/// The kernel has filled in `message`, and its control buffer is alive.
pub(super) unsafe fn local_address(message: &msghdr, bound: SocketAddr) -> Option<SocketAddr> {
    if message.msg_flags & libc::MSG_CTRUNC != 0 {
        return Some(bound);
    }
    let (mut local, port) = (Some(bound), bound.port());
    // SAFETY: the macros stay within the control buffer, in which each message is complete and has
    // the type that its header names.
    unsafe {
        let mut header = libc::CMSG_FIRSTHDR(message);
        while !header.is_null() {
            let data = libc::CMSG_DATA(header);
            match ((*header).cmsg_level, (*header).cmsg_type) {
                // A dual-stack socket reports both kinds. Only this one reveals a broadcast,
                // whose destination differs from the local address.
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    let info = data.cast::<in_pktinfo>().read_unaligned();
                    let ip = to_ipv4(info.ipi_spec_dst);
                    let is_unicast = ip == to_ipv4(info.ipi_addr) || ip.is_unspecified();
                    return is_unicast.then(|| (ip, port).into());
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    local = from_ipv6_info(data.cast::<in6_pktinfo>().read_unaligned(), port);
                }
                _ => {}
            }
            header = libc::CMSG_NXTHDR(message, header);
        }
    }
    local
}

/// Returns the local address at which an IPv6 datagram arrived, or `None` for a multicast. A
/// link-local address includes the interface, which a reply needs.
fn from_ipv6_info(info: in6_pktinfo, port: u16) -> Option<SocketAddr> {
    let ip = Ipv6Addr::from(info.ipi6_addr.s6_addr);
    if ip.is_unicast_link_local() {
        return Some(SocketAddrV6::new(ip, port, 0, info.ipi6_ifindex).into());
    }
    (!ip.is_multicast()).then(|| (ip.to_canonical(), port).into())
}

fn to_ipv4(address: in_addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(u32::from_be(address.s_addr))
}
