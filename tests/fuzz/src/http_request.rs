//! Request head parsing. Later bytes never change the result. tidegate and hyper parse the
//! forwarded head as the same request, with one host and unambiguous body framing.

use std::net::IpAddr;

use tidegate::http::client::{Connection, Origin, Scheme};
use tidegate::http::connection_auth::{is_login, names_scheme};
use tidegate::http::edits::Edits;
use tidegate::http::error::HeadError;
use tidegate::http::field_name::Role;
use tidegate::http::forward::{Disclosure, RequestHop, write_request};
use tidegate::http::h2::encode::HeadBuilder;
use tidegate::http::head::{FieldSpace, HeadLimits, PROXY_BYTES};
use tidegate::http::header_list::HeaderList;
use tidegate::http::message::{Framing, MAX_FIELDS, PROXY_FIELDS, RequestHead, Version};
use tidegate::http::partial::read_partial;
use tidegate::http::request::parse_request;

use super::{hyper_peer, settled};

const MOST_FIELDS: usize = MAX_FIELDS + PROXY_FIELDS;
/// Small enough for the fuzzer to reach.
const LIMITS: HeadLimits = HeadLimits { head: 2048, target: 256 };

const EVERYTHING: Disclosure = Disclosure {
    forwarded_for: true,
    forwarded_proto: true,
    forwarded_host: true,
    forwarded_port: true,
    real_ip: true,
    forwarded: true,
    via: true,
};

/// The input is the bytes from a client.
pub fn take(bytes: &[u8]) {
    let read = |bytes: &[u8]| {
        let mut space = FieldSpace::new();
        let head = parse_request(bytes, &mut space, &LIMITS)?;
        Ok::<_, HeadError>(head.map(|head| format!("{head:?}")))
    };
    let partial = read_partial(bytes);
    if !matches!(settled(bytes, read), Ok(Some(_))) {
        return;
    }
    let mut space = FieldSpace::new();
    let Ok(Some(head)) = parse_request(bytes, &mut space, &LIMITS) else { unreachable!() };
    assert!(head.length <= LIMITS.head + PROXY_BYTES);
    assert!(head.path.starts_with('/') || head.path == "*");
    assert_ne!(head.body, Framing::UntilClose);
    let said = |head: &RequestHead<'_>| {
        let parts = [head.method, head.path, head.query.unwrap_or("-"), head.host];
        (parts.map(str::to_owned), head.version)
    };
    assert_eq!(said(&partial), said(&head), "the log would say something else of it");
    match hyper_peer::request(&bytes[..head.length]) {
        Some(theirs) => assert_eq!(theirs.framing, head.body, "hyper: {theirs:?}"),
        None => assert!(hyper_refuses(&bytes[..head.length]), "hyper refuses it"),
    }
    for (trusted, disclosure) in [(false, Disclosure::default()), (true, EVERYTHING)] {
        sent_on(&head, trusted, disclosure);
    }
}

/// Forwards the request, and parses it as the backend would.
fn sent_on(head: &RequestHead<'_>, trusted: bool, disclosure: Disclosure) {
    let peer = IpAddr::from([10, 0, 0, if trusted { 1 } else { 2 }]);
    let connection = Connection { peer, scheme: Scheme::Http, port: 80 };
    let origin = Origin::new(connection, head, &["10.0.0.1/32".parse().unwrap()]);
    let hop = RequestHop {
        origin: &origin,
        path: head.path,
        query: head.query,
        request_id: "0123456789abcdef",
        keep_alive: true,
        disclosure,
        hidden_cookies: None,
        default_host: "",
        added_fields: HeaderList::EMPTY,
        edits: Edits::NONE,
        values: &|_, _| {},
    };
    let mut sent = Vec::new();
    write_request(&mut sent, head, &hop);
    let text = String::from_utf8_lossy(&sent);

    let mut space = FieldSpace::new();
    let again = match parse_request(&sent, &mut space, &HeadLimits::default()) {
        Ok(Some(again)) => again,
        // The allowance for fields added by proxies is bounded.
        Err(HeadError::TooManyFields) if head.fields.len() + 10 > MOST_FIELDS => return,
        other => panic!("{other:?} of what is sent on: {text}"),
    };
    let request = |head: &RequestHead<'_>| {
        let target = (head.path.to_owned(), head.query.map(str::to_owned));
        let upgrade = head.upgrade.map(<[u8]>::to_vec);
        let (method, host) = (head.method.to_owned(), head.host.to_owned());
        (method, target, host, head.body, head.expects_continue, upgrade)
    };
    assert_eq!(request(&again), request(head), "{text}");
    assert_eq!((again.version, again.keep_alive), (Version::Http11, true), "{text}");
    assert_eq!(again.length, sent.len(), "{text}");
    let count = |role| again.fields.iter().filter(|field| Role::of(field.name) == role).count();
    assert_eq!(count(Role::Host), 1, "{text}");
    assert!(count(Role::ContentLength) + count(Role::TransferEncoding) <= 1, "{text}");

    // A connection is private exactly if the backend parses connection-bound credentials.
    let logs_in = again.fields.iter().any(|field| {
        let name = field.name.to_ascii_lowercase();
        matches!(&*name, "authorization" | "proxy-authorization") && names_scheme(field.value)
    });
    let mut list = HeadBuilder::default();
    write_request(&mut list, head, &hop);
    assert_eq!(list.fields().any(|field| is_login(&field)), logs_in, "{text}");

    match hyper_peer::request(&sent) {
        Some(theirs) => {
            let query = head.query.map(|query| format!("?{query}")).unwrap_or_default();
            assert_eq!(theirs.target, format!("{}{query}", head.path));
            assert_eq!(theirs.framing, head.body, "hyper reads {theirs:?} of {text}");
        }
        None => assert!(hyper_refuses(&sent), "hyper refuses {text}"),
    }
}

/// Whether hyper rejects a target that tidegate accepts: one with characters that some clients do
/// not encode, or with a percent-encoded host.
fn hyper_refuses(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    let target = text.trim_start().split(' ').nth(1).unwrap_or_default();
    let host = target.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
    target.contains(['"', '<', '>', '`']) || host.is_some_and(|host| host.contains('%'))
}
