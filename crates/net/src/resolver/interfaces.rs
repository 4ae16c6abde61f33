//! The addresses of this host's network interfaces.
//!
//! getifaddrs(3) needs a netlink socket, which the systemd unit and similar sandboxes deny. IPv4
//! addresses therefore come from the `SIOCGIFCONF` ioctl (see netdevice(7)), and IPv6 addresses from
//! `/proc`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::{fs, io, mem, ptr};

use socket2::{Domain, Socket, Type};

/// Network namespaces are per thread, and `/proc/net` shows that of the main thread.
const IPV6_TABLE: &str = "/proc/thread-self/net/if_inet6";

/// Returns the addresses of all interfaces, including loopback and link-local addresses.
///
/// # Errors
/// The addresses of a supported family cannot be listed, for example because `/proc` is not mounted.
pub fn addresses() -> io::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    if let Some(socket) = open_socket(Domain::IPV4)? {
        addresses.extend(ipv4_addresses(&socket)?.into_iter().map(IpAddr::V4));
    }
    if open_socket(Domain::IPV6)?.is_some() {
        addresses.extend(parse_ipv6_table(&fs::read(IPV6_TABLE)?).map(IpAddr::V6));
    }
    Ok(addresses)
}

/// Returns `None` if the kernel lacks the address family or a sandbox denies it.
fn open_socket(domain: Domain) -> io::Result<Option<Socket>> {
    match Socket::new(domain, Type::DGRAM, None) {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => Ok(None),
        result => result.map(Some),
    }
}

fn ipv4_addresses(socket: &Socket) -> io::Result<Vec<Ipv4Addr>> {
    // SAFETY: `ifreq` consists of integers and raw pointers, for which zero is a valid value.
    let empty: libc::ifreq = unsafe { mem::zeroed() };
    let mut entries = vec![empty; list_interfaces(socket, None)?];
    let count = list_interfaces(socket, Some(&mut entries))?;
    let address = |entry: &libc::ifreq| {
        let field = (&raw const entry.ifr_ifru).cast::<libc::sockaddr_in>();
        // SAFETY: the ioctl stores a `sockaddr_in` in this union, which is large enough for one.
        Ipv4Addr::from(u32::from_be(unsafe { field.read_unaligned() }.sin_addr.s_addr))
    };
    Ok(entries.iter().take(count).map(address).collect())
}

/// Fills `entries` with one entry per IPv4 address and returns their number. Without a buffer, it
/// returns the number of entries required.
fn list_interfaces(socket: &Socket, entries: Option<&mut [libc::ifreq]>) -> io::Result<usize> {
    let (buffer, bytes) = match entries {
        Some(entries) => (entries.as_mut_ptr(), size_of_val(entries)),
        None => (ptr::null_mut(), 0),
    };
    // SAFETY: `ifconf` consists of an integer and a raw pointer, for which zero is a valid value.
    let mut request: libc::ifconf = unsafe { mem::zeroed() };
    request.ifc_len = bytes.try_into().map_err(io::Error::other)?;
    request.ifc_ifcu.ifcu_req = buffer;
    // SAFETY: the kernel writes at most `ifc_len` bytes to the buffer, which outlives the call.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFCONF as _, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(request.ifc_len as usize / size_of::<libc::ifreq>())
}

/// Parses the addresses in the kernel's `if_inet6` table, where each line starts with 32
/// hexadecimal digits. The table is read as bytes, because an interface name need not be UTF-8.
fn parse_ipv6_table(table: &[u8]) -> impl Iterator<Item = Ipv6Addr> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        let digits = std::str::from_utf8(line.get(..32)?).ok()?;
        u128::from_str_radix(digits, 16).ok().map(Ipv6Addr::from)
    })
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn loopback_addresses_are_listed() {
        let listed = addresses().unwrap();
        assert!(listed.contains(&Ipv4Addr::LOCALHOST.into()), "{listed:?}");
        let has_ipv6 = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        assert_eq!(listed.contains(&Ipv6Addr::LOCALHOST.into()), has_ipv6, "{listed:?}");
    }

    #[test]
    fn ipv6_table_yields_one_address_per_line() {
        let table = b"00000000000000000000000000000001 01 80 10 80       lo\n\
                      fd000000000000000000000000000005 02 40 00 80     eth\xff\n";
        let listed: Vec<String> = parse_ipv6_table(table).map(|ip| ip.to_string()).collect();
        assert_eq!(listed, ["::1", "fd00::5"]);
    }
}
