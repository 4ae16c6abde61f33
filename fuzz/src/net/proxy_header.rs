//! PROXY header parsing. Later bytes never change the result, and the addresses survive a round
//! trip.

use std::net::SocketAddr;

use tidegate_net::{Header, HeaderVersion, ProxyInfo, read_header, write_header};

use super::parse_with_prefixes;

/// Parses `bytes` as a PROXY protocol header, and round-trips its addresses through v1 and v2.
pub fn fuzz(bytes: &[u8]) {
    let Ok(Some((header, consumed))) = parse_with_prefixes(bytes, read_header) else { return };
    assert_eq!(
        read_header(&bytes[..consumed]),
        Ok(Some((header, consumed))),
        "the reported length is exact"
    );
    assert!((0..consumed).rev().take(3).all(|cut| read_header(&bytes[..cut]) == Ok(None)));
    let Header { source: Some(source), destination: Some(destination), local: false } = header
    else {
        assert_eq!((header.source, header.destination), (None, None));
        return;
    };
    let info = ProxyInfo { source, destination, server_name: Some("a.b"), alpn: None, tls: None };
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    for version in [HeaderVersion::V1, HeaderVersion::V2] {
        let encoded = write_header(version, &info);
        let Ok(Some((decoded, length))) = read_header(&encoded) else {
            panic!("cannot parse the encoded header: {encoded:?}");
        };
        assert_eq!(length, encoded.len());
        assert_eq!(decoded.source.map(canonical), Some(canonical(source)));
        assert_eq!(decoded.destination.map(canonical), Some(canonical(destination)));
    }
}
