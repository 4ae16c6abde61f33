use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// A ClientHello from OpenSSL 3.0 for `www.example.org`, with ALPN h2 and http/1.1, up to TLS 1.2.
const OPENSSL_HELLO: &str = "16030100c7010000c30303c5393b2ec208619aaf402de8fb6f67c861bde8fff82ff020302c3440\
    a43d8bfd00001ec02cc030c02bc02fcca9cca8c024c028c023c027009f009e006b006700ff0100007c000000140012\
    00000f7777772e6578616d706c652e6f7267000b000403000102000a000c000a001d0017001e001900180023000000\
    10000e000c02683208687474702f312e310016000000170000000d002a0028040305030603080708080809080a080b\
    080408050806040105010601030303010302040205020602";

fn openssl_hello() -> Vec<u8> {
    (0..OPENSSL_HELLO.len())
        .step_by(2)
        .map(|offset| u8::from_str_radix(&OPENSSL_HELLO[offset..offset + 2], 16).unwrap())
        .collect()
}

fn hello(server_name: Option<&str>, alpn: &[&str]) -> ClientHello {
    ClientHello {
        server_name: server_name.map(str::to_owned),
        alpn: alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect(),
    }
}

fn expected_openssl_hello() -> ClientHello {
    hello(Some("www.example.org"), &["h2", "http/1.1"])
}

fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
}

fn extension(kind: u16, body: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes()[..], &length_prefixed(body)].concat()
}

fn sni(name: &[u8]) -> Vec<u8> {
    extension(SERVER_NAME, &length_prefixed(&[&[HOST_NAME], &length_prefixed(name)[..]].concat()))
}

/// Builds a ClientHello message in which `rest` follows the compression methods.
fn build_message(rest: &[u8]) -> Vec<u8> {
    let fixed = [&[3, 3][..], &[7; 32], &[0], &[0, 2, 0x13, 1], &[1, 0]].concat();
    let body = [&fixed[..], rest].concat();
    [&[CLIENT_HELLO][..], &(body.len() as u32).to_be_bytes()[1..], &body].concat()
}

fn split_into_records(message: &[u8], size: usize) -> Vec<u8> {
    message
        .chunks(size)
        .flat_map(|part| [&[HANDSHAKE, 3, 1][..], &length_prefixed(part)].concat())
        .collect()
}

/// Builds a complete ClientHello with these extensions.
fn hello_with_extensions(extensions: &[Vec<u8>]) -> Vec<u8> {
    split_into_records(&build_message(&length_prefixed(&extensions.concat())), MAX_RECORD_PAYLOAD)
}

fn parse_server_name(name: &[u8]) -> Result<Option<String>, ClientHelloError> {
    read_hello(&hello_with_extensions(&[sni(name)])).map(|hello| hello.unwrap().server_name)
}

#[track_caller]
fn assert_malformed(bytes: &[u8]) {
    let result = read_hello(bytes);
    assert!(matches!(result, Err(ClientHelloError::Malformed(_))), "{result:?}");
}

#[test]
fn parses_openssl_hello_and_waits_on_every_prefix() {
    let bytes = openssl_hello();
    assert_eq!(read_hello(&bytes), Ok(Some(expected_openssl_hello())));
    for cut in 0..bytes.len() {
        assert_eq!(read_hello(&bytes[..cut]), Ok(None), "cut at {cut}");
    }
}

#[test]
fn trailing_data_is_ignored() {
    let bytes = [&openssl_hello()[..], b"\x17whatever"].concat();
    assert_eq!(read_hello(&bytes), Ok(Some(expected_openssl_hello())));
}

#[test]
fn reassembles_two_records_split_anywhere() {
    let message = &openssl_hello()[RECORD_HEADER_LEN..];
    for cut in 1..message.len() {
        let (head, tail) = message.split_at(cut);
        let bytes = [
            split_into_records(head, MAX_RECORD_PAYLOAD),
            split_into_records(tail, MAX_RECORD_PAYLOAD),
        ]
        .concat();
        assert_eq!(read_hello(&bytes), Ok(Some(expected_openssl_hello())), "cut at {cut}");
        for end in 0..bytes.len() {
            assert_eq!(read_hello(&bytes[..end]), Ok(None), "cut at {cut}, {end} bytes");
        }
    }
}

#[test]
fn reassembles_one_byte_records() {
    assert_eq!(
        read_hello(&split_into_records(&openssl_hello()[RECORD_HEADER_LEN..], 1)),
        Ok(Some(expected_openssl_hello()))
    );
}

#[test]
fn accepts_any_minor_record_version() {
    for minor in 0..=4 {
        let mut bytes = openssl_hello();
        bytes[2] = minor;
        assert_eq!(read_hello(&bytes), Ok(Some(expected_openssl_hello())));
    }
}

#[test]
fn parses_rustls_hello_with_hybrid_key_share() {
    let roots = rustls::RootCertStore::empty();
    let provider = std::sync::Arc::clone(crate::tls::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = "App.Example.".try_into().unwrap();
    let mut client = rustls::ClientConnection::new(config.into(), name).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    assert!(bytes.len() > 1000, "the hybrid key share is missing");
    assert_eq!(read_hello(&bytes), Ok(Some(hello(Some("app.example"), &["h2"]))));
}

#[test]
fn extensions_and_sni_are_optional() {
    let without_extensions = split_into_records(&build_message(&[]), MAX_RECORD_PAYLOAD);
    assert_eq!(read_hello(&without_extensions), Ok(Some(ClientHello::default())));
    assert_eq!(read_hello(&hello_with_extensions(&[])), Ok(Some(ClientHello::default())));
    let grease = [extension(0x0a0a, &[]), sni(b"a.b"), extension(0xfafa, &[0])];
    assert_eq!(read_hello(&hello_with_extensions(&grease)), Ok(Some(hello(Some("a.b"), &[]))));
}

#[test]
fn non_tls_input_is_rejected_immediately() {
    for text in ["GET / HTTP/1.1\r\n", "SSH-2.0-", "\u{15}", "PROXY TCP4 "] {
        for end in 1..=text.len() {
            assert_eq!(read_hello(&text.as_bytes()[..end]), Err(ClientHelloError::NotTls));
        }
    }
    // An SSLv2 ClientHello, and a handshake record with an invalid version.
    assert_eq!(read_hello(&[0x80]), Err(ClientHelloError::NotTls));
    assert_eq!(read_hello(&[HANDSHAKE, 2]), Err(ClientHelloError::NotTls));
}

#[test]
fn server_name_is_normalized() {
    assert_eq!(parse_server_name(b"WWW.Example_1.org."), Ok(Some("www.example_1.org".to_owned())));
    assert_eq!(
        parse_server_name(b"xn--bcher-kva.example"),
        Ok(Some("xn--bcher-kva.example".to_owned()))
    );
    let longest = [&[b'a'; 63][..]; 4].join(&b'.');
    assert!(parse_server_name(&longest[..253]).unwrap().is_some());
    assert!(parse_server_name(&longest[..254]).is_err());
}

#[test]
fn ip_address_in_sni_is_ignored() {
    for address in ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1"] {
        assert_eq!(parse_server_name(address.as_bytes()), Ok(None));
    }
}

#[test]
fn invalid_dns_names_are_malformed() {
    let long = [b'a'; 64];
    let names: [&[u8]; 9] =
        [b"", b".", b"a..b", b".a", b"a b", b"a/b", b"a\0", "b\u{fc}cher".as_bytes(), &long];
    for name in names {
        assert!(matches!(parse_server_name(name), Err(ClientHelloError::Malformed(_))), "{name:?}");
    }
}

#[test]
fn sni_allows_only_one_host_name() {
    let entry = |kind: u8, name: &[u8]| [&[kind], &length_prefixed(name)[..]].concat();
    let two_host_names = [entry(HOST_NAME, b"a"), entry(HOST_NAME, b"b")].concat();
    assert_malformed(&hello_with_extensions(&[extension(
        SERVER_NAME,
        &length_prefixed(&two_host_names),
    )]));
    assert_malformed(&hello_with_extensions(&[sni(b"a"), sni(b"a")]));
    let with_unknown_type = [entry(9, b"\xff"), entry(HOST_NAME, b"b")].concat();
    let result = read_hello(&hello_with_extensions(&[extension(
        SERVER_NAME,
        &length_prefixed(&with_unknown_type),
    )]));
    assert_eq!(result, Ok(Some(hello(Some("b"), &[]))));
    assert_malformed(&hello_with_extensions(&[extension(SERVER_NAME, &[])]));
    assert_malformed(&hello_with_extensions(&[extension(SERVER_NAME, &[0, 0])]));
}

#[test]
fn inconsistent_lengths_are_malformed() {
    let valid = hello_with_extensions(&[sni(b"a.b"), extension(ALPN, &length_prefixed(b"\x02h2"))]);
    assert_eq!(read_hello(&valid), Ok(Some(hello(Some("a.b"), &["h2"]))));
    assert_malformed(&hello_with_extensions(&[extension(ALPN, &length_prefixed(b"\x03h2"))]));
    assert_malformed(&hello_with_extensions(&[extension(ALPN, &length_prefixed(b"\x00"))]));
    assert_malformed(&hello_with_extensions(&[extension(ALPN, &[0, 0])]));
    assert_malformed(&hello_with_extensions(&[vec![0, 16, 0]]));
    assert_malformed(&split_into_records(&build_message(&[0, 0, 7]), MAX_RECORD_PAYLOAD));
    assert_malformed(&split_into_records(&[CLIENT_HELLO, 0, 0, 1, 3], MAX_RECORD_PAYLOAD));
    assert_malformed(&[HANDSHAKE, 3, 1, 0, 0]);
    assert_malformed(&[HANDSHAKE, 3, 1, 0x40, 1]);
    // A ServerHello, and an alert between two handshake records.
    assert_malformed(&[HANDSHAKE, 3, 1, 0, 9, 2]);
    assert_malformed(&[&split_into_records(&[CLIENT_HELLO, 0], 2)[..], &[0x15]].concat());
}

#[test]
fn size_limit_is_enforced() {
    let padding = LARGEST_HELLO - RECORD_HEADER_LEN - build_message(&[0, 0, 0, 9, 0, 0]).len();
    let largest = hello_with_extensions(&[extension(9, &vec![0; padding])]);
    assert_eq!(largest.len(), LARGEST_HELLO);
    assert_eq!(read_hello(&largest), Ok(Some(ClientHello::default())));
    // One more byte is rejected as soon as the message length has been read.
    let oversized = hello_with_extensions(&[extension(9, &vec![0; padding + 1])]);
    assert_eq!(read_hello(&oversized[..9]), Err(ClientHelloError::TooLarge));
    // The message fits, but its record headers push it over the limit.
    let message = build_message(&length_prefixed(&extension(9, &[0; 4000])));
    let fragmented = split_into_records(&message, 1);
    assert_eq!(read_hello(&fragmented[..LARGEST_HELLO - 1]), Ok(None));
    assert_eq!(read_hello(&fragmented), Err(ClientHelloError::TooLarge));
}

proptest! {
    /// Once a prefix of the input gives a ClientHello or an error, every longer prefix gives the
    /// same.
    #[test]
    fn result_is_stable_under_more_input(
        (mut bytes, size) in (vec(any::<u8>(), 0..80), 1..40_usize),
        (offset, byte) in (any::<prop::sample::Index>(), any::<u8>()),
        use_valid_hello in any::<bool>(),
    ) {
        // The input is either random or a valid ClientHello with one corrupt byte.
        if use_valid_hello {
            bytes = split_into_records(&openssl_hello()[RECORD_HEADER_LEN..], size);
            let offset = offset.index(bytes.len());
            bytes[offset] = byte;
        }
        let full_result = read_hello(&bytes);
        let mut first_result = None;
        for end in 0..=bytes.len() {
            let result = read_hello(&bytes[..end]);
            if let Some(first_result) = &first_result {
                prop_assert_eq!(first_result, &result);
            } else if result != Ok(None) {
                first_result = Some(result);
            }
        }
        prop_assert_eq!(first_result.unwrap_or(Ok(None)), full_result);
    }

    /// With correct outer lengths and random extension bytes, parsing either succeeds or fails.
    #[test]
    fn complete_message_never_needs_more_input(extensions in vec(any::<u8>(), 0..60)) {
        let message = build_message(&length_prefixed(&extensions));
        prop_assert_ne!(read_hello(&split_into_records(&message, 20)), Ok(None));
    }
}
