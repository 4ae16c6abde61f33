use std::net::IpAddr;

use proptest::prelude::*;

use super::client::{Connection, Scheme};
use super::*;
use crate::message::field_name::{folded, is_always_end_to_end};
use crate::message::{MAX_FIELDS, ResponseHead};

const ID: &str = "0123456789abcdef0123456789abcdef";
const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// The peer and settings for a test request.
struct Case {
    peer: &'static str,
    forwarded_headers: ForwardedHeaders,
    edits: Edits,
    keep_alive: bool,
}

const NO_HEADERS: ForwardedHeaders = ForwardedHeaders::NONE;
const ALL_HEADERS: ForwardedHeaders = ForwardedHeaders {
    forwarded_for: true,
    forwarded_proto: true,
    forwarded_host: true,
    forwarded_port: true,
    real_ip: true,
    forwarded: true,
    via: true,
};

impl Case {
    /// A request directly from a client.
    fn direct(forwarded_headers: ForwardedHeaders) -> Self {
        Self { peer: "203.0.113.9", forwarded_headers, edits: Edits::default(), keep_alive: true }
    }

    /// A request from a trusted proxy.
    fn via_trusted_proxy(forwarded_headers: ForwardedHeaders) -> Self {
        Self { peer: "10.0.0.1", forwarded_headers, edits: Edits::default(), keep_alive: true }
    }

    /// The forwarded header lines for the request `text`, without `Host` and the request ID.
    fn send(&self, text: &str) -> Vec<String> {
        let lines = self.send_all(text);
        let is_relevant =
            |line: &&String| !line.starts_with("X-Request-Id: 0") && !line.starts_with("Host: a");
        lines.iter().skip(1).filter(is_relevant).cloned().collect()
    }

    /// The request line and all header lines that the backend receives for the request `text`.
    fn send_all(&self, text: &str) -> Vec<String> {
        with_request(text, |head| self.write(head))
    }

    /// Rewrites `head` for a backend and returns its lines. The edit at index N has the value
    /// `value N`.
    fn write(&self, head: &RequestHead<'_>) -> Vec<String> {
        let peer = self.peer.parse::<IpAddr>().unwrap();
        let connection = Connection { peer, scheme: Scheme::Http, port: 8080 };
        let origin = Origin::new(connection, head, &vec!["10.0.0.0/8".parse().unwrap()].into());
        let hop = RequestHop {
            origin: &origin,
            path: head.path,
            query: head.query,
            request_id: ID,
            keep_alive: self.keep_alive,
            forwarded_headers: self.forwarded_headers,
            hidden_cookies: None,
            default_host: "",
            added_fields: HeaderList::EMPTY,
            edits: &self.edits,
            values: &|out, index| out.extend_from_slice(format!("value {index}").as_bytes()),
        };
        let mut out = b"before".to_vec();
        write_request(&mut out, head, &hop);
        lines(out.strip_prefix(b"before").unwrap())
    }
}

fn lines(head: &[u8]) -> Vec<String> {
    let head = std::str::from_utf8(head).unwrap().strip_suffix("\r\n\r\n").unwrap();
    head.split("\r\n").map(str::to_owned).collect()
}

fn value<'h>(fields: &[Field<'h>], role: Role) -> Option<&'h [u8]> {
    fields.iter().find(|field| Role::of(field.name) == role).map(|field| field.value)
}

fn framing_of(fields: &[Field<'_>]) -> Framing {
    let length = value(fields, Role::ContentLength);
    let length = length.map(|length| std::str::from_utf8(length).unwrap().parse().unwrap());
    match (value(fields, Role::TransferEncoding), length) {
        (Some(_), _) => Framing::Chunked,
        (None, None | Some(0)) => Framing::None,
        (None, Some(length)) => Framing::Length(length),
    }
}

/// Parses a request head. Lines in `text` end with `\n` for brevity.
fn with_request<T>(text: &str, inspect: impl FnOnce(&RequestHead<'_>) -> T) -> T {
    let text = format!("{}\r\n\r\n", text.replace('\n', "\r\n"));
    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut request = httparse::Request::new(&mut fields);
    assert!(request.parse(text.as_bytes()).unwrap().is_complete());
    let target = request.path.unwrap();
    let (path, query) =
        target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
    let fields = &*request.headers;
    let upgrades = fields.iter().any(|field| {
        Role::of(field.name) == Role::Connection
            && list_tokens(field.value).any(|option| option.eq_ignore_ascii_case(b"upgrade"))
    });
    inspect(&RequestHead {
        method: request.method.unwrap(),
        path,
        query,
        host: value(fields, Role::Host).map_or("", |host| std::str::from_utf8(host).unwrap()),
        version: if request.version == Some(0) { Version::Http10 } else { Version::Http11 },
        fields,
        body: framing_of(fields),
        keep_alive: true,
        expects_continue: value(fields, Role::Expect).is_some(),
        upgrade: if upgrades { offered(fields).next() } else { None },
        is_grpc: false,
        length: text.len(),
    })
}

#[test]
fn forwards_request_verbatim_and_adds_client_headers() {
    let case = Case::direct(ForwardedHeaders::default());
    let text = "GET /a%2Fb?x=1&y HTTP/1.0\nHost: a.example\nuser-agent: curl\nAccept: */*\nX-Odd:";
    assert_eq!(
        case.send_all(text),
        [
            "GET /a%2Fb?x=1&y HTTP/1.1",
            "Host: a.example",
            "user-agent: curl",
            "Accept: */*",
            "X-Odd: ",
            "X-Forwarded-For: 203.0.113.9",
            "X-Forwarded-Proto: http",
            "X-Request-Id: 0123456789abcdef0123456789abcdef",
        ]
    );
    assert_eq!(case.send_all("GET /? HTTP/1.1\nHost: a")[0], "GET /? HTTP/1.1");
}

#[test]
fn removes_hop_by_hop_and_connection_listed_headers() {
    let text = "GET / HTTP/1.1\nHost: a\nX-Before: 1\nConnection: close, X-Before\nKeep-Alive: 5\n\
                Proxy-Connection: keep-alive\nProxy-Authorization: Basic eA==\nProxy: evil\n\
                HTTP2-Settings: AAMAAABk\nUpgrade: h2c\nTE: gzip\nTrailer: X-T\nX-After: 1\n\
                connection: x_after\nX-Stays: 1";
    assert_eq!(Case::direct(NO_HEADERS).send(text), ["X-Stays: 1"]);
}

#[test]
fn reads_second_connection_header_after_empty_first() {
    let text = "GET / HTTP/1.1\nHost: a\nConnection:\nConnection: , X-Gone\nX-Gone: 1";
    assert!(Case::direct(NO_HEADERS).send(text).is_empty());
}

#[test]
fn connection_cannot_remove_end_to_end_headers() {
    let text = "GET / HTTP/1.1\nHost: a\nConnection: Host, X-Forwarded-For, X-Forwarded-Proto, \
                Authorization, Cookie, Content-Type, X-Forwarded-Prefix, X-Request-Id, \
                traceparent\n\
                Authorization: Basic eA==\nCookie: a=b\nContent-Type: x/y\n\
                X-Forwarded-For: 203.0.113.9\nX-Forwarded-Prefix: /p\ntraceparent: 00-1-2-01";
    assert_eq!(
        Case::via_trusted_proxy(ForwardedHeaders::default()).send_all(text),
        [
            "GET / HTTP/1.1",
            "Host: a",
            "Authorization: Basic eA==",
            "Cookie: a=b",
            "Content-Type: x/y",
            "X-Forwarded-Prefix: /p",
            "traceparent: 00-1-2-01",
            "X-Forwarded-For: 203.0.113.9, 10.0.0.1",
            "X-Forwarded-Proto: http",
            "X-Request-Id: 0123456789abcdef0123456789abcdef",
        ]
    );
}

/// `Connection` can remove the header `b` only if it lists `b` among its first `MAX_FIELDS` options.
#[test]
fn connection_options_are_capped_at_max_fields() {
    let removes_b = |before: usize| {
        let list = [&b"a,".repeat(before)[..], b"b"].concat();
        let fields = [Field { name: "Connection", value: &list }, Field { name: "b", value: b"" }];
        listed_in_connection(&fields).contains(1)
    };
    assert!(removes_b(MAX_FIELDS - 1));
    assert!(!removes_b(MAX_FIELDS));
}

#[test]
fn drops_forwarding_headers_from_untrusted_peer() {
    let text = "GET / HTTP/1.1\nHost: a\nX-Forwarded-For: 1.1.1.1\nX_Forwarded_For: 1.1.1.1\n\
                X-Forwarded-Proto: https\nX-Forwarded-Host: evil\nX-Forwarded-Port: 1\n\
                X-Forwarded-Ssl: on\nX-Real-IP: 1.1.1.1\nForwarded: for=1.1.1.1\n\
                X-Request-Id: 0x";
    assert!(Case::direct(NO_HEADERS).send(text).is_empty());
    let forwarded = Case::direct(ForwardedHeaders::default()).send(text);
    assert_eq!(forwarded, ["X-Forwarded-For: 203.0.113.9", "X-Forwarded-Proto: http"]);
}

#[test]
fn passes_disabled_forwarding_headers_from_trusted_peer() {
    let text = "GET / HTTP/1.1\nHost: a\nX-Forwarded-For: 1.1.1.1\nX-Forwarded-Proto: https\n\
                X-Forwarded-Host: b\nX-Forwarded-Port: 1\nX-Forwarded-Ssl: on\nForwarded: for=x\n\
                Via: 1.1 p";
    let passed = Case::via_trusted_proxy(NO_HEADERS).send(text);
    assert_eq!(passed, text.split('\n').skip(2).collect::<Vec<_>>());
}

#[test]
fn merges_and_extends_forwarding_headers_from_trusted_peer() {
    let text = "GET / HTTP/1.0\nHost: a\nX-Forwarded-For: 1.1.1.1, 203.0.113.9\n\
                x-forwarded-for: 10.0.0.2\nX-Forwarded-Proto: https\nX-Forwarded-Host: shop.example\n\
                X-Real-IP: 1.1.1.1\nForwarded: for=203.0.113.9;proto=https\nVia: 1.1 front";
    assert_eq!(
        Case::via_trusted_proxy(ALL_HEADERS).send(text),
        [
            "X-Forwarded-For: 1.1.1.1, 203.0.113.9, 10.0.0.2, 10.0.0.1",
            "X-Forwarded-Proto: https",
            "X-Forwarded-Host: shop.example",
            "X-Forwarded-Port: 443",
            "X-Real-IP: 203.0.113.9",
            "Forwarded: for=203.0.113.9;proto=https, for=10.0.0.1;host=a;proto=http",
            "Via: 1.1 front, 1.0 tidegate",
        ]
    );
}

#[test]
fn keeps_via_from_untrusted_peer() {
    let text = "GET / HTTP/1.1\nHost: a\nVia: 1.0 one, 1.1 two\nvia: 2 three";
    assert_eq!(Case::direct(NO_HEADERS).send(text), ["Via: 1.0 one, 1.1 two", "via: 2 three"]);
    let forwarded = Case::direct(ForwardedHeaders { via: true, ..NO_HEADERS }).send(text);
    assert_eq!(forwarded, ["Via: 1.0 one, 1.1 two, 2 three, 1.1 tidegate"]);
}

#[test]
fn client_from_forwarded_is_added_to_x_forwarded_for() {
    let text = "GET / HTTP/1.1\nHost: a\nForwarded: for=203.0.113.9;proto=https, for=10.0.0.2";
    assert_eq!(
        Case::via_trusted_proxy(ALL_HEADERS).send(text)[..2],
        ["X-Forwarded-For: 203.0.113.9, 10.0.0.1", "X-Forwarded-Proto: https"]
    );
    // An element appended after an unclosed quote could not be parsed.
    let text = "GET / HTTP/1.1\nHost: a\nForwarded: for=\"x, for=203.0.113.9";
    let forwarded =
        Case::via_trusted_proxy(ForwardedHeaders { forwarded: true, ..NO_HEADERS }).send(text);
    assert_eq!(forwarded, ["Forwarded: for=203.0.113.9;host=a;proto=http"]);
}

#[test]
fn decrements_max_forwards_for_options_and_trace() {
    let sent = |method: &str, fields: &str| {
        Case::direct(NO_HEADERS).send(&format!("{method} / HTTP/1.1\nHost: a\n{fields}"))
    };
    assert_eq!(sent("OPTIONS", "max-forwards: 10"), ["Max-Forwards: 9"]);
    assert_eq!(sent("TRACE", "Connection: Max-Forwards\nMax-Forwards: 1"), ["Max-Forwards: 0"]);
    assert_eq!(sent("GET", "Max-Forwards: 10"), ["Max-Forwards: 10"]);
    assert_eq!(sent("OPTIONS", "Max-Forwards: x"), ["Max-Forwards: x"]);
    let saturated = [format!("Max-Forwards: {}", u64::MAX - 1)];
    assert_eq!(sent("OPTIONS", "Max-Forwards: 99999999999999999999999"), saturated);
}

#[test]
fn enables_forwarding_headers_by_name() {
    let mut forwarded_headers = ForwardedHeaders::NONE;
    assert!(
        forwarded_headers.enable("x-forwarded-for")
            && forwarded_headers.enable("X-Forwarded-Proto")
    );
    assert_eq!(forwarded_headers, ForwardedHeaders::default());
    assert!(!forwarded_headers.enable("X-Forwarded") && !forwarded_headers.enable("Host"));
    assert!(forwarded_headers.enable("VIA"));
    assert_eq!(
        forwarded_headers.names().collect::<Vec<_>>().join(" "),
        "X-Forwarded-For X-Forwarded-Proto Via"
    );
    assert_eq!(ALL_HEADERS.names().count(), 7);
}

#[test]
fn forwarded_starts_with_client_and_quotes_non_tokens() {
    let mut case = Case::direct(ForwardedHeaders { forwarded: true, ..NO_HEADERS });
    case.peer = "2001:db8::9";
    let forwarded = case.send("GET / HTTP/1.1\nHost: a.example:8080");
    assert_eq!(forwarded, ["Forwarded: for=\"[2001:db8::9]\";host=\"a.example:8080\";proto=http"]);

    // The peer sends only `X-Forwarded-*`. Applications need the client's address, not the peer's.
    let case = Case::via_trusted_proxy(ForwardedHeaders { forwarded: true, ..NO_HEADERS });
    let text = "GET / HTTP/1.1\nHost: a\nX-Forwarded-For: 203.0.113.9\nX-Forwarded-Proto: https";
    assert_eq!(case.send(text)[2], "Forwarded: for=203.0.113.9;host=a;proto=https");
}

#[test]
fn replaces_x_real_ip_from_trusted_peer() {
    let text = "GET / HTTP/1.1\nHost: a\nX-Real-IP: 1.1.1.1\nX-Forwarded-For: 203.0.113.9";
    let forwarded = Case::via_trusted_proxy(NO_HEADERS).send(text);
    assert_eq!(forwarded, ["X-Forwarded-For: 203.0.113.9", "X-Real-IP: 203.0.113.9"]);
}

#[test]
fn normalizes_connection_and_scheme_for_websocket() {
    let text = "GET / HTTP/1.1\nHost: a\nConnection: keep-alive, Upgrade\nUpgrade: websocket\n\
                TE: trailers\nX-Forwarded-Proto: wss";
    let forwarded =
        Case::via_trusted_proxy(ForwardedHeaders { forwarded_proto: true, ..NO_HEADERS })
            .send(text);
    assert_eq!(
        forwarded,
        ["Connection: Upgrade", "Upgrade: websocket", "X-Forwarded-Proto: https"]
    );
    let without_upgrade = with_request(text, |head| {
        Case::direct(NO_HEADERS).write(&RequestHead { upgrade: None, ..*head })
    });
    assert!(!without_upgrade.iter().any(|line| line.contains("Upgrade")));
}

#[test]
fn forwards_all_allowed_upgrade_protocols() {
    for (upgrades, protocols) in [
        ("Upgrade: foo/2, websocket", "foo/2, websocket"),
        ("Upgrade: websocket,foo/2", "websocket, foo/2"),
        ("Upgrade: h2c, foo/2 ,, HTTP/3\nupgrade: websocket, H2C, a b", "foo/2, websocket"),
    ] {
        let text = format!("GET / HTTP/1.1\nHost: a\nConnection: upgrade\n{upgrades}");
        let expected = ["Connection: Upgrade".to_owned(), format!("Upgrade: {protocols}")];
        assert_eq!(Case::direct(NO_HEADERS).send(&text), expected, "{upgrades}");
    }
}

#[test]
fn sends_connection_close_without_keep_alive() {
    let closing = Case { keep_alive: false, ..Case::direct(NO_HEADERS) };
    let sent = |fields: &str| closing.send(&format!("GET / HTTP/1.1\nHost: a{fields}"));
    assert_eq!(sent(""), ["Connection: close"]);
    assert_eq!(sent("\nTE: trailers"), ["Connection: TE, close", "TE: trailers"]);
    let upgrade = sent("\nConnection: upgrade\nUpgrade: websocket");
    assert_eq!(upgrade, ["Connection: Upgrade", "Upgrade: websocket"]);
}

#[test]
fn te_forwards_only_trailers() {
    let sent = |te| Case::direct(NO_HEADERS).send(&format!("GET / HTTP/1.1\nHost: a\nTE: {te}"));
    assert_eq!(sent("gzip;q=0.5, Trailers"), ["Connection: TE", "TE: trailers"]);
    assert!(sent("gzip, trailersx").is_empty());
}

#[test]
fn regenerates_framing_headers() {
    let sent = |text| Case::direct(NO_HEADERS).send(text);
    assert_eq!(sent("POST / HTTP/1.1\nHost: a\ncontent-length: 007"), ["Content-Length: 7"]);
    assert_eq!(
        sent("PUT / HTTP/1.1\nHost: a\nTrailer: X-T\nTransfer-Encoding: Chunked"),
        ["Trailer: X-T", "Transfer-Encoding: chunked"]
    );
    assert_eq!(
        sent("POST / HTTP/1.1\nHost: a\nContent-Length: 1\nExpect: 100-Continue"),
        ["Content-Length: 1", "Expect: 100-continue"]
    );
    // A zero length is sent if servers require it or the client sent it.
    assert_eq!(sent("POST / HTTP/1.1\nHost: a"), ["Content-Length: 0"]);
    assert_eq!(sent("DELETE / HTTP/1.1\nHost: a\nContent-Length: 0"), ["Content-Length: 0"]);
    assert!(sent("DELETE / HTTP/1.1\nHost: a").is_empty());
    assert!(sent("GET / HTTP/1.1\nHost: a").is_empty());
}

#[test]
fn parsed_host_replaces_host_header() {
    let lines = with_request("GET / HTTP/1.1\nHost: old", |head| {
        Case::direct(NO_HEADERS).write(&RequestHead { host: "new:81", ..*head })
    });
    assert_eq!(lines[1], "Host: new:81");
    assert!(!lines.iter().any(|line| line.contains("old")));
    assert_eq!(Case::direct(NO_HEADERS).send_all("GET / HTTP/1.0")[1], "Host: ");
}

#[test]
fn edits_override_received_and_generated_headers() {
    let mut case = Case::via_trusted_proxy(ALL_HEADERS);
    let set = ["host", "X-User", "X-Forwarded-Proto", "X-Request-Id"];
    let remove =
        ["Cookie", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port", "Forwarded", "Via"];
    case.edits = Edits::new(&set, &["X-More"], &remove).unwrap();
    let text = "GET / HTTP/1.1\nHost: a\nX-User: forged\nx_user: forged\nX-More: 1\nCookie: a=b\n\
                X-Users: 2\nX-Forwarded-For: 203.0.113.9";
    assert_eq!(
        case.send_all(text)[1..],
        [
            "Host: value 0",
            "X-More: 1",
            "X-Users: 2",
            "X-Real-IP: 203.0.113.9",
            "X-User: value 1",
            "X-Forwarded-Proto: value 2",
            "X-Request-Id: value 3",
            "X-More: value 4",
        ]
    );
}

/// Forwards a response. The caller supplies `body`, because it depends on the request.
fn forward_response(
    text: &str,
    body: Framing,
    version: Version,
    keep_alive: bool,
) -> (Vec<String>, ClientFraming) {
    forward_response_with_edits(text, body, version, keep_alive, Edits::NONE)
}

fn forward_response_with_edits(
    text: &str,
    body: Framing,
    version: Version,
    keep_alive: bool,
    edits: &Edits,
) -> (Vec<String>, ClientFraming) {
    let text = format!("{}\r\n\r\n", text.replace('\n', "\r\n"));
    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut response = httparse::Response::new(&mut fields);
    assert!(response.parse(text.as_bytes()).unwrap().is_complete());
    let head = ResponseHead {
        status: response.code.unwrap(),
        reason: response.reason.unwrap(),
        version: Version::Http11,
        fields: response.headers,
        body,
        keep_alive: true,
        max_idle_secs: u8::MAX,
        length: text.len(),
    };
    let values: ValueWriter<'_> = &|out, _| out.extend_from_slice(b"edited");
    let date: &dyn Fn(&mut Vec<u8>) = &|out| out.extend_from_slice(DATE.as_bytes());
    let hop = ResponseHop {
        version,
        keep_alive,
        date,
        via: false,
        added_fields: HeaderList::EMPTY,
        edits,
        values,
    };
    let mut out = Vec::new();
    let client_framing = write_response(&mut out, &head, &hop);
    (lines(&out), client_framing)
}

#[test]
fn response_keeps_server_date_and_cookies() {
    let text = "HTTP/1.1 200 Fine\nServer: nginx\nDate: then\nSet-Cookie: a=1, 2\nSet-Cookie: b=2\n\
                Connection: keep-alive, X-Gone, Set-Cookie\nKeep-Alive: timeout=5\nX-Gone: 1\n\
                Upgrade: h2,h2c\nProxy-Authenticate: Basic\ncontent-length: 5";
    let (lines, client_framing) = forward_response(text, Framing::Length(5), Version::Http11, true);
    assert_eq!(
        lines,
        [
            "HTTP/1.1 200 Fine",
            "Server: nginx",
            "Date: then",
            "Set-Cookie: a=1, 2",
            "Set-Cookie: b=2",
            "Content-Length: 5",
        ]
    );
    assert_eq!(client_framing, ClientFraming { framing: Framing::Length(5), keep_alive: true });
}

#[test]
fn response_gets_missing_date_but_no_server() {
    let (lines, _) = forward_response("HTTP/1.0 404 ", Framing::UntilClose, Version::Http11, true);
    let date = format!("Date: {DATE}");
    assert_eq!(lines, ["HTTP/1.1 404 ", "Connection: close", &date]);
}

#[test]
fn response_signals_keep_alive_per_version() {
    let text = "HTTP/1.1 200 OK\nDate: then\nTransfer-Encoding: chunked\nTrailer: X-T";
    let chunked = |version, keep_alive| {
        let (lines, client_framing) = forward_response(text, Framing::Chunked, version, keep_alive);
        (lines[2..].join("|"), client_framing.framing, client_framing.keep_alive)
    };
    let persistent = "Trailer: X-T|Transfer-Encoding: chunked";
    assert_eq!(chunked(Version::Http11, true), (persistent.to_owned(), Framing::Chunked, true));
    let closed = format!("{persistent}|Connection: close");
    assert_eq!(chunked(Version::Http11, false), (closed, Framing::Chunked, false));
    // HTTP/1.0 does not support chunked encoding.
    let close = "Connection: close".to_owned();
    assert_eq!(chunked(Version::Http10, true), (close, Framing::UntilClose, false));

    let text = "HTTP/1.1 200 OK\nDate: then\nContent-Length: 3";
    let (lines, client_framing) = forward_response(text, Framing::Length(3), Version::Http10, true);
    assert_eq!(lines[2..], ["Content-Length: 3", "Connection: keep-alive"]);
    assert!(client_framing.keep_alive);
}

#[test]
fn bodyless_response_keeps_backend_content_length() {
    let length = |text: &str| {
        let (lines, _) = forward_response(text, Framing::None, Version::Http11, true);
        lines.iter().skip(2).cloned().collect::<Vec<_>>()
    };
    // Responses to HEAD, 304 responses and empty bodies.
    assert_eq!(length("HTTP/1.1 200 OK\nDate: x\nContent-Length: 77"), ["Content-Length: 77"]);
    assert_eq!(length("HTTP/1.1 304 X\nDate: x\nContent-Length: 77"), ["Content-Length: 77"]);
    assert_eq!(length("HTTP/1.1 200 OK\nDate: x\nContent-Length: 0"), ["Content-Length: 0"]);
    let with_alias = "HTTP/1.1 200 OK\nDate: x\nContent_Length: 7\nContent-Length: 0";
    assert_eq!(length(with_alias), ["Content-Length: 0"]);
    assert!(length("HTTP/1.1 304 X\nDate: x").is_empty());
    assert!(length("HTTP/1.1 200 OK\nDate: x\nTransfer-Encoding: chunked").is_empty());
    assert!(length("HTTP/1.1 204 X\nDate: x\nContent-Length: 0").is_empty());
}

#[test]
fn forwards_upgrade_headers_in_101_and_426() {
    let text = "HTTP/1.1 101 Switching Protocols\nUpgrade: websocket\nSec-WebSocket-Accept: x";
    let (lines, client_framing) = forward_response(text, Framing::None, Version::Http11, false);
    assert_eq!(
        lines[1..4],
        ["Sec-WebSocket-Accept: x", "Connection: Upgrade", "Upgrade: websocket"]
    );
    assert_eq!(client_framing.framing, Framing::None);
    let text = "HTTP/1.1 426 Upgrade Required\nDate: x\nUpgrade: websocket\nContent-Length: 0";
    let (lines, _) = forward_response(text, Framing::None, Version::Http11, false);
    assert_eq!(lines[3..], ["Connection: Upgrade, close", "Upgrade: websocket"]);
    let text = "HTTP/1.1 426 X\nDate: x\nUpgrade: TLS/1.2\nUpgrade: HTTP/1.1\nContent-Length: 0";
    let (lines, _) = forward_response(text, Framing::None, Version::Http11, true);
    assert_eq!(lines[3..], ["Connection: Upgrade", "Upgrade: TLS/1.2", "Upgrade: HTTP/1.1"]);
}

#[test]
fn interim_response_gets_no_added_headers() {
    let text = "HTTP/1.1 103 Early Hints\nLink: </a>\nServer: x\nConnection: close";
    let edits = Edits::new(&["X-New"], &[], &["Server"]).unwrap();
    let (lines, client_framing) =
        forward_response_with_edits(text, Framing::None, Version::Http11, true, &edits);
    assert_eq!(lines, ["HTTP/1.1 103 Early Hints", "Link: </a>"]);
    assert!(client_framing.keep_alive);
}

#[test]
fn response_set_edit_leaves_one_header() {
    let edits = Edits::new(&["Date", "server"], &["Set-Cookie"], &["X-Powered-By"]).unwrap();
    let text = "HTTP/1.1 200 OK\nServer: a\nServer: b\nSet-Cookie: a\nX-Powered-By: PHP";
    let (lines, _) =
        forward_response_with_edits(text, Framing::None, Version::Http11, true, &edits);
    assert_eq!(
        lines[1..],
        ["Set-Cookie: a", "Date: edited", "server: edited", "Set-Cookie: edited"]
    );
}

fn any_field() -> impl Strategy<Value = (String, String)> {
    let known = [
        "Host",
        "Connection",
        "connection",
        "Keep-Alive",
        "TE",
        "Trailer",
        "Upgrade",
        "Via",
        "Content-Type",
        "Cookie",
        "X-Forwarded-For",
        "x_forwarded_for",
        "X-Forwarded-Proto",
        "Forwarded",
        "X-Real-IP",
        "X-Request-Id",
        "Proxy-Authorization",
        "X-A",
        "X-B",
        "x_b",
    ];
    let name = prop_oneof![
        4 => proptest::sample::select(known.to_vec()).prop_map(str::to_owned),
        1 => "[A-Za-z!#$%&'*+.^_`|~-]{1,12}",
    ];
    let value = prop_oneof![
        2 => "[ -~]{0,20}".prop_map(|value| value.trim().to_owned()),
        2 => proptest::collection::vec(proptest::sample::select(known.to_vec()), 0..4)
            .prop_map(|names| names.join(", ")),
    ];
    (name, value)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Whatever headers the client sends, the forwarded head parses, has one `Host`, one request ID and
    /// consistent framing, and omits the removable headers that `Connection` lists.
    #[test]
    fn any_input_yields_one_unambiguous_request(
        fields in proptest::collection::vec(any_field(), 0..12),
        body in prop_oneof![
            Just(Framing::None),
            Just(Framing::Chunked),
            (1..u64::MAX).prop_map(Framing::Length),
        ],
        trusted: bool,
        everything: bool,
        edited: bool,
        method in proptest::sample::select(vec!["GET", "POST"]),
    ) {
        let forwarded_headers = if everything { ALL_HEADERS } else { NO_HEADERS };
        let mut case = if trusted { Case::via_trusted_proxy(forwarded_headers) } else { Case::direct(forwarded_headers) };
        if edited {
            case.edits = Edits::new(&["Host", "X-A"], &["X-New"], &["Via"]).unwrap();
        }
        let fields: Vec<_> =
            fields.iter().map(|(name, value)| Field { name, value: value.as_bytes() }).collect();
        let lines = with_request(&format!("{method} / HTTP/1.1"), |head| {
            case.write(&RequestHead { host: "a.example", fields: &fields, body, ..*head })
        });

        let text = format!("{}\r\n\r\n", lines.join("\r\n"));
        let mut parsed = [httparse::EMPTY_HEADER; MAX_FIELDS];
        let mut request = httparse::Request::new(&mut parsed);
        prop_assert_eq!(request.parse(text.as_bytes()), Ok(httparse::Status::Complete(text.len())));
        let count = |role| request.headers.iter().filter(|f| Role::of(f.name) == role).count();
        prop_assert_eq!(count(Role::Host), 1);
        let (length, chunked) = (count(Role::ContentLength), count(Role::TransferEncoding));
        prop_assert_eq!(chunked, usize::from(body == Framing::Chunked));
        let has_length = matches!(body, Framing::Length(_)) || chunked == 0 && method == "POST";
        prop_assert_eq!(length, usize::from(has_length));
        prop_assert_eq!(count(Role::RequestId), 1);
        prop_assert!(count(Role::ForwardedFor) <= 1 || !everything);
        prop_assert!(!edited || count(Role::Via) == 0);

        let connections = fields.iter().filter(|f| folded(f.name) == "connection");
        for option in connections.flat_map(|f| list_tokens(f.value)) {
            let option = folded(std::str::from_utf8(option).unwrap());
            let is_exempt = Role::of(&option) != Role::EndToEnd || is_always_end_to_end(&option);
            let is_exempt = is_exempt || edited && ["x-a", "x-new"].contains(&&*option);
            let passed = request.headers.iter().any(|f| folded(f.name) == option);
            prop_assert!(is_exempt || !passed, "{} passed", option);
        }
    }
}
