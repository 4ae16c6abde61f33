use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn expected_header(source: &str, destination: &str) -> Header {
    let (source, destination) = (Some(address(source)), Some(address(destination)));
    Header { source, destination, local: false }
}

fn proxy_info<'a>(source: &str, destination: &str) -> ProxyInfo<'a> {
    let (source, destination) = (address(source), address(destination));
    ProxyInfo { source, destination, server_name: None, alpn: None, tls: None }
}

/// Builds a version 2 header.
fn v2_header(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u16).to_be_bytes();
    [v2::SIGNATURE, &[command, family], &length, payload].concat()
}

const ADDRESSES: &[u8] = &[192, 0, 2, 1, 198, 51, 100, 1, 0x13, 0x88, 0x01, 0xbb];

/// Builds a version 2 header with the PROXY command (0x21), TCP over IPv4 (0x11) and `tlvs`.
fn v2_header_with_tlvs(tlvs: &[u8]) -> Vec<u8> {
    v2_header(0x21, 0x11, &[ADDRESSES, tlvs].concat())
}

/// Asserts that `bytes` parses, that trailing data is ignored, and that every prefix needs more
/// input.
#[track_caller]
fn assert_parses(bytes: &[u8], expected: Header) {
    assert_eq!(read_header(bytes), Ok(Some((expected, bytes.len()))));
    let with_trailing_data = [bytes, b"\r\nGET /"].concat();
    assert_eq!(read_header(&with_trailing_data), Ok(Some((expected, bytes.len()))));
    for cut in 0..bytes.len() {
        assert_eq!(read_header(&bytes[..cut]), Ok(None), "cut at {cut}");
    }
}

#[track_caller]
fn assert_malformed(bytes: &[u8]) {
    let result = read_header(bytes);
    assert!(matches!(result, Err(HeaderFault::Malformed(_))), "{result:?}");
}

#[test]
fn v1_headers_are_parsed() {
    let ipv4 = expected_header("192.0.2.1:5000", "198.51.100.1:443");
    assert_parses(b"PROXY TCP4 192.0.2.1 198.51.100.1 5000 443\r\n", ipv4);
    let ipv6 = expected_header("[2001:db8::1]:0", "[::ffff:192.0.2.1]:65535");
    assert_parses(b"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.1 0 65535\r\n", ipv6);
    assert_parses(b"PROXY UNKNOWN\r\n", Header::LOCAL);
    assert_parses(b"PROXY UNKNOWN what\tever \xff\r\n", Header::LOCAL);
}

#[test]
fn v1_length_limit_is_exact() {
    let longest = format!("PROXY UNKNOWN {}\r\n", "f".repeat(107 - 16));
    assert_eq!(longest.len(), 107);
    assert_parses(longest.as_bytes(), Header::LOCAL);
    let too_long = longest.replace("f\r", "ff\r");
    assert_eq!(read_header(too_long.as_bytes()), Err(HeaderFault::TooLarge));
    assert_eq!(read_header(&too_long.as_bytes()[..106]), Ok(None));
    assert_eq!(read_header(&too_long.as_bytes()[..107]), Err(HeaderFault::TooLarge));
}

#[test]
fn ambiguous_v1_headers_are_rejected() {
    for line in [
        "TCP4 192.0.2.1 198.51.100.1 5000 443 ",
        "TCP4  192.0.2.1 198.51.100.1 5000 443",
        "TCP4 192.0.2.1 198.51.100.1 5000",
        "TCP4 192.0.2.1 198.51.100.1 05000 443",
        "TCP4 192.0.2.1 198.51.100.1 5000 65536",
        "TCP4 192.0.2.1 198.51.100.1 5000 ",
        "TCP4 192.0.2.01 198.51.100.1 5000 443",
        "TCP4 192.0.2 198.51.100.1 5000 443",
        "TCP4 ::1 ::1 5000 443",
        "TCP6 192.0.2.1 198.51.100.1 5000 443",
        "TCP6 [::1] ::1 5000 443",
        "TCP4",
        "UNKNOWNS",
    ] {
        assert_malformed(format!("PROXY {line}\r\n").as_bytes());
    }
}

#[test]
fn invalid_v1_header_is_rejected_before_crlf() {
    assert_malformed(b"PROXY TCP5");
    assert_malformed(b"PROXY tcp4");
    assert_malformed(b"PROXY  ");
    assert_malformed(b"PROXY TCP4 192.0.2.1 198.51.100.1 5000 443\n");
    assert_malformed(b"PROXY TCP4 192.0.2.1\r ");
    assert_malformed(b"PROXY TCP4 +");
    assert_malformed(b"PROXY UNKNOWNx");
}

#[test]
fn missing_header_is_detected_at_the_first_mismatch() {
    for text in ["GET / HTTP/1.1", "\u{16}\u{3}\u{1}", "PROXX", "proxy ", "\r\n\r\nGET", "PROXY\t"]
    {
        let bytes = text.as_bytes();
        assert_eq!(read_header(bytes), Err(HeaderFault::Missing), "{text:?}");
    }
    assert_eq!(read_header(b"\r\n\r\r"), Err(HeaderFault::Missing));
}

#[test]
fn v2_headers_are_parsed() {
    let ipv4 = expected_header("192.0.2.1:5000", "198.51.100.1:443");
    assert_parses(&v2_header_with_tlvs(&[]), ipv4);
    assert_parses(&v2_header_with_tlvs(&[0x04, 0, 0, 0xe0, 0, 2, 1, 2]), ipv4);
    let mut ipv6 = [0; 36];
    (ipv6[15], ipv6[31], ipv6[33], ipv6[35]) = (1, 2, 7, 8);
    assert_parses(&v2_header(0x21, 0x21, &ipv6), expected_header("[::1]:7", "[::2]:8"));
}

#[test]
fn v2_headers_without_addresses_are_parsed() {
    assert_parses(&v2_header(0x20, 0, &[]), Header::LOCAL);
    // The family and payload of a `LOCAL` header are ignored.
    assert_parses(&v2_header(0x20, 0xff, &[1; 9]), Header::LOCAL);
    assert_parses(&v2_header(0x21, 0, &[]), Header::default());
    assert_parses(&v2_header(0x21, 0x31, &[b'/'; 216]), Header::default());
}

/// After the signature come the version and command byte (0x21 is PROXY), the family byte (0x11
/// is TCP over IPv4) and a two-byte length. Each is validated as soon as it has arrived.
#[test]
fn invalid_v2_fields_are_rejected_immediately() {
    let parse_v2 = |bytes: &[u8]| read_header(&[v2::SIGNATURE, bytes].concat());
    for command in [0x22, 0x2f] {
        assert!(matches!(parse_v2(&[command]), Err(HeaderFault::Unsupported(_))));
    }
    assert!(matches!(parse_v2(&[0x11]), Err(HeaderFault::Malformed(_))));
    for family in [0x01, 0x10, 0x12, 0x22, 0x32, 0x41] {
        assert!(
            matches!(parse_v2(&[0x21, family]), Err(HeaderFault::Unsupported(_))),
            "{family:x}"
        );
    }
    // Lengths above the limit, and below the size of the address block.
    assert_eq!(parse_v2(&[0x21, 0x11, 0x10, 0x01]), Err(HeaderFault::TooLarge));
    assert_eq!(parse_v2(&[0x21, 0x11, 0x10, 0x00]), Ok(None));
    for (family, short_len) in [(0x11, 11), (0x21, 35), (0x31, 215)] {
        assert!(matches!(parse_v2(&[0x21, family, 0, short_len]), Err(HeaderFault::Malformed(_))));
        assert_eq!(parse_v2(&[0x21, family, 0, short_len + 1]), Ok(None));
    }
}

/// A TLV is a type byte (0x04 is NOOP), a two-byte length and the value.
#[test]
fn inconsistent_tlv_lengths_are_malformed() {
    assert_malformed(&v2_header_with_tlvs(&[0x04]));
    assert_malformed(&v2_header_with_tlvs(&[0x04, 0]));
    assert_malformed(&v2_header_with_tlvs(&[0x04, 0, 1]));
    assert_malformed(&v2_header_with_tlvs(&[0x04, 0, 0, 0x04, 0, 2, 1]));
}

/// The header has a CRC32C TLV (type 0x03), initially zero, followed by a NOOP TLV (type 0x04).
#[test]
fn checksum_is_verified() {
    let tlvs = [0x03, 0, 4, 0, 0, 0, 0, 0x04, 0, 1, 9];
    let mut bytes = v2_header_with_tlvs(&tlvs);
    let offset = bytes.len() - 8;
    let sum = v2::checksum(&bytes, offset);
    assert_eq!(read_header(&bytes), Err(HeaderFault::Checksum));
    bytes[offset..offset + 4].copy_from_slice(&sum.to_be_bytes());
    assert_parses(&bytes, expected_header("192.0.2.1:5000", "198.51.100.1:443"));
    *bytes.last_mut().unwrap() ^= 1;
    assert_eq!(read_header(&bytes), Err(HeaderFault::Checksum));
    assert_malformed(&v2_header_with_tlvs(&[0x03, 0, 3, 0, 0, 0]));
    assert_malformed(&v2_header_with_tlvs(&[[0x03, 0, 4, 0, 0, 0, 0]; 2].concat()));
}

#[test]
fn v1_encoding_is_stable() {
    let line =
        |info: &ProxyInfo<'_>| String::from_utf8(write_header(HeaderVersion::V1, info)).unwrap();
    let ipv4 = line(&proxy_info("192.0.2.1:5000", "[::ffff:198.51.100.1]:443"));
    assert_eq!(ipv4, "PROXY TCP4 192.0.2.1 198.51.100.1 5000 443\r\n");
    let mixed = line(&proxy_info("192.0.2.1:5000", "[2001:db8::1]:443"));
    assert_eq!(mixed, "PROXY TCP6 ::ffff:192.0.2.1 2001:db8::1 5000 443\r\n");
    assert_eq!(write_local(HeaderVersion::V1), b"PROXY UNKNOWN\r\n");
}

#[test]
fn v2_encoding_is_stable() {
    let plain = write_header(HeaderVersion::V2, &proxy_info("192.0.2.1:5000", "198.51.100.1:443"));
    let golden =
        *b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xc6\x33\x64\x01\x13\x88\x01\xbb";
    assert_eq!(plain, golden);
    assert_eq!(write_local(HeaderVersion::V2), b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0");
}

#[test]
fn tls_tlv_encoding_is_stable() {
    let tls = ProxyTlsInfo {
        version: "TLSv1.3",
        cipher: Some("TLS13_A"),
        common_name: Some("client.a"),
        verified: true,
        resumed: false,
    };
    let info = ProxyInfo {
        server_name: Some("a.b"),
        alpn: Some(b"h2"),
        tls: Some(tls),
        ..proxy_info("192.0.2.1:5000", "198.51.100.1:443")
    };
    let tlvs = b"\x01\0\x02h2\x02\0\x03a.b\x20\0\x24\x07\0\0\0\0\
                 \x21\0\x07TLSv1.3\x22\0\x08client.a\x23\0\x07TLS13_A";
    assert_eq!(write_header(HeaderVersion::V2, &info), v2_header_with_tlvs(tlvs));
    // On resumption, only the session certificate flag is set.
    let resumed = ProxyInfo { tls: Some(ProxyTlsInfo { resumed: true, ..tls }), ..info };
    let mut tlvs = tlvs.to_vec();
    tlvs[14] = 5;
    assert_eq!(write_header(HeaderVersion::V2, &resumed), v2_header_with_tlvs(&tlvs));
}

#[test]
fn unverified_client_has_no_common_name() {
    let tls = ProxyTlsInfo {
        version: "TLSv1.2",
        cipher: None,
        common_name: Some("client.a"),
        verified: false,
        resumed: false,
    };
    let info = ProxyInfo { tls: Some(tls), ..proxy_info("192.0.2.1:5000", "198.51.100.1:443") };
    let tlvs = b"\x20\0\x0f\x01\0\0\0\x01\x21\0\x07TLSv1.2";
    assert_eq!(write_header(HeaderVersion::V2, &info), v2_header_with_tlvs(tlvs));
}

#[test]
fn oversized_tlv_values_are_omitted() {
    let long = "a".repeat(513);
    let fits = "a".repeat(512);
    let tls = ProxyTlsInfo {
        version: "TLSv1.3",
        cipher: Some(&fits),
        common_name: Some(&long),
        verified: true,
        resumed: false,
    };
    let info = ProxyInfo {
        server_name: Some(&fits),
        alpn: Some(fits.as_bytes()),
        tls: Some(tls),
        ..proxy_info("[2001:db8::1]:5000", "198.51.100.1:443")
    };
    let bytes = write_header(HeaderVersion::V2, &info);
    assert!(!bytes.contains(&0x22), "no common name");
    assert!(bytes.len() > 3 * 512);
    assert_parses(&bytes, expected_header("[2001:db8::1]:5000", "[::ffff:198.51.100.1]:443"));
}

proptest! {
    #[test]
    fn encoded_headers_round_trip(
        source in any::<(std::net::IpAddr, u16)>(),
        destination in any::<(std::net::IpAddr, u16)>(),
        name in proptest::option::of("[a-z.]{0,600}"),
    ) {
        let info = ProxyInfo {
            source: source.into(),
            destination: destination.into(),
            server_name: name.as_deref(),
            alpn: None,
            tls: None,
        };
        let ip = |address: Option<SocketAddr>| address.map(|a| (a.ip().to_canonical(), a.port()));
        for version in [HeaderVersion::V1, HeaderVersion::V2] {
            let bytes = write_header(version, &info);
            let (header, consumed) = read_header(&bytes).unwrap().unwrap();
            prop_assert_eq!(consumed, bytes.len());
            prop_assert_eq!(ip(header.source), ip(Some(info.source)));
            prop_assert_eq!(ip(header.destination), ip(Some(info.destination)));
        }
    }

    /// Once a prefix of the input gives a header or an error, every longer prefix gives the same.
    /// The input is random, random after the version 2 signature, or a header with one corrupt
    /// byte.
    #[test]
    fn result_is_stable_under_more_input(
        (kind, mut bytes) in (0..4, vec(any::<u8>(), 0..60)),
        (offset, byte) in (any::<prop::sample::Index>(), any::<u8>()),
    ) {
        match kind {
            0 => {}
            1 => bytes = [v2::SIGNATURE, &bytes].concat(),
            2 => bytes = v2_header_with_tlvs(&bytes),
            _ => bytes = b"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.1 0 65535\r\n".to_vec(),
        }
        if kind > 1 {
            let offset = offset.index(bytes.len());
            bytes[offset] = byte;
        }
        let mut first_result = None;
        for end in 0..=bytes.len() {
            let result = read_header(&bytes[..end]);
            if let Some(first_result) = &first_result {
                prop_assert_eq!(first_result, &result);
            } else if result != Ok(None) {
                first_result = Some(result);
            }
        }
    }
}
