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

/// One address of a network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// The name of the interface.
    pub interface: String,
    /// The address.
    pub ip: IpAddr,
    /// Whether this IPv6 address is temporary, deprecated, tentative or a duplicate.
    pub is_unstable: bool,
}

/// Returns the addresses of all interfaces, including loopback and link-local addresses.
///
/// # Errors
/// The addresses of a supported family cannot be listed, for example because `/proc` is not mounted.
pub fn list_interfaces() -> io::Result<Vec<InterfaceAddress>> {
    let mut addresses = Vec::new();
    if let Some(socket) = open_socket(Domain::IPV4)? {
        addresses.extend(ipv4_addresses(&socket)?);
    }
    if open_socket(Domain::IPV6)?.is_some() {
        // An interface name need not be UTF-8.
        let table = fs::read(IPV6_TABLE)?;
        addresses.extend(String::from_utf8_lossy(&table).lines().filter_map(parse_ipv6_line));
    }
    Ok(addresses)
}

/// Like [`list_interfaces`], but returns only the IP addresses.
///
/// # Errors
/// The same as for [`list_interfaces`].
pub fn addresses() -> io::Result<Vec<IpAddr>> {
    Ok(list_interfaces()?.into_iter().map(|address| address.ip).collect())
}

/// Returns `None` if the kernel lacks the address family or a sandbox denies it.
fn open_socket(domain: Domain) -> io::Result<Option<Socket>> {
    match Socket::new(domain, Type::DGRAM, None) {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => Ok(None),
        result => result.map(Some),
    }
}

fn ipv4_addresses(socket: &Socket) -> io::Result<Vec<InterfaceAddress>> {
    // SAFETY: `ifreq` consists of integers and raw pointers, for which zero is a valid value.
    let empty: libc::ifreq = unsafe { mem::zeroed() };
    let mut entries = vec![empty; query_ipv4_entries(socket, None)?];
    let count = query_ipv4_entries(socket, Some(&mut entries))?;
    let address = |entry: &libc::ifreq| {
        let field = (&raw const entry.ifr_ifru).cast::<libc::sockaddr_in>();
        // SAFETY: the ioctl stores a `sockaddr_in` in this union, which is large enough for one.
        let ip = Ipv4Addr::from(u32::from_be(unsafe { field.read_unaligned() }.sin_addr.s_addr));
        // The name ends with a NUL, or with the colon of an alias such as `eth0:1`.
        let name = entry.ifr_name.map(|character| character.to_ne_bytes()[0]);
        let name = name.split(|byte| matches!(byte, 0 | b':')).next().unwrap_or_default();
        InterfaceAddress {
            interface: String::from_utf8_lossy(name).into_owned(),
            ip: ip.into(),
            is_unstable: false,
        }
    };
    Ok(entries.iter().take(count).map(address).collect())
}

/// Fills `entries` with one entry per IPv4 address and returns their number. Without a buffer, it
/// returns the number of entries required.
fn query_ipv4_entries(socket: &Socket, entries: Option<&mut [libc::ifreq]>) -> io::Result<usize> {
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

/// Parses a line of the kernel's `if_inet6` table: address, interface index, prefix length, scope,
/// flags and interface name.
fn parse_ipv6_line(line: &str) -> Option<InterfaceAddress> {
    /// Address flags: temporary, duplicate address detection failed, deprecated, tentative.
    const UNSTABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let [ip, _, _, _, flags, interface] = fields[..] else { return None };
    Some(InterfaceAddress {
        interface: interface.to_owned(),
        ip: Ipv6Addr::from(u128::from_str_radix(ip, 16).ok()?).into(),
        is_unstable: u32::from_str_radix(flags, 16).ok()? & UNSTABLE_FLAGS != 0,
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
    fn ipv4_address_has_the_name_of_its_interface() {
        let loopback = list_interfaces()
            .unwrap()
            .into_iter()
            .find(|address| address.ip == Ipv4Addr::LOCALHOST);
        assert_eq!(loopback.unwrap().interface, "lo");
    }

    #[test]
    fn ipv6_line_has_an_address_with_its_interface_and_flags() {
        for (flags, is_unstable) in [("80", false), ("01", true)] {
            let line = format!("fd000000000000000000000000000005 02 40 00 {flags}     eth0");
            let expected = InterfaceAddress {
                interface: "eth0".to_owned(),
                ip: "fd00::5".parse().unwrap(),
                is_unstable,
            };
            assert_eq!(parse_ipv6_line(&line), Some(expected));
        }
    }
}
