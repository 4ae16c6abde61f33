//! PROXY header parsing. Later bytes never change the result, and the addresses survive a round
//! trip.

use std::net::SocketAddr;

use tidegate::net::{Header, HeaderVersion, ProxyInfo, read_header, write_header};

use super::settled;

/// The input is the first bytes of a connection.
pub fn take(bytes: &[u8]) {
    let Ok(Some((header, taken))) = settled(bytes, read_header) else { return };
    assert_eq!(read_header(&bytes[..taken]), Ok(Some((header, taken))), "it ends where it says");
    assert!((0..taken).rev().take(3).all(|cut| read_header(&bytes[..cut]) == Ok(None)));
    let Header { source: Some(source), destination: Some(destination), local: false } = header
    else {
        assert_eq!((header.source, header.destination), (None, None));
        return;
    };
    let told = ProxyInfo { source, destination, server_name: Some("a.b"), alpn: None, tls: None };
    let plain = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    for version in [HeaderVersion::V1, HeaderVersion::V2] {
        let written = write_header(version, &told);
        let Ok(Some((again, length))) = read_header(&written) else {
            panic!("what was written cannot be read: {written:?}");
        };
        assert_eq!(length, written.len());
        assert_eq!(again.source.map(plain), Some(plain(source)));
        assert_eq!(again.destination.map(plain), Some(plain(destination)));
    }
}
