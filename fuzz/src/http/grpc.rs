//! gRPC parsing: deadlines, messages, the status trailer, and health check responses.

use tidegate_base::health::{Finding, read_grpc_health};
use tidegate_http::grpc::{is_grpc, parse_timeout, read_message, write_message};

/// Parses `bytes` as a `grpc-timeout`, a `grpc-message`, a content type and a health check
/// response, and checks each result.
pub fn fuzz(bytes: &[u8]) {
    if let Some(timeout) = parse_timeout(bytes) {
        let text = std::str::from_utf8(bytes).expect("digits and a letter");
        let (digits, unit) = text.split_at(text.len() - 1);
        let nanos: u128 = match unit {
            "H" => 3_600_000_000_000,
            "M" => 60_000_000_000,
            "S" => 1_000_000_000,
            "m" => 1_000_000,
            "u" => 1_000,
            "n" => 1,
            other => panic!("{other:?} is not a unit"),
        };
        assert!(digits.len() <= 8);
        assert_eq!(timeout.as_nanos(), digits.parse::<u128>().unwrap() * nanos);
    }

    let text = read_message(bytes);
    let mut encoded = Vec::new();
    write_message(&mut encoded, &text);
    assert!(encoded.iter().all(|byte| matches!(byte, b' '..=b'~')), "not a valid header value");
    assert_eq!(read_message(&encoded), text);

    assert!(!is_grpc(bytes) || !bytes.to_ascii_lowercase().starts_with(b"application/grpc-web"));
    if let Finding::Up(_) = read_grpc_health(bytes) {
        assert!(bytes.len() >= 7 && bytes[0] == 0, "healthy without a status message");
    }
}
