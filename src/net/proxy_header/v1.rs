//! Version 1: `PROXY TCP4 192.0.2.1 198.51.100.1 5000 443`, and the end of a line.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use super::{Header, HeaderFault, begins};

pub(super) const BEGINNING: &[u8] = b"PROXY ";
/// Most bytes of a line by the protocol, its end included.
const LONGEST: usize = 107;

/// The word behind [`BEGINNING`].
#[derive(Clone, Copy)]
enum Family {
    Tcp4,
    Tcp6,
    Unknown,
}

const FAMILIES: [(&[u8], Family); 3] =
    [(b"TCP4 ", Family::Tcp4), (b"TCP6 ", Family::Tcp6), (b"UNKNOWN", Family::Unknown)];

/// Reads a line, which begins with as much of [`BEGINNING`] as is there.
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Header, usize)>, HeaderFault> {
    let within = &bytes[..bytes.len().min(LONGEST)];
    let end = within.windows(2).position(|pair| pair == b"\r\n");
    let line = match end {
        Some(end) => &within[..end],
        // The carriage return may be the first half of the end.
        None => within.strip_suffix(b"\r").unwrap_or(within),
    };
    let header = parse(line, end.is_some())?;
    match (header, end) {
        (Some(header), Some(end)) => Ok(Some((header, end + 2))),
        _ if within.len() == LONGEST => Err(HeaderFault::TooLarge),
        _ => Ok(None),
    }
}

/// Parses a line as far as it is there: gives its header when it is `whole`, and an error as soon
/// as there is one.
fn parse(line: &[u8], whole: bool) -> Result<Option<Header>, HeaderFault> {
    let rest = line.get(BEGINNING.len()..).unwrap_or_default();
    let unknown_family = HeaderFault::Malformed("expected TCP4, TCP6 or UNKNOWN");
    let known = FAMILIES.iter().find(|(word, _)| begins(rest, word)).ok_or(unknown_family)?;
    let Some(rest) = rest.strip_prefix(known.0) else {
        return if whole { Err(unknown_family) } else { Ok(None) };
    };
    if let Family::Unknown = known.1 {
        // Whatever follows is to be skipped.
        let apart = rest.first().is_none_or(|byte| *byte == b' ');
        return if apart { Ok(whole.then_some(Header::LOCAL)) } else { Err(unknown_family) };
    }
    if !rest.iter().all(|byte| byte.is_ascii_hexdigit() || b".: ".contains(byte)) {
        return Err(HeaderFault::Malformed("invalid character in an address or port"));
    }
    if !whole {
        return Ok(None);
    }
    let wrong_fields =
        HeaderFault::Malformed("expected two addresses and two ports, separated by single spaces");
    let text = str::from_utf8(rest).map_err(|_| wrong_fields)?;
    let words: Vec<_> = text.split(' ').collect();
    let [source, destination, from, to] = words[..] else { return Err(wrong_fields) };
    let address = |text| match known.1 {
        Family::Tcp4 => ip::<Ipv4Addr>(text),
        Family::Tcp6 | Family::Unknown => ip::<Ipv6Addr>(text),
    };
    Ok(Some(Header {
        source: Some(SocketAddr::new(address(source)?, port(from)?)),
        destination: Some(SocketAddr::new(address(destination)?, port(to)?)),
        local: false,
    }))
}

/// The standard library takes no leading zeros, which some read as octal.
fn ip<T: FromStr + Into<IpAddr>>(text: &str) -> Result<IpAddr, HeaderFault> {
    text.parse::<T>()
        .map(Into::into)
        .map_err(|_| HeaderFault::Malformed("invalid address for the address family"))
}

fn port(text: &str) -> Result<u16, HeaderFault> {
    let plain = text == "0" || !text.starts_with('0');
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let port = text.parse().ok().filter(|_| plain && digits);
    port.ok_or(HeaderFault::Malformed("port is not a number from 0 to 65535"))
}
