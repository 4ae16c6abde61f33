//! Validates HTTP/2 requests (RFC 9113, section 8.3.1).

use ::http::header::{COOKIE, HOST};
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderValue};

use super::super::authority::Authority;
use super::super::error::HeadError;
use super::super::framing::declared_framing;
use super::super::head::HeadLimits;
use super::super::message::{Field, Framing, RequestHead, Version};
use super::super::partial;
use super::super::request::{ControlFields, Target, resolve_host};
use super::super::websocket;

/// Joins multiple `Cookie` headers into one, as HTTP/1 and applications expect (RFC 9113, section
/// 8.2.3).
pub fn join_cookies(fields: &mut HeaderMap) {
    let mut all = fields.get_all(COOKIE).iter();
    if all.next().is_none() || all.next().is_none() {
        return;
    }
    let cookies: Vec<_> = fields.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        fields.insert(COOKIE, joined);
    }
}

/// The parameters of an extended CONNECT (RFC 8441).
#[derive(Clone, Copy, Debug)]
pub struct Tunnel<'b> {
    /// `:protocol`.
    pub protocol: &'b str,
    /// `Sec-WebSocket-Key` for the backend.
    pub key: &'b str,
}

/// Validates a request head, as [`parse_request`](super::super::request::parse_request) does for
/// HTTP/1. `ended` means that the request has no body. `fields` must be empty.
///
/// A request with a `tunnel` is converted to its HTTP/1.1 equivalent, a GET with `Upgrade`.
///
/// # Errors
/// The request is invalid. Only its stream is affected.
pub fn read<'b>(
    parts: &'b Parts,
    tunnel: Option<Tunnel<'b>>,
    ended: bool,
    fields: &'b mut Vec<Field<'b>>,
    limits: &HeadLimits,
) -> Result<RequestHead<'b>, HeadError> {
    let (method, ended) = match (parts.method.as_str(), tunnel) {
        ("CONNECT", None) => return Err(HeadError::Connect),
        (_, Some(tunnel)) if !tunnel.protocol.eq_ignore_ascii_case(websocket::PROTOCOL) => {
            return Err(HeadError::Protocol);
        }
        // The data that follows is tunneled, not a request body.
        (_, Some(_)) => ("GET", true),
        (method, None) => (method, ended),
    };
    let target = &parts.uri;
    let (path, query) = (target.path(), target.query());
    if !(path.starts_with('/') || path == "*" && method == "OPTIONS") {
        return Err(HeadError::Target);
    }
    if path.len() + query.map_or(0, |query| query.len() + 1) > limits.max_target() {
        return Err(HeadError::TargetTooLong);
    }
    let to_field = |(name, value): (&'b ::http::HeaderName, &'b HeaderValue)| Field {
        name: name.as_str(),
        value: value.as_bytes(),
    };
    fields.extend(parts.headers.iter().map(to_field));
    if let Some(Tunnel { key, .. }) = tunnel {
        fields.retain(|field| field.name != "sec-websocket-key");
        fields.push(Field { name: "Sec-WebSocket-Key", value: key.as_bytes() });
    }
    let fields: &[Field<'_>] = fields;
    let length = fields.iter().map(|field| field.name.len() + field.value.len() + 4).sum();
    limits.check(length, fields)?;
    let default_port = match target.scheme_str() {
        Some("http") => 80,
        Some("https") | None => 443,
        Some(_) => return Err(HeadError::Target),
    };
    let authority = match target.authority() {
        None => None,
        Some(authority) => {
            let authority = Authority::parse(authority.as_str().as_bytes());
            Some((authority.ok_or(HeadError::Host)?, default_port))
        }
    };
    let control = ControlFields::from_fields(fields)?;
    if control.expects_unknown {
        return Err(HeadError::Expectation);
    }
    let body = match declared_framing(Version::Http2, fields)? {
        _ if ended => Framing::None,
        // END_STREAM delimits the body.
        None => Framing::Chunked,
        Some(body) => body,
    };
    let target = Target { authority, path, query };
    Ok(RequestHead {
        method,
        path,
        query,
        host: resolve_host(Version::Http2, &target, control.host)?,
        version: Version::Http2,
        fields,
        body,
        // A stream carries only one request.
        keep_alive: false,
        expects_continue: control.expects_continue,
        upgrade: tunnel.map(|_| websocket::PROTOCOL.as_bytes()),
        is_grpc: control.is_grpc,
        length,
    })
}

/// Extracts the loggable parts of a request that [`read`] rejected.
pub fn read_partial(parts: &Parts) -> RequestHead<'_> {
    let host_header = || parts.headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = parts.uri.authority().map(|authority| authority.as_str()).or_else(host_header);
    RequestHead {
        host: host.unwrap_or_default(),
        version: Version::Http2,
        ..partial::minimal_head(parts.method.as_str(), parts.uri.path(), parts.uri.query())
    }
}

#[cfg(test)]
mod tests {
    use ::http::Request;

    use super::*;

    fn parts(uri: &str, fields: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().uri(uri);
        for (name, value) in fields {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn error(uri: &str, fields: &[(&str, &str)]) -> Option<HeadError> {
        read(&parts(uri, fields), None, true, &mut Vec::new(), &HeadLimits::default()).err()
    }

    #[test]
    fn converts_request_and_joins_cookies() {
        let mut parts = parts(
            "https://a.example:8443/b%20c?d=e",
            &[("cookie", "f=1"), ("x", "y"), ("cookie", "g=2")],
        );
        join_cookies(&mut parts.headers);
        let mut fields = Vec::new();
        let head = read(&parts, None, false, &mut fields, &HeadLimits::default()).unwrap();
        assert_eq!((head.method, head.path, head.query), ("GET", "/b%20c", Some("d=e")));
        assert_eq!((head.host, head.body), ("a.example:8443", Framing::Chunked));
        let cookies: Vec<_> = head.fields.iter().filter(|field| field.name == "cookie").collect();
        assert_eq!((cookies.len(), cookies[0].value), (1, &b"f=1; g=2"[..]));
    }

    #[test]
    fn authority_and_host_must_match() {
        assert_eq!(error("https://a/", &[("host", "a:443")]), None);
        assert_eq!(error("https://a/", &[]), None);
        assert_eq!(error("https://a/", &[("host", "b")]), Some(HeadError::HostMismatch));
        assert_eq!(error("https://u@a/", &[]), Some(HeadError::Host));
        assert_eq!(error("/", &[("host", "a")]), None);
        assert_eq!(error("/", &[]), Some(HeadError::HostMissing));
    }

    #[test]
    fn target_must_be_path_or_options_asterisk() {
        assert_eq!(error("ftp://a/", &[]), Some(HeadError::Target));
        let mut star = parts("*", &[("host", "a")]);
        let path = |parts: &Parts| {
            let mut fields = Vec::new();
            let head = read(parts, None, true, &mut fields, &HeadLimits::default());
            head.map(|head| head.path.to_owned())
        };
        assert_eq!(path(&star), Err(HeadError::Target));
        star.method = ::http::Method::OPTIONS;
        assert_eq!(path(&star).as_deref(), Ok("*"));
    }

    #[test]
    fn extended_connect_becomes_websocket_upgrade() {
        let mut parts = parts("https://a/chat", &[("sec-websocket-key", "x"), ("origin", "b")]);
        parts.method = ::http::Method::CONNECT;
        let read = |protocol, fields| {
            let tunnel = Some(Tunnel { protocol, key: "k" });
            read(&parts, tunnel, false, fields, &HeadLimits::default())
        };
        let mut fields = Vec::new();
        let head = read("WebSocket", &mut fields).unwrap();
        assert_eq!((head.method, head.path, head.body), ("GET", "/chat", Framing::None));
        assert_eq!(head.upgrade, Some(&b"websocket"[..]));
        let sent: Vec<_> = head.fields.iter().map(|field| (field.name, field.value)).collect();
        assert_eq!(sent, [("origin", &b"b"[..]), ("Sec-WebSocket-Key", b"k")]);
        assert_eq!(read("connect-udp", &mut Vec::new()).err(), Some(HeadError::Protocol));
    }

    #[test]
    fn applies_same_limits_as_http1() {
        let long = format!("https://a/{}", "b".repeat(8 * 1024));
        assert_eq!(error(&long, &[]), Some(HeadError::TargetTooLong));
        let large = "c".repeat(40 * 1024);
        assert_eq!(error("https://a/", &[("x", &large)]), Some(HeadError::HeadTooLarge));
        assert_eq!(error("https://a/", &vec![("x", "y"); 101]), Some(HeadError::TooManyFields));
    }
}
