//! Builds raw OCSP responses without a valid signature.

/// The DER encoding of the certificate status `good`.
pub const GOOD: &[u8] = &[0x80, 0];
/// The DER encoding of `revoked`.
pub const REVOKED: &[u8] = b"\xa1\x11\x18\x0f20240101000000Z";
/// The DER encoding of `unknown`.
pub const UNKNOWN: &[u8] = &[0x82, 0];

/// A response for the certificate with this serial number, valid from the start of 2024.
pub fn response(serial: &[u8], status: &[u8], next_update: Option<&str>) -> Vec<u8> {
    let sha1_oid = [6, 5, 0x2b, 0x0e, 3, 2, 0x1a, 5, 0];
    let ecdsa_oid = [6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let basic_oid = [6, 9, 0x2b, 6, 1, 5, 5, 7, 0x30, 1, 1];
    let hash = encode_der(0x04, &[&[7; 20]]);
    let time = |text: &str| encode_der(0x18, &[text.as_bytes()]);
    let now = time("20240101000000Z");
    let cert_id = encode_der(
        0x30,
        &[&encode_der(0x30, &[&sha1_oid]), &hash, &hash, &encode_der(0x02, &[serial])],
    );
    let next = next_update.map_or_else(Vec::new, |next| encode_der(0xa0, &[&time(next)]));
    let single_response = encode_der(0x30, &[&cert_id, status, &now, &next]);
    let response_data = encode_der(
        0x30,
        &[&encode_der(0xa2, &[&hash]), &now, &encode_der(0x30, &[&single_response])],
    );
    let basic_response = encode_der(
        0x30,
        &[&response_data, &encode_der(0x30, &[&ecdsa_oid]), &encode_der(0x03, &[&[0, 1, 2, 3]])],
    );
    let body = encode_der(0x30, &[&basic_oid, &encode_der(0x04, &[&basic_response])]);
    encode_der(0x30, &[&[0x0a, 1, 0], &encode_der(0xa0, &[&body])])
}

/// Encodes a DER value.
fn encode_der(tag: u8, content: &[&[u8]]) -> Vec<u8> {
    let content = content.concat();
    let length = content.len();
    let mut bytes = vec![tag];
    match u8::try_from(length) {
        Ok(short @ ..0x80) => bytes.push(short),
        Ok(long) => bytes.extend([0x81, long]),
        Err(_) => bytes.extend([0x82, (length >> 8) as u8, length as u8]),
    }
    bytes.extend(content);
    bytes
}
