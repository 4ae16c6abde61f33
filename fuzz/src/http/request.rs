//! Request head parsing. Later bytes never change the result. tidegate and hyper parse the
//! forwarded head as the same request, with one host and unambiguous body framing.

use std::net::IpAddr;

use tidegate_http::forward::client::{Connection, Origin, Scheme};
use tidegate_http::forward::client_ip_header::ClientIpHeader;
use tidegate_http::forward::{ForwardedHeaders, RequestHop, write_request};
use tidegate_http::h1::partial::read_partial;
use tidegate_http::h1::request::parse_request;
use tidegate_http::h2::encode::HeadBuilder;
use tidegate_http::headers::connection_auth::{has_connection_bound_scheme, is_login};
use tidegate_http::message::error::HeadError;
use tidegate_http::message::field_name::Role;
use tidegate_http::message::head::{FieldStorage, HeadLimits, PROXY_BYTES};
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::{Framing, MAX_TOTAL_FIELDS, RequestHead, Version};
use tidegate_http::rewriting::edits::Edits;

use super::{hyper_peer, parse_with_prefixes};

/// Small enough for the fuzzer to reach.
const LIMITS: HeadLimits = HeadLimits { head: 2048, target: 256 };

const ALL_HEADERS: ForwardedHeaders = ForwardedHeaders {
    forwarded_for: true,
    forwarded_proto: true,
    forwarded_host: true,
    forwarded_port: true,
    real_ip: true,
    forwarded: true,
    via: true,
};

/// Parses `bytes` as a request head, and compares the result and its forwarded form with hyper.
pub fn fuzz(bytes: &[u8]) {
    let parse = |bytes: &[u8]| {
        let mut storage = FieldStorage::new();
        let head = parse_request(bytes, &mut storage, &LIMITS)?;
        Ok::<_, HeadError>(head.map(|head| format!("{head:?}")))
    };
    let partial = read_partial(bytes);
    if !matches!(parse_with_prefixes(bytes, parse), Ok(Some(_))) {
        return;
    }
    let mut storage = FieldStorage::new();
    let Ok(Some(head)) = parse_request(bytes, &mut storage, &LIMITS) else { unreachable!() };
    assert!(head.length <= LIMITS.head + PROXY_BYTES);
    assert!(head.path.starts_with('/') || head.path == "*");
    assert_ne!(head.body, Framing::UntilClose);
    let logged_parts = |head: &RequestHead<'_>| {
        let parts = [head.method, head.path, head.query.unwrap_or("-"), head.host];
        (parts.map(str::to_owned), head.version)
    };
    assert_eq!(logged_parts(&partial), logged_parts(&head), "the partial parser disagrees");
    match hyper_peer::request(&bytes[..head.length]) {
        Some(hyper_result) => {
            assert_eq!(hyper_result.framing, head.body, "hyper: {hyper_result:?}")
        }
        None => {
            assert!(is_known_hyper_rejection(&bytes[..head.length]), "hyper rejects the request")
        }
    }
    for (trusted, forwarded_headers) in [(false, ForwardedHeaders::default()), (true, ALL_HEADERS)]
    {
        check_forwarded(&head, trusted, forwarded_headers);
    }
}

/// Forwards the request, and parses it as the backend would.
fn check_forwarded(head: &RequestHead<'_>, trusted: bool, forwarded_headers: ForwardedHeaders) {
    let peer = IpAddr::from([10, 0, 0, if trusted { 1 } else { 2 }]);
    let connection = Connection { peer, scheme: Scheme::Http, port: 80 };
    let mut origin = Origin::new(connection, head, &vec!["10.0.0.1/32".parse().unwrap()].into());
    let cdn = ClientIpHeader { name: "X-Real-IP".to_owned(), from: vec![peer.into()].into() };
    cdn.apply(&mut origin, head.fields);
    let hop = RequestHop {
        origin: &origin,
        path: head.path,
        query: head.query,
        request_id: "0123456789abcdef",
        keep_alive: true,
        forwarded_headers,
        hidden_cookies: None,
        default_host: "",
        added_fields: HeaderList::EMPTY,
        edits: Edits::NONE,
        values: &|_, _| {},
    };
    let mut sent = Vec::new();
    write_request(&mut sent, head, &hop);
    let text = String::from_utf8_lossy(&sent);

    let mut storage = FieldStorage::new();
    let reparsed = match parse_request(&sent, &mut storage, &HeadLimits::default()) {
        Ok(Some(reparsed)) => reparsed,
        // The allowance for fields added by proxies is bounded.
        Err(HeadError::TooManyFields) if head.fields.len() + 10 > MAX_TOTAL_FIELDS => return,
        other => panic!("{other:?} for the forwarded request: {text}"),
    };
    let request = |head: &RequestHead<'_>| {
        let target = (head.path.to_owned(), head.query.map(str::to_owned));
        let upgrade = head.upgrade.map(<[u8]>::to_vec);
        let (method, host) = (head.method.to_owned(), head.host.to_owned());
        (method, target, host, head.body, head.expects_continue, upgrade)
    };
    assert_eq!(request(&reparsed), request(head), "{text}");
    assert_eq!((reparsed.version, reparsed.keep_alive), (Version::Http11, true), "{text}");
    assert_eq!(reparsed.length, sent.len(), "{text}");
    let count = |role| reparsed.fields.iter().filter(|field| Role::of(field.name) == role).count();
    assert_eq!(count(Role::Host), 1, "{text}");
    assert!(count(Role::ContentLength) + count(Role::TransferEncoding) <= 1, "{text}");

    // A connection is private exactly if the backend parses connection-bound credentials.
    let has_login = reparsed.fields.iter().any(|field| {
        let name = field.name.to_ascii_lowercase();
        matches!(&*name, "authorization" | "proxy-authorization")
            && has_connection_bound_scheme(field.value)
    });
    let mut builder = HeadBuilder::default();
    write_request(&mut builder, head, &hop);
    assert_eq!(builder.fields().any(|field| is_login(&field)), has_login, "{text}");

    match hyper_peer::request(&sent) {
        Some(hyper_result) => {
            let query = head.query.map(|query| format!("?{query}")).unwrap_or_default();
            assert_eq!(hyper_result.target, format!("{}{query}", head.path));
            assert_eq!(hyper_result.framing, head.body, "hyper reads {hyper_result:?} of {text}");
        }
        None => assert!(is_known_hyper_rejection(&sent), "hyper rejects {text}"),
    }
}

/// Whether hyper rejects a target that tidegate accepts: one with characters that some clients do
/// not encode, or with a percent-encoded host.
fn is_known_hyper_rejection(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    let target = text.trim_start().split(' ').nth(1).unwrap_or_default();
    let host = target.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
    target.contains(['"', '<', '>', '`']) || host.is_some_and(|host| host.contains('%'))
}
