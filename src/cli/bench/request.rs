//! The request that `bench http` repeats.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::config::Url;
use crate::http::encode::{field, number};

/// Named to servers, unless a header says otherwise.
const AGENT: &str = concat!("tidegate-bench/", env!("CARGO_PKG_VERSION"));

/// A request, by either version.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its method.
    pub method: Method,
    /// Server, path and query.
    pub url: Url,
    /// The headers that were asked for.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
}

impl Request {
    /// A header as it is typed: `Name: value`.
    ///
    /// # Errors
    /// It is none, or one that the framing of the request needs for itself.
    pub fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
        let (name, value) =
            text.split_once(':').ok_or("expected a name and a value, for example `Accept: */*`")?;
        let name: HeaderName =
            name.trim().parse().map_err(|_| format!("`{}` is not a valid header name", name.escape_debug()))?;
        if [CONTENT_LENGTH, http::header::TRANSFER_ENCODING, http::header::CONNECTION]
            .contains(&name)
        {
            return Err(format!("`{name}` is set automatically and cannot be overridden"));
        }
        let value = HeaderValue::from_str(value.trim());
        Ok((name, value.map_err(|_| "the header value contains a control character")?))
    }

    fn host(&self) -> &[u8] {
        self.headers.get(HOST).map_or(self.url.host.as_bytes(), HeaderValue::as_bytes)
    }

    /// As HTTP/1.1 sends it.
    pub(super) fn http1(&self, keep: bool) -> Vec<u8> {
        let mut text = format!("{} {} HTTP/1.1\r\n", self.method, self.url.target).into_bytes();
        field(&mut text, "Host", self.host());
        if !self.headers.contains_key(USER_AGENT) {
            field(&mut text, "User-Agent", AGENT.as_bytes());
        }
        for (name, value) in self.headers.iter().filter(|(name, _)| **name != HOST) {
            field(&mut text, name.as_str(), value.as_bytes());
        }
        if !keep {
            field(&mut text, "Connection", b"close");
        }
        if !self.body.is_empty() || [Method::POST, Method::PUT].contains(&self.method) {
            text.extend(b"Content-Length: ");
            number(&mut text, self.body.len() as u64);
            text.extend(b"\r\n");
        }
        text.extend(b"\r\n");
        text.extend(&self.body);
        text
    }

    /// As HTTP/2 sends it, without the body.
    ///
    /// # Errors
    /// The host cannot be the authority of a URL.
    pub(super) fn http2(&self) -> Result<http::Request<()>, http::Error> {
        let uri = http::Uri::builder()
            .scheme(if self.url.tls { "https" } else { "http" })
            .authority(self.host())
            .path_and_query(&*self.url.target)
            .build()?;
        let mut request = http::Request::builder().method(&self.method).uri(uri).body(())?;
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if !self.body.is_empty() {
            headers.insert(CONTENT_LENGTH, self.body.len().into());
        }
        headers.extend(self.headers.clone());
        headers.remove(HOST);
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: Method, headers: &[&str], body: &'static str) -> Request {
        let headers = headers.iter().map(|text| Request::parse_header(text).unwrap()).collect();
        let url = "http://a.example:8080/x?y=z".parse().unwrap();
        Request { method, url, headers, body: body.into() }
    }

    #[test]
    fn both_versions_say_the_same() {
        let request = request(Method::POST, &["host: b.example", "Accept: text/*"], "hello");
        let text = String::from_utf8(request.http1(false)).unwrap();
        let agent = format!("User-Agent: {AGENT}");
        let lines = [
            "POST /x?y=z HTTP/1.1",
            "Host: b.example",
            &agent,
            "accept: text/*",
            "Connection: close",
            "Content-Length: 5",
            "",
            "hello",
        ];
        assert_eq!(text, lines.join("\r\n"));

        let by_two = request.http2().unwrap();
        assert_eq!(by_two.uri(), "http://b.example/x?y=z");
        let headers = by_two.headers();
        assert_eq!((headers.len(), &headers["accept"]), (3, &HeaderValue::from_static("text/*")));
    }

    #[test]
    fn a_plain_get_has_no_body() {
        let text = String::from_utf8(request(Method::GET, &[], "").http1(true)).unwrap();
        let head = "GET /x?y=z HTTP/1.1\r\nHost: a.example:8080\r\nUser-Agent: ";
        assert!(text.starts_with(head) && text.ends_with("\r\n\r\n"), "{text}");
        assert!(!text.contains("Content-Length"), "{text}");
    }

    #[test]
    fn a_header_cannot_bring_a_second_request_in() {
        for text in ["", "Accept", "a b: c", "a: b\r\nc: d", "Content-Length: 3", "connection: x"] {
            assert!(Request::parse_header(text).is_err(), "{text:?}");
        }
    }
}
