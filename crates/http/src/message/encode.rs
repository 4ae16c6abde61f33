//! Encodes numbers, addresses and untrusted text for headers and generated bodies.

use std::io::Write;
use std::net::IpAddr;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode, utf8_percent_encode};

use super::field_name::is_token;
use crate::uri::query::NON_UNRESERVED;

/// Writes an HTTP/1 header line.
#[inline]
pub fn field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Writes a request target in origin form.
#[inline]
pub fn target(out: &mut Vec<u8>, path: &str, query: Option<&str>) {
    out.extend_from_slice(path.as_bytes());
    if let Some(query) = query {
        out.push(b'?');
        out.extend_from_slice(query.as_bytes());
    }
}

/// Writes `number` in decimal.
pub fn number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// For each octet, its decimal digits followed by a dot, and their total length.
static OCTETS: [([u8; 4], u8); 256] = {
    let (mut octets, mut byte) = ([([0; 4], 0); 256], 0);
    while byte < 256 {
        let [hundreds, tens, ones] = [byte / 100, byte / 10 % 10, byte % 10];
        let [hundreds, tens, ones] = [b'0' + hundreds as u8, b'0' + tens as u8, b'0' + ones as u8];
        octets[byte] = match byte {
            0..10 => ([ones, b'.', 0, 0], 2),
            10..100 => ([tens, ones, b'.', 0], 3),
            _ => ([hundreds, tens, ones, b'.'], 4),
        };
        byte += 1;
    }
    octets
};

/// Writes an address without brackets: `2001:db8::1`.
pub fn address(out: &mut Vec<u8>, address: IpAddr) {
    match address {
        // Much faster than the formatter, and most addresses are IPv4.
        IpAddr::V4(address) => {
            let (mut text, mut length) = ([0; 16], 0);
            for byte in address.octets() {
                let (digits, end) = OCTETS[usize::from(byte)];
                text[length..length + 4].copy_from_slice(&digits);
                length += usize::from(end);
            }
            out.extend_from_slice(&text[..length - 1]);
        }
        // Writing to a vector does not fail.
        IpAddr::V6(address) => _ = write!(out, "{address}"),
    }
}

/// Writes an address for `Forwarded` (RFC 7239, section 6): `192.0.2.1`, `"[2001:db8::1]"`.
pub fn node(out: &mut Vec<u8>, node: IpAddr) {
    if node.is_ipv4() {
        return address(out, node);
    }
    out.extend_from_slice(b"\"[");
    address(out, node);
    out.extend_from_slice(b"]\"");
}

/// Writes a parameter value, quoted unless it is a token.
pub fn token_or_quoted(out: &mut Vec<u8>, text: &str) {
    if is_token(text) {
        out.extend_from_slice(text.as_bytes());
    } else {
        quoted(out, text);
    }
}

/// Writes a structured field string (RFC 9651). Anything but printable ASCII becomes `?`.
pub fn quoted(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend_from_slice(&[b'\\', character as u8]),
            ' '..='~' => out.push(character as u8),
            _ => out.push(b'?'),
        }
    }
    out.push(b'"');
}

/// Replaces control characters from `start` onward with spaces, to prevent header injection.
pub fn replace_control_chars(out: &mut [u8], start: usize) {
    for byte in out.iter_mut().skip(start).filter(|byte| byte.is_ascii_control()) {
        *byte = b' ';
    }
}

/// Writes `text` as the value of a query parameter, percent-encoding all but unreserved characters.
pub fn uri_component(out: &mut Vec<u8>, text: &str) {
    out.extend(utf8_percent_encode(text, NON_UNRESERVED).flat_map(str::bytes));
}

/// Writes a URI reference, percent-encoding disallowed bytes. `%` is left unchanged.
pub fn uri(out: &mut Vec<u8>, text: &[u8]) {
    const ENCODED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'<')
        .add(b'>')
        .add(b'\\')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');
    out.extend(percent_encode(text, ENCODED).flat_map(str::bytes));
}

/// Escapes text for HTML content or an attribute value.
pub fn html(out: &mut Vec<u8>, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'&' => out.extend_from_slice(b"&amp;"),
            b'<' => out.extend_from_slice(b"&lt;"),
            b'>' => out.extend_from_slice(b"&gt;"),
            b'"' => out.extend_from_slice(b"&quot;"),
            b'\'' => out.extend_from_slice(b"&#39;"),
            _ => out.push(byte),
        }
    }
}

/// Escapes text for a JSON string.
pub fn json(out: &mut Vec<u8>, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            0..=0x1f => _ = write!(out, "\\u{byte:04x}"),
            _ => out.push(byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_encoders_keep_exactly_their_allowed_bytes() {
        for byte in 0..=u8::MAX {
            let expected = |is_kept| match is_kept {
                true => char::from(byte).to_string(),
                false => format!("%{byte:02X}"),
            };
            let is_allowed = byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
            assert_eq!(encode_to_string(|out| uri(out, &[byte])), expected(is_allowed));
            if let Ok(text) = str::from_utf8(&[byte]) {
                let is_unreserved = crate::uri::path::is_unreserved(byte);
                assert_eq!(
                    encode_to_string(|out| uri_component(out, text)),
                    expected(is_unreserved)
                );
            }
        }
    }

    fn encode_to_string(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn numbers_and_addresses_match_display() {
        for value in [0, 9, 10, 255, 65_536, u64::MAX] {
            assert_eq!(encode_to_string(|out| number(out, value)), value.to_string());
        }
        for text in ["0.0.0.0", "192.0.2.10", "255.255.255.255", "::1", "2001:db8::1:0"] {
            assert_eq!(encode_to_string(|out| address(out, text.parse().unwrap())), text);
        }
        assert_eq!(encode_to_string(|out| node(out, "::1".parse().unwrap())), "\"[::1]\"");
        assert_eq!(encode_to_string(|out| node(out, "10.0.0.1".parse().unwrap())), "10.0.0.1");
    }

    #[test]
    fn untrusted_text_is_escaped() {
        assert_eq!(encode_to_string(|out| quoted(out, "a\"b\\ä\n")), r#""a\"b\\??""#);
        assert_eq!(encode_to_string(|out| token_or_quoted(out, "a.example")), "a.example");
        assert_eq!(encode_to_string(|out| token_or_quoted(out, "a:80")), "\"a:80\"");
        assert_eq!(encode_to_string(|out| html(out, "<a b='\"&")), "&lt;a b=&#39;&quot;&amp;");
        assert_eq!(encode_to_string(|out| json(out, "\"\\\u{1}ä")), "\\\"\\\\\\u0001ä");
        assert_eq!(encode_to_string(|out| uri(out, b"/a b%20\r\n\\\xc3")), "/a%20b%20%0D%0A%5C%C3");
    }
}
