//! Request and response bodies of `grpc.health.v1.Health/Check`: a 5-byte prefix and a protobuf
//! message (<https://github.com/grpc/grpc/blob/master/doc/health-checking.md>).

use prost::Message;

use super::Finding;

/// The request body that queries `service`. An empty name queries the whole server.
pub fn grpc_health_request(service: &str) -> Vec<u8> {
    let message = HealthCheckRequest { service: service.to_owned() }.encode_to_vec();
    let mut framed = vec![0];
    framed.extend_from_slice(&(message.len() as u32).to_be_bytes());
    framed.extend_from_slice(&message);
    framed
}

/// Interprets the response body. Only `SERVING` is healthy.
pub fn read_grpc_health(body: &[u8]) -> Finding {
    let message = match body {
        // A gRPC message starts with a compression flag and a 4-byte length.
        [0, a, b, c, d, message @ ..] => {
            let length = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
            message.get(..length)
        }
        _ => None,
    };
    let response = message.and_then(|message| HealthCheckResponse::decode(message).ok());
    match response.map(|response| response.status) {
        Some(1) => Finding::Up("SERVING".to_owned()),
        Some(0) => Finding::Down("UNKNOWN: the server reports no serving status".to_owned()),
        Some(2) => Finding::Down("NOT_SERVING".to_owned()),
        Some(3) => Finding::Down("SERVICE_UNKNOWN".to_owned()),
        Some(other) => Finding::Down(format!("unknown serving status {other}")),
        None => Finding::Down("invalid HealthCheckResponse".to_owned()),
    }
}

#[derive(Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encodes_service_name() {
        assert_eq!(grpc_health_request(""), [0; 5]);
        assert_eq!(grpc_health_request("a.B"), *b"\0\0\0\0\x05\x0a\x03a.B");
        let long = grpc_health_request(&"x".repeat(300));
        assert_eq!(long[..8], [0, 0, 0, 1, 0x2f, 0x0a, 0xac, 0x02]);
    }

    #[test]
    fn only_serving_status_is_healthy() {
        let parse = |message: &[u8]| {
            let length = (message.len() as u32).to_be_bytes();
            read_grpc_health(&[&[0][..], &length, message].concat())
        };
        let describe = |message: &[u8]| match parse(message) {
            Finding::Up(text) | Finding::Full(text) => text,
            Finding::Down(text) => format!("down: {text}"),
        };
        assert_eq!(describe(&[8, 1]), "SERVING");
        assert_eq!(describe(&[8, 2]), "down: NOT_SERVING");
        assert_eq!(describe(&[8, 3]), "down: SERVICE_UNKNOWN");
        assert!(describe(&[]).starts_with("down: UNKNOWN"));
        assert_eq!(describe(&[8, 0x80, 1]), "down: unknown serving status 128");
        // Unknown fields from later protocol versions.
        assert_eq!(describe(&[0x12, 2, 8, 2, 0x18, 9, 0x25, 1, 2, 3, 4, 8, 1]), "SERVING");
        for malformed in [&[8][..], &[0x12, 9, 1], &[0], &[0x0f], &[0xff; 12]] {
            assert!(describe(malformed).contains("invalid HealthCheckResponse"), "{malformed:?}");
        }
        for malformed in [&b""[..], b"\0\0\0\0", b"\x01\0\0\0\0", b"\0\0\0\0\x03\x08\x01"] {
            assert!(matches!(read_grpc_health(malformed), Finding::Down(_)), "{malformed:?}");
        }
    }
}
