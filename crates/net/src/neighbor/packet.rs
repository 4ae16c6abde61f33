//! ARP and Neighbor Discovery packets, without their Ethernet header.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An Ethernet address.
pub type Mac = [u8; 6];

/// A node's encoded state in the election for a floating IP.
pub type Report = [u8; 24];

pub(super) const ETHER_TYPE_ARP: u16 = 0x0806;
const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// Hardware type Ethernet, protocol IPv4, and the lengths of their addresses.
const ARP_PREFIX: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];
/// An operation code that RFC 5494 reserves for experiments, and that other hosts ignore.
const ARP_EXPERIMENT: [u8; 2] = [0, 24];
const OBJECTION_TAG: &[u8] = b"tgno";
const INQUIRY_TAG: &[u8] = b"tgwh";
const REPORT_TAG: &[u8] = b"tgre";
const IPV6_HEADER_LENGTH: usize = 40;
const ICMPV6: u8 = 58;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const OVERRIDE_FLAG: u8 = 0x20;
/// The type and length of the Target Link-Layer Address option.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
/// The multicast group of all IPv6 hosts on a link.
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A packet and the fields of its Ethernet header.
pub struct Packet {
    /// The destination address.
    pub destination: Mac,
    /// The protocol of the payload.
    pub ether_type: u16,
    /// The ARP or IPv6 packet.
    pub payload: Vec<u8>,
}

/// A received ARP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arp {
    /// A request from this address.
    Request(Ipv4Addr),
    /// A reply from this address to this hardware address.
    Reply(Ipv4Addr, Mac),
    /// An [`objection`] concerning this floating IP.
    Objection(IpAddr),
    /// An [`inquiry`] concerning this floating IP.
    Inquiry(IpAddr),
    /// A [`report`] concerning this floating IP.
    Report(IpAddr, Report),
}

impl Arp {
    /// Returns `None` for any other packet.
    pub fn decode(packet: &[u8]) -> Option<Arp> {
        let (operation, body) = packet.strip_prefix(&ARP_PREFIX)?.split_first_chunk::<2>()?;
        let sender = Ipv4Addr::from(*body.get(6..)?.first_chunk::<4>()?);
        match *operation {
            ARP_REQUEST => Some(Arp::Request(sender)),
            ARP_REPLY => Some(Arp::Reply(sender, *body.get(10..)?.first_chunk()?)),
            ARP_EXPERIMENT => {
                let (tag, address) = body.get(20..)?.split_at_checked(OBJECTION_TAG.len())?;
                let (address, rest) = address.split_first_chunk::<16>()?;
                let address = IpAddr::from(*address).to_canonical();
                match tag {
                    OBJECTION_TAG => Some(Arp::Objection(address)),
                    INQUIRY_TAG => Some(Arp::Inquiry(address)),
                    REPORT_TAG => Some(Arp::Report(address, *rest.first_chunk()?)),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

/// Returns a notice that `address` has a working holder. It is an ARP packet for both IP versions,
/// so that it reaches a node whose firewall drops all IP packets.
pub fn objection(mac: Mac, address: IpAddr) -> Packet {
    tagged(OBJECTION_TAG, mac, address)
}

/// Returns a request for an [`objection`].
pub fn inquiry(mac: Mac, address: IpAddr) -> Packet {
    tagged(INQUIRY_TAG, mac, address)
}

/// Returns a packet that carries `report` to the other candidates for `address`.
pub fn report(mac: Mac, address: IpAddr, report: &Report) -> Packet {
    let mut packet = tagged(REPORT_TAG, mac, address);
    packet.payload.extend_from_slice(report);
    packet
}

/// Builds a broadcast ARP packet with the experimental operation code. `tag` and `address` follow
/// the standard fields, of which only the sender's `mac` is filled in.
fn tagged(tag: &[u8], mac: Mac, address: IpAddr) -> Packet {
    let address = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    let payload = [&ARP_PREFIX[..], &ARP_EXPERIMENT, &mac, &[0; 14], tag, &address].concat();
    Packet { destination: [0xff; 6], ether_type: ETHER_TYPE_ARP, payload }
}

/// Returns a gratuitous ARP request or an unsolicited neighbor advertisement.
pub fn announcement(mac: Mac, address: IpAddr) -> Packet {
    match address {
        IpAddr::V4(address) => arp_request(mac, address, address),
        IpAddr::V6(address) => {
            let header = [NEIGHBOR_ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0];
            let message = [&header[..], &address.octets(), &TARGET_MAC_OPTION, &mac].concat();
            icmpv6(address, ALL_NODES, message)
        }
    }
}

/// Returns an ARP probe or a duplicate address detection probe. Both have no source address.
pub fn probe(mac: Mac, address: IpAddr) -> Packet {
    match address {
        IpAddr::V4(address) => arp_request(mac, Ipv4Addr::UNSPECIFIED, address),
        IpAddr::V6(address) => {
            let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits();
            let solicited_node = Ipv6Addr::from_bits(prefix | (address.to_bits() & 0xff_ffff));
            let header = [NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
            icmpv6(Ipv6Addr::UNSPECIFIED, solicited_node, [&header[..], &address.octets()].concat())
        }
    }
}

/// Returns the sender's hardware address if `packet` claims `address`.
pub fn owner(packet: &[u8], address: IpAddr) -> Option<Mac> {
    match address {
        IpAddr::V4(address) => {
            let sender_mac = packet.get(8..14)?;
            let sender_ip = packet.get(14..18)?;
            if !packet.starts_with(&ARP_PREFIX) || sender_ip != address.octets() {
                return None;
            }
            sender_mac.try_into().ok()
        }
        IpAddr::V6(address) => {
            let message = packet.get(IPV6_HEADER_LENGTH..)?;
            let (target, mut options) = message.get(8..)?.split_at_checked(16)?;
            if (packet[6], message[0]) != (ICMPV6, NEIGHBOR_ADVERTISEMENT)
                || target != address.octets()
            {
                return None;
            }
            while !options.starts_with(&TARGET_MAC_OPTION) {
                // An option states its length in units of 8 bytes. Zero would never advance.
                let units = options.get(1).filter(|units| **units > 0)?;
                options = options.get(8 * usize::from(*units)..)?;
            }
            options.get(2..8)?.try_into().ok()
        }
    }
}

/// Returns a broadcast request for the hardware address of `target`.
pub fn arp_request(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Packet {
    let (sender, target) = (sender.octets(), target.octets());
    let payload = [&ARP_PREFIX[..], &ARP_REQUEST, &mac, &sender, &[0; 6], &target].concat();
    Packet { destination: [0xff; 6], ether_type: ETHER_TYPE_ARP, payload }
}

/// Sets the checksum of `message`, and wraps it in an IPv6 packet to a multicast `group`.
fn icmpv6(source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Packet {
    let (source, group, length) = (source.octets(), group.octets(), message.len() as u8);
    let covered = [&source[..], &group, &[0, length, 0, ICMPV6], &message].concat();
    let words = covered.chunks_exact(2).map(|word| u16::from_be_bytes([word[0], word[1]]));
    let sum = words.fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    // Receivers require a hop limit of 255, which proves that no router forwarded the packet.
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    Packet {
        destination: [0x33, 0x33, group[12], group[13], group[14], group[15]],
        ether_type: ETHER_TYPE_IPV6,
        payload: [&header[..], &source, &group, &message].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objection_and_report_round_trip_and_claim_no_address() {
        for address in ["10.0.0.100", "fd00::100"].map(|address| address.parse().unwrap()) {
            for (Packet { payload, .. }, decoded) in [
                (objection([2; 6], address), Arp::Objection(address)),
                (report([2; 6], address, &[7; 24]), Arp::Report(address, [7; 24])),
            ] {
                assert_eq!(Arp::decode(&payload), Some(decoded));
                assert_eq!(owner(&payload, address), None);
                assert!((0..payload.len()).all(|length| Arp::decode(&payload[..length]).is_none()));
            }
        }
    }

    #[test]
    fn announcement_claims_only_its_address_and_a_probe_claims_none() {
        let mac = [2, 0, 0, 0, 0, 7];
        for (address, other) in [("10.0.0.100", "10.0.0.101"), ("fd00::100", "fd00::101")] {
            let (address, other) = (address.parse().unwrap(), other.parse().unwrap());
            let payload = announcement(mac, address).payload;
            assert_eq!(owner(&payload, address), Some(mac));
            assert_eq!(owner(&payload, other), None);
            assert_eq!(owner(&payload[..17], address), None);
            assert_eq!(owner(&probe(mac, address).payload, address), None);
        }
    }
}
