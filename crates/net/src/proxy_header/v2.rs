//! Parser for version 2: a signature, a command, addresses and optional TLVs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{Header, HeaderFault};

pub(super) const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Length of the signature, command, family and length fields.
pub(super) const FIXED_LEN: usize = 16;
/// Maximum accepted length after the fixed part.
const MAX_PAYLOAD_LEN: usize = 4096;

pub(super) const LOCAL: u8 = 0x20;
pub(super) const PROXY: u8 = 0x21;
pub(super) const UNSPECIFIED: u8 = 0x00;
pub(super) const TCP4: u8 = 0x11;
pub(super) const TCP6: u8 = 0x21;
const UNIX: u8 = 0x31;
const CRC32C: u8 = 0x03;

/// Parses a header. The caller has checked that the input so far matches [`SIGNATURE`].
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Header, usize)>, HeaderFault> {
    let Some(&command) = bytes.get(12) else { return Ok(None) };
    match command {
        LOCAL | PROXY => {}
        _ if command >> 4 == 2 => return Err(HeaderFault::Unsupported("unknown command")),
        _ => return Err(HeaderFault::Malformed("unknown version")),
    }
    let Some(&family) = bytes.get(13) else { return Ok(None) };
    let addresses_len = if command == LOCAL { 0 } else { address_block_len(family)? };
    let Some(length) = bytes.get(14..FIXED_LEN) else { return Ok(None) };
    let length = usize::from(u16::from_be_bytes([length[0], length[1]]));
    if length > MAX_PAYLOAD_LEN {
        return Err(HeaderFault::TooLarge);
    }
    if length < addresses_len {
        return Err(HeaderFault::Malformed("truncated address block"));
    }
    let Some(encoded) = bytes.get(..FIXED_LEN + length) else { return Ok(None) };
    // For `LOCAL` connections, such as health checks, the rest of the header must be ignored.
    if command == LOCAL {
        return Ok(Some((Header::LOCAL, encoded.len())));
    }
    let (addresses, tail) = encoded[FIXED_LEN..].split_at(addresses_len);
    verify_tlvs(encoded, tail)?;
    Ok(Some((parse_addresses(family, addresses), encoded.len())))
}

/// Returns the length of the address block for `family`.
fn address_block_len(family: u8) -> Result<usize, HeaderFault> {
    match family {
        UNSPECIFIED => Ok(0),
        TCP4 => Ok(12),
        TCP6 => Ok(36),
        UNIX => Ok(216),
        _ => Err(HeaderFault::Unsupported("address family or transport protocol")),
    }
}

fn parse_addresses(family: u8, addresses: &[u8]) -> Header {
    let pair = match family {
        TCP4 => parse_address_pair::<4>(addresses, |ip| Ipv4Addr::from(ip).into()),
        TCP6 => parse_address_pair::<16>(addresses, |ip| Ipv6Addr::from(ip).into()),
        _ => None,
    };
    let (source, destination) = pair.unzip();
    Header { source, destination, local: false }
}

/// Parses two `N`-byte addresses followed by their ports.
fn parse_address_pair<const N: usize>(
    bytes: &[u8],
    to_ip: impl Fn([u8; N]) -> IpAddr,
) -> Option<(SocketAddr, SocketAddr)> {
    let (source, rest) = bytes.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (source_port, rest) = rest.split_first_chunk::<2>()?;
    let destination_port = rest.first_chunk::<2>()?;
    let address =
        |bytes: &[u8; N], port: &[u8; 2]| SocketAddr::new(to_ip(*bytes), u16::from_be_bytes(*port));
    Some((address(source, source_port), address(destination, destination_port)))
}

/// Checks the TLV lengths, and the checksum if there is one. Other TLVs are ignored.
fn verify_tlvs(encoded: &[u8], tlvs: &[u8]) -> Result<(), HeaderFault> {
    let (mut rest, mut sum) = (tlvs, None);
    while let [kind, tail @ ..] = rest {
        let truncated = HeaderFault::Malformed("TLV lengths do not match the header length");
        let (length, tail) = tail.split_first_chunk::<2>().ok_or(truncated)?;
        let length = usize::from(u16::from_be_bytes(*length));
        let (value, tail) = tail.split_at_checked(length).ok_or(truncated)?;
        if *kind == CRC32C {
            let value = <[u8; 4]>::try_from(value);
            let value = value.map_err(|_| HeaderFault::Malformed("invalid checksum length"))?;
            let offset = encoded.len() - tail.len() - 4;
            if sum.replace((offset, u32::from_be_bytes(value))).is_some() {
                return Err(HeaderFault::Malformed("duplicate checksum"));
            }
        }
        rest = tail;
    }
    match sum {
        Some((offset, sum)) if sum != checksum(encoded, offset) => Err(HeaderFault::Checksum),
        _ => Ok(()),
    }
}

/// Computes the header's checksum, treating the four checksum bytes at `offset` as zero.
pub(super) fn checksum(encoded: &[u8], offset: usize) -> u32 {
    let sum = crc32c(u32::MAX, &encoded[..offset]);
    let sum = crc32c(sum, &[0; 4]);
    !crc32c(sum, &encoded[offset + 4..])
}

/// Updates the CRC32C `sum` with `bytes`. A bitwise implementation is enough, because headers
/// are short and rarely have a checksum.
fn crc32c(sum: u32, bytes: &[u8]) -> u32 {
    bytes.iter().fold(sum, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| (sum >> 1) ^ (0x82f6_3b78 * (sum & 1)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_matches_the_standard_check_value() {
        assert_eq!(!crc32c(u32::MAX, b"123456789"), 0xe306_9283);
    }
}
