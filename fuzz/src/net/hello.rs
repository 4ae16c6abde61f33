//! ClientHello parsing for TLS passthrough. Later bytes never change the result, and any server
//! name used for routing can be written in a route.

use tidegate_net::client_hello::LARGEST_HELLO;
use tidegate_net::{ClientHello, ClientHelloError, read_hello};

use super::parse_with_prefixes;

/// Parses `bytes` as a TLS ClientHello, and checks that the result is consistent with the input.
pub fn fuzz(bytes: &[u8]) {
    match parse_with_prefixes(bytes, read_hello) {
        Ok(Some(ClientHello { server_name, alpn })) => {
            if let Some(name) = server_name {
                let is_lowercase_ascii = |byte: u8| byte.is_ascii() && !byte.is_ascii_uppercase();
                assert!(name.bytes().all(is_lowercase_ascii), "{name:?}");
                assert!(!name.is_empty() && name.len() <= 253 && !name.ends_with('.'), "{name:?}");
            }
            assert!(alpn.iter().all(|protocol| !protocol.is_empty()));
        }
        Ok(None) => assert!(bytes.len() < LARGEST_HELLO, "incomplete at the size limit"),
        Err(ClientHelloError::NotTls) => assert!(!bytes.starts_with(&[0x16, 3])),
        Err(ClientHelloError::Malformed(_) | ClientHelloError::TooLarge) => {
            assert_eq!(bytes[0], 0x16)
        }
    }
}
