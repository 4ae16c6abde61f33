//! Recognizes NTLM and Negotiate, which authenticate a connection rather than a request (RFC 4559,
//! section 6).
//!
//! Matching is deliberately broad. A false match only keeps a connection out of the shared pool,
//! while a missed one gives a user's session to other clients.

use std::io::BufRead as _;

use super::message::Field;

/// Prefixes of scheme names, in lower case. `nego` covers Negotiate and the variants that IIS offers
/// (`Nego2`, `Negotiate:Kerberos`).
const SCHEMES: [&[u8]; 3] = [b"ntlm", b"nego", b"kerberos"];

/// Whether a list of credentials or challenges names a connection-bound scheme.
pub fn names_scheme(value: &[u8]) -> bool {
    value.split(|byte| *byte == b',').any(|element| {
        SCHEMES.iter().any(|scheme| starts_with_ignore_case(element.trim_ascii_start(), scheme))
    })
}

/// Whether a response header is a connection-bound challenge, or the final token of a login.
pub fn is_challenge(field: &Field<'_>) -> bool {
    let is = |name: &str| field.name.eq_ignore_ascii_case(name);
    (is("www-authenticate") || is("proxy-authenticate")) && names_scheme(field.value)
}

/// Whether a hop-by-hop header is forwarded anyway because it is part of a connection-bound login at
/// a proxy behind this one (RFC 9110, section 11.7).
pub fn is_proxy_login(field: &Field<'_>) -> bool {
    let is = |name: &str| field.name.eq_ignore_ascii_case(name);
    (is("proxy-authorization") || is("proxy-authenticate")) && names_scheme(field.value)
}

/// Whether a serialized request carries connection-bound credentials. It takes the request as the
/// backend receives it, because header edits and auth services can add or remove credentials.
pub fn has_credentials(request: &[u8]) -> bool {
    header_lines(request).any(|(_, line)| {
        [&b"authorization:"[..], b"proxy-authorization:"]
            .iter()
            .any(|name| starts_with_ignore_case(line, name) && names_scheme(&line[name.len()..]))
    })
}

/// Removes the `close` option from a request composed by
/// [`write_request`](super::forward::write_request). A login needs its connection to stay open.
pub fn remove_close_option(request: &mut Vec<u8>) {
    let found = header_lines(request).find_map(|(start, line)| match line {
        b"Connection: close\r\n" => Some((start..start + line.len(), "")),
        b"Connection: TE, close\r\n" => Some((start..start + line.len(), "Connection: TE\r\n")),
        _ => None,
    });
    if let Some((line, replacement)) = found {
        request.splice(line, replacement.bytes());
    }
}

/// The header lines of a serialized request, each with its offset and its line ending.
fn header_lines(request: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut rest = request;
    let lines = std::iter::from_fn(move || {
        let start = request.len() - rest.len();
        // `skip_until` searches a word at a time, and this runs for every request.
        let length = rest.skip_until(b'\n').ok()?;
        (length > 2).then(|| (start, &request[start..start + length]))
    });
    lines.skip(1)
}

fn starts_with_ignore_case(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemes_match_in_any_case_and_position() {
        for value in ["NTLM", "ntlm abc=", "NEGOTIATE x", "Nego2 x", "Basic realm=\"a\",\tKerberos"]
        {
            assert!(names_scheme(value.as_bytes()), "{value}");
        }
        for value in ["", "Basic bnRsbQ==", "Bearer NTLM", "Digest realm=\"ntlm\""] {
            assert!(!names_scheme(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn credentials_are_found_in_any_header_line_but_not_in_the_body() {
        let has = |rest: &str| has_credentials(format!("PUT / HTTP/1.1\r\n{rest}").as_bytes());
        assert!(has("Authorization: Basic eA==\r\nAUTHORIZATION: ntlm x\r\n\r\n"));
        assert!(has("Proxy-Authorization: Negotiate x\r\n\r\n"));
        assert!(!has("X-Authorization: NTLM x\r\n\r\nAuthorization: NTLM x\r\n"));
    }

    #[test]
    fn only_the_close_option_is_removed() {
        for (before, after) in [
            ("Connection: close\r\nA: b\r\n\r\n", "A: b\r\n\r\n"),
            ("Connection: TE, close\r\n\r\n", "Connection: TE\r\n\r\n"),
            ("A: b\r\n\r\nConnection: close\r\n", "A: b\r\n\r\nConnection: close\r\n"),
        ] {
            let mut request = format!("PUT / HTTP/1.1\r\n{before}").into_bytes();
            remove_close_option(&mut request);
            assert_eq!(request, format!("PUT / HTTP/1.1\r\n{after}").as_bytes());
        }
    }
}
