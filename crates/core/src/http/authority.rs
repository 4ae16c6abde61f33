//! The target host and port of a request (RFC 9110, section 7.2).

use std::net::Ipv6Addr;

/// A validated `uri-host [ ":" port ]`. It has no userinfo, and the host is not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authority<'b> {
    /// The complete authority, as received.
    pub text: &'b str,
    /// A name, an IPv4 address or a bracketed IPv6 address, as received.
    pub host: &'b str,
    /// The port, if present. `host:` has no port.
    pub port: Option<u16>,
}

impl<'b> Authority<'b> {
    /// Parses `value`, or returns `None` if it is invalid. Addresses with a zone and `IPvFuture`
    /// literals are rejected, because they cannot identify a server.
    pub fn parse(value: &'b [u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let end = match text.strip_prefix('[') {
            Some(address) => address.find(']')? + 2,
            None => value.iter().position(|byte| *byte == b':').unwrap_or(text.len()),
        };
        let (host, port) = text.split_at(end);
        let valid = match host.strip_prefix('[') {
            Some(address) => address.strip_suffix(']')?.parse::<Ipv6Addr>().is_ok(),
            None => is_reg_name(host.as_bytes()),
        };
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => None,
            None => return None,
            Some("") => None,
            Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
                Some(digits.parse().ok()?)
            }
            Some(_) => return None,
        };
        valid.then_some(Self { text, host, port })
    }

    /// Whether both name the same host and port. A missing port means `default_port`.
    pub fn is_equivalent(&self, other: &Authority<'_>, default_port: u16) -> bool {
        self.host.eq_ignore_ascii_case(other.host)
            && self.port.unwrap_or(default_port) == other.port.unwrap_or(default_port)
    }
}

/// Whether `name` is a non-empty `reg-name` (RFC 3986, section 3.2.2). IPv4 addresses qualify.
fn is_reg_name(name: &[u8]) -> bool {
    let is_plain = |part: &[u8]| part.iter().all(|byte| NAME_BYTES[usize::from(*byte)]);
    let is_escaped = |rest: &[u8]| {
        rest.len() >= 2 && rest[..2].iter().all(u8::is_ascii_hexdigit) && is_plain(&rest[2..])
    };
    let mut parts = name.split(|byte| *byte == b'%');
    !name.is_empty()
        && (is_plain(name) || parts.next().is_some_and(is_plain) && parts.all(is_escaped))
}

/// The bytes allowed unescaped in a host name. This is a lookup table because it is used for every
/// byte of every request's host.
static NAME_BYTES: [bool; 256] = {
    let (mut bytes, mut byte) = ([false; 256], 0);
    while byte < 256 {
        bytes[byte] = is_name_byte(byte as u8);
        byte += 1;
    }
    bytes
};

/// Whether `byte` may appear unescaped in a host name (RFC 3986, `unreserved` or `sub-delims`).
const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(
            byte,
            b'-' | b'.'
                | b'_'
                | b'~'
                | b'!'
                | b'$'
                | b'&'
                | b'\''
                | b'('
                | b')'
                | b'*'
                | b'+'
                | b','
                | b';'
                | b'='
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_host_with_optional_port() {
        for (text, host, port) in [
            ("a", "a", None),
            ("Example.ORG.", "Example.ORG.", None),
            ("a_b~c!$&'()*+,;=%2Fd:8080", "a_b~c!$&'()*+,;=%2Fd", Some(8080)),
            ("192.0.2.1:0080", "192.0.2.1", Some(80)),
            ("[2001:db8::1]", "[2001:db8::1]", None),
            ("[::ffff:192.0.2.1]:443", "[::ffff:192.0.2.1]", Some(443)),
            ("a:", "a", None),
        ] {
            let expected = Authority { text, host, port };
            assert_eq!(Authority::parse(text.as_bytes()), Some(expected));
        }
    }

    #[test]
    fn rejects_invalid_authority() {
        for text in [
            "",
            ":80",
            "a b",
            "a\tb",
            "a/b",
            "a?b",
            "a#b",
            "u@a",
            "u:p@a",
            "a:b",
            "a:+80",
            "a:80 ",
            "a:65536",
            "a:80:80",
            "a%",
            "a%2",
            "a%zz",
            "a\\b",
            "<a>",
            "a|b",
            "ä",
            "[",
            "[]",
            "[::1",
            "::1",
            "[::1]80",
            "[::1]a",
            "[::1]:x",
            "[a]",
            "[192.0.2.1]",
            "[fe80::1%25lo]",
            "]",
            "[[::1]]",
        ] {
            assert_eq!(Authority::parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(Authority::parse(b"a\xff"), None);
    }

    #[test]
    fn equivalence_ignores_case_and_default_port() {
        let equivalent = |one: &str, other: &str| {
            let [one, other] = [one, other].map(|text| Authority::parse(text.as_bytes()).unwrap());
            one.is_equivalent(&other, 80)
        };
        assert!(equivalent("a.b", "A.B:80"));
        assert!(equivalent("a:", "a"));
        assert!(equivalent("a:8080", "a:8080"));
        assert!(!equivalent("a:8080", "a"));
        assert!(!equivalent("a", "b"));
    }
}
