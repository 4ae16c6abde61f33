//! Response head parsing. Later bytes never change the result. tidegate and hyper agree that the
//! forwarded response ends where its framing indicates.

use tidegate_http::forward::{ResponseHop, write_response};
use tidegate_http::h1::response::parse_response;
use tidegate_http::message::error::HeadError;
use tidegate_http::message::head::{FieldStorage, HeadLimits, PROXY_BYTES};
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::{MAX_TOTAL_FIELDS, ResponseHead, Version};
use tidegate_http::rewriting::edits::Edits;

use super::{hyper_peer, parse_with_prefixes};

/// Small enough for the fuzzer to reach.
const LIMITS: HeadLimits = HeadLimits { head: 2048, target: 256 };

/// Checks `bytes` as a backend's response to a GET and to a HEAD request.
pub fn fuzz(bytes: &[u8]) {
    ["GET", "HEAD"].iter().for_each(|method| check_response(bytes, method));
}

/// Parses a response head, and compares it and its forwarded forms with hyper.
fn check_response(bytes: &[u8], method: &str) {
    let parse = |bytes: &[u8]| {
        let mut storage = FieldStorage::new();
        let head = parse_response(bytes, &mut storage, &LIMITS, method)?;
        Ok::<_, HeadError>(head.map(|head| format!("{head:?}")))
    };
    if !matches!(parse_with_prefixes(bytes, parse), Ok(Some(_))) {
        return;
    }
    let mut storage = FieldStorage::new();
    let Ok(Some(head)) = parse_response(bytes, &mut storage, &LIMITS, method) else {
        unreachable!()
    };
    assert!(head.length <= LIMITS.head + PROXY_BYTES && (100..1000).contains(&head.status));
    compare_with_hyper(&bytes[..head.length], &head, method);
    for version in [Version::Http10, Version::Http11] {
        for via in [false, true] {
            check_forwarded(&head, method, version, via);
        }
    }
}

/// Forwards the response, and parses it as the client would.
fn check_forwarded(head: &ResponseHead<'_>, method: &str, version: Version, via: bool) {
    let hop = ResponseHop {
        version,
        keep_alive: true,
        date: &|out| out.extend_from_slice(b"Sun, 06 Nov 1994 08:49:37 GMT"),
        via,
        added_fields: HeaderList::EMPTY,
        edits: Edits::NONE,
        values: &|_, _| {},
    };
    let mut sent = Vec::new();
    let client_framing = write_response(&mut sent, head, &hop);
    let text = String::from_utf8_lossy(&sent);

    let mut storage = FieldStorage::new();
    let reparsed = match parse_response(&sent, &mut storage, &HeadLimits::default(), method) {
        Ok(Some(reparsed)) => reparsed,
        // The allowance for fields added by proxies is bounded.
        Err(HeadError::TooManyFields) if head.fields.len() + 5 > MAX_TOTAL_FIELDS => return,
        other => panic!("{other:?} for the forwarded response: {text}"),
    };
    assert_eq!((reparsed.status, reparsed.reason), (head.status, head.reason), "{text}");
    assert_eq!(reparsed.length, sent.len(), "{text}");
    assert_eq!(
        (reparsed.body, reparsed.keep_alive),
        (client_framing.framing, client_framing.keep_alive),
        "{text}"
    );
    compare_with_hyper(&sent, &reparsed, method);
}

/// Checks that hyper finds the same body framing in `bytes` as tidegate did in `head`.
fn compare_with_hyper(bytes: &[u8], head: &ResponseHead<'_>, method: &str) {
    // hyper does not expose interim responses, and HTTP ends after a 101.
    if head.status < 200 {
        return;
    }
    let text = String::from_utf8_lossy(bytes);
    let hyper_result = hyper_peer::response(bytes, method);
    let hyper_result = hyper_result.unwrap_or_else(|| panic!("hyper rejects {text}"));
    assert_eq!(hyper_result.framing, head.body, "hyper reads {hyper_result:?} of {text}");
}
