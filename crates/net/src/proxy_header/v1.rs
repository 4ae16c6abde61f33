//! Parser for version 1: `PROXY TCP4 192.0.2.1 198.51.100.1 5000 443`, followed by CRLF.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use super::{Header, HeaderFault, matches_prefix};

pub(super) const PREFIX: &[u8] = b"PROXY ";
/// Maximum line length in the specification, including the CRLF.
const MAX_LINE_LEN: usize = 107;

/// The protocol field that follows [`PREFIX`].
#[derive(Clone, Copy)]
enum Family {
    Tcp4,
    Tcp6,
    Unknown,
}

const FAMILIES: [(&[u8], Family); 3] =
    [(b"TCP4 ", Family::Tcp4), (b"TCP6 ", Family::Tcp6), (b"UNKNOWN", Family::Unknown)];

/// Parses a header. The caller has checked that the input so far matches [`PREFIX`].
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Header, usize)>, HeaderFault> {
    let input = &bytes[..bytes.len().min(MAX_LINE_LEN)];
    let end = input.windows(2).position(|pair| pair == b"\r\n");
    let line = match end {
        Some(end) => &input[..end],
        // A trailing CR may be the first half of the CRLF.
        None => input.strip_suffix(b"\r").unwrap_or(input),
    };
    let header = parse(line, end.is_some())?;
    match (header, end) {
        (Some(header), Some(end)) => Ok(Some((header, end + 2))),
        _ if input.len() == MAX_LINE_LEN => Err(HeaderFault::TooLarge),
        _ => Ok(None),
    }
}

/// Parses a possibly incomplete line. Errors are reported as early as possible, and the header is
/// returned only if the line is `complete`.
fn parse(line: &[u8], complete: bool) -> Result<Option<Header>, HeaderFault> {
    let rest = line.get(PREFIX.len()..).unwrap_or_default();
    let unknown_family = HeaderFault::Malformed("expected TCP4, TCP6 or UNKNOWN");
    let family_entry =
        FAMILIES.iter().find(|(word, _)| matches_prefix(rest, word)).ok_or(unknown_family)?;
    let Some(rest) = rest.strip_prefix(family_entry.0) else {
        return if complete { Err(unknown_family) } else { Ok(None) };
    };
    if let Family::Unknown = family_entry.1 {
        // The rest of the line must be ignored.
        let is_delimited = rest.first().is_none_or(|byte| *byte == b' ');
        return if is_delimited {
            Ok(complete.then_some(Header::LOCAL))
        } else {
            Err(unknown_family)
        };
    }
    if !rest.iter().all(|byte| byte.is_ascii_hexdigit() || b".: ".contains(byte)) {
        return Err(HeaderFault::Malformed("invalid character in an address or port"));
    }
    if !complete {
        return Ok(None);
    }
    let wrong_fields =
        HeaderFault::Malformed("expected two addresses and two ports, separated by single spaces");
    let text = str::from_utf8(rest).map_err(|_| wrong_fields)?;
    let words: Vec<_> = text.split(' ').collect();
    let [source, destination, source_port, destination_port] = words[..] else {
        return Err(wrong_fields);
    };
    let address = |text| match family_entry.1 {
        Family::Tcp4 => parse_ip::<Ipv4Addr>(text),
        Family::Tcp6 | Family::Unknown => parse_ip::<Ipv6Addr>(text),
    };
    Ok(Some(Header {
        source: Some(SocketAddr::new(address(source)?, parse_port(source_port)?)),
        destination: Some(SocketAddr::new(address(destination)?, parse_port(destination_port)?)),
        local: false,
    }))
}

/// Parses `text` as an address of family `T`. The standard library rejects leading zeros in
/// IPv4 addresses, which some parsers interpret as octal.
fn parse_ip<T: FromStr + Into<IpAddr>>(text: &str) -> Result<IpAddr, HeaderFault> {
    text.parse::<T>()
        .map(Into::into)
        .map_err(|_| HeaderFault::Malformed("invalid address for the address family"))
}

fn parse_port(text: &str) -> Result<u16, HeaderFault> {
    let no_leading_zero = text == "0" || !text.starts_with('0');
    let all_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(port) if no_leading_zero && all_digits => Ok(port),
        _ => Err(HeaderFault::Malformed("port is not a number from 0 to 65535")),
    }
}
