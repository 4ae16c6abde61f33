//! Response head parsing. Later bytes never change the result. tidegate and hyper agree that the
//! forwarded response ends where its framing indicates.

use tidegate::http::edits::Edits;
use tidegate::http::error::HeadError;
use tidegate::http::forward::{ResponseHop, write_response};
use tidegate::http::head::{FieldSpace, HeadLimits, PROXY_BYTES};
use tidegate::http::header_list::HeaderList;
use tidegate::http::message::{MAX_FIELDS, PROXY_FIELDS, ResponseHead, Version};
use tidegate::http::response::parse_response;

use super::{hyper_peer, settled};

/// Small enough for the fuzzer to reach.
const LIMITS: HeadLimits = HeadLimits { head: 2048, target: 256 };

/// The input is the bytes from a backend.
pub fn take(bytes: &[u8]) {
    ["GET", "HEAD"].iter().for_each(|method| answer(bytes, method));
}

fn answer(bytes: &[u8], method: &str) {
    let read = |bytes: &[u8]| {
        let mut space = FieldSpace::new();
        let head = parse_response(bytes, &mut space, &LIMITS, method)?;
        Ok::<_, HeadError>(head.map(|head| format!("{head:?}")))
    };
    if !matches!(settled(bytes, read), Ok(Some(_))) {
        return;
    }
    let mut space = FieldSpace::new();
    let Ok(Some(head)) = parse_response(bytes, &mut space, &LIMITS, method) else { unreachable!() };
    assert!(head.length <= LIMITS.head + PROXY_BYTES && (100..1000).contains(&head.status));
    compare(&bytes[..head.length], &head, method);
    for version in [Version::Http10, Version::Http11] {
        for via in [false, true] {
            sent_on(&head, method, version, via);
        }
    }
}

/// Forwards the response, and parses it as the client would.
fn sent_on(head: &ResponseHead<'_>, method: &str, version: Version, via: bool) {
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
    let told = write_response(&mut sent, head, &hop);
    let text = String::from_utf8_lossy(&sent);

    let mut space = FieldSpace::new();
    let again = match parse_response(&sent, &mut space, &HeadLimits::default(), method) {
        Ok(Some(again)) => again,
        // The allowance for fields added by proxies is bounded.
        Err(HeadError::TooManyFields) if head.fields.len() + 5 > MAX_FIELDS + PROXY_FIELDS => {
            return;
        }
        other => panic!("{other:?} of what is sent on: {text}"),
    };
    assert_eq!((again.status, again.reason), (head.status, head.reason), "{text}");
    assert_eq!(again.length, sent.len(), "{text}");
    assert_eq!((again.body, again.keep_alive), (told.framing, told.keep_alive), "{text}");
    compare(&sent, &again, method);
}

/// Compares the result with hyper's parse of the response.
fn compare(bytes: &[u8], head: &ResponseHead<'_>, method: &str) {
    // hyper does not expose interim responses, and HTTP ends after a 101.
    if head.status < 200 {
        return;
    }
    let text = String::from_utf8_lossy(bytes);
    let theirs = hyper_peer::response(bytes, method);
    let theirs = theirs.unwrap_or_else(|| panic!("hyper refuses {text}"));
    assert_eq!(theirs.framing, head.body, "hyper reads {theirs:?} of {text}");
}
