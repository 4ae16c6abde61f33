//! Encoding of PROXY headers for backends.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::HeaderVersion;
use super::v2::{FIXED_LEN, LOCAL, PROXY, SIGNATURE, TCP4, TCP6, UNSPECIFIED};

const UDP4: u8 = 0x12;
const UDP6: u8 = 0x22;

const TLV_ALPN: u8 = 0x01;
const TLV_AUTHORITY: u8 = 0x02;
const TLV_TLS: u8 = 0x20;
const TLV_TLS_VERSION: u8 = 0x21;
const TLV_TLS_COMMON_NAME: u8 = 0x22;
const TLV_TLS_CIPHER: u8 = 0x23;

const CLIENT_TLS: u8 = 0x01;
const CLIENT_CERTIFICATE: u8 = 0x02;
const SESSION_CERTIFICATE: u8 = 0x04;

/// Maximum length of a TLV value. Longer values are omitted, because receivers limit the header
/// size. Values are never truncated, since a truncated name could match another client.
const MAX_TLV_VALUE_LEN: usize = 512;

/// The client information for a PROXY header. Version 1 carries only the addresses.
#[derive(Clone, Copy, Debug)]
pub struct ProxyInfo<'a> {
    /// The client's address.
    pub source: SocketAddr,
    /// The address that the client connected to.
    pub destination: SocketAddr,
    /// The server name (SNI) that the client sent.
    pub server_name: Option<&'a str>,
    /// The negotiated ALPN protocol.
    pub alpn: Option<&'a [u8]>,
    /// Details of the client's TLS session, if the proxy terminates it.
    pub tls: Option<ProxyTlsInfo<'a>>,
}

/// Details of a client's TLS session for a version 2 header.
#[derive(Clone, Copy, Debug)]
pub struct ProxyTlsInfo<'a> {
    /// The protocol version in OpenSSL notation, such as `TLSv1.3`.
    pub version: &'a str,
    /// The cipher suite's name.
    pub cipher: Option<&'a str>,
    /// The common name of a verified client certificate.
    pub common_name: Option<&'a str>,
    /// Whether the client presented a certificate that was verified.
    pub verified: bool,
    /// Whether the session was resumed, in which case any certificate is from an earlier
    /// connection.
    pub resumed: bool,
}

/// Encodes a header for `info`.
pub fn write_header(version: HeaderVersion, info: &ProxyInfo<'_>) -> Vec<u8> {
    let (source, destination) = to_same_family(info.source, info.destination);
    match version {
        HeaderVersion::V1 => encode_v1(source, destination),
        HeaderVersion::V2 => encode_v2(source, destination, info),
    }
}

/// Encodes the version 2 header that precedes each datagram of a UDP flow.
pub fn write_datagram_header(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let (source, destination) = to_same_family(source, destination);
    let family = if source.is_ipv4() { UDP4 } else { UDP6 };
    encode_v2_frame(PROXY, family, &encode_v2_addresses(source, destination))
}

/// Encodes a header for a connection that has no client, such as a health check. Some backends
/// reject the version 1 form, so prefer [`write_header`] with the socket's own addresses there.
pub fn write_local(version: HeaderVersion) -> Vec<u8> {
    match version {
        HeaderVersion::V1 => b"PROXY UNKNOWN\r\n".to_vec(),
        HeaderVersion::V2 => encode_v2_frame(LOCAL, UNSPECIFIED, &[]),
    }
}

/// Converts both addresses to one family. If they differ, the IPv4 address becomes IPv4-mapped
/// IPv6.
fn to_same_family(source: SocketAddr, destination: SocketAddr) -> (SocketAddr, SocketAddr) {
    let canonical =
        |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let (source, destination) = (canonical(source), canonical(destination));
    if source.is_ipv4() == destination.is_ipv4() {
        return (source, destination);
    }
    let mapped =
        |address: SocketAddr| SocketAddr::new(to_ipv6(address.ip()).into(), address.port());
    (mapped(source), mapped(destination))
}

fn to_ipv6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

fn encode_v1(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
    let (source_ip, destination_ip) = (source.ip(), destination.ip());
    let (source_port, destination_port) = (source.port(), destination.port());
    format!("PROXY {family} {source_ip} {destination_ip} {source_port} {destination_port}\r\n")
        .into_bytes()
}

fn encode_v2_addresses(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let mut payload = Vec::with_capacity(128);
    for address in [source, destination] {
        match address.ip() {
            IpAddr::V4(ip) => payload.extend_from_slice(&ip.octets()),
            IpAddr::V6(ip) => payload.extend_from_slice(&ip.octets()),
        }
    }
    payload.extend_from_slice(&source.port().to_be_bytes());
    payload.extend_from_slice(&destination.port().to_be_bytes());
    payload
}

fn encode_v2(source: SocketAddr, destination: SocketAddr, info: &ProxyInfo<'_>) -> Vec<u8> {
    let mut payload = encode_v2_addresses(source, destination);
    push_optional_tlv(&mut payload, TLV_ALPN, info.alpn);
    push_optional_tlv(&mut payload, TLV_AUTHORITY, info.server_name.map(str::as_bytes));
    if let Some(tls) = &info.tls {
        let tls = encode_tls(tls);
        push_tlv(&mut payload, TLV_TLS, &tls);
    }
    encode_v2_frame(PROXY, if source.is_ipv4() { TCP4 } else { TCP6 }, &payload)
}

/// Encodes the value of the `PP2_TYPE_SSL` TLV: client flags, verification result and sub-TLVs.
fn encode_tls(tls: &ProxyTlsInfo<'_>) -> Vec<u8> {
    let certificate_flags = match (tls.verified, tls.resumed) {
        (true, false) => CLIENT_CERTIFICATE | SESSION_CERTIFICATE,
        (true, true) => SESSION_CERTIFICATE,
        (false, _) => 0,
    };
    // Zero means that a certificate was verified, so the value must be nonzero without a
    // certificate.
    let verify = u32::from(!tls.verified);
    let mut value = vec![CLIENT_TLS | certificate_flags];
    value.extend_from_slice(&verify.to_be_bytes());
    push_optional_tlv(&mut value, TLV_TLS_VERSION, Some(tls.version.as_bytes()));
    if tls.verified {
        push_optional_tlv(&mut value, TLV_TLS_COMMON_NAME, tls.common_name.map(str::as_bytes));
    }
    push_optional_tlv(&mut value, TLV_TLS_CIPHER, tls.cipher.map(str::as_bytes));
    value
}

/// Appends a TLV unless its value is absent or longer than [`MAX_TLV_VALUE_LEN`].
fn push_optional_tlv(bytes: &mut Vec<u8>, kind: u8, value: Option<&[u8]>) {
    if let Some(value) = value.filter(|value| value.len() <= MAX_TLV_VALUE_LEN) {
        push_tlv(bytes, kind, value);
    }
}

fn push_tlv(bytes: &mut Vec<u8>, kind: u8, value: &[u8]) {
    bytes.push(kind);
    bytes.extend_from_slice(&(value.len() as u16).to_be_bytes());
    bytes.extend_from_slice(value);
}

fn encode_v2_frame(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FIXED_LEN + payload.len());
    bytes.extend_from_slice(SIGNATURE);
    bytes.extend_from_slice(&[command, family]);
    bytes.extend_from_slice(&(payload.len() as u16).to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}
