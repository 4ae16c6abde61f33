//! The caching headers. No request or response makes a parser panic, nothing private is storable, and
//! a selected range lies within the content.

use std::time::Duration;

use tidegate_http::cache::parse_url_pattern;
use tidegate_http::cache::peer::message::Message;
use tidegate_http::cache_rules::credentials::{CredentialNames, Credentials};
use tidegate_http::cache_rules::ignored::IgnoredNames;
use tidegate_http::cache_rules::range::{self, Selected};
use tidegate_http::cache_rules::request::{Audience, RequestHeaders, Requester};
use tidegate_http::cache_rules::restrictions::Restriction;
use tidegate_http::cache_rules::storable::{Defaults, Exchange, evaluate};
use tidegate_http::cache_rules::stored_head::StoredHead;
use tidegate_http::cache_rules::{conditional, date, tags, vary};
use tidegate_http::h1::request::parse_request;
use tidegate_http::h1::response::parse_response;
use tidegate_http::message::head::{FieldStorage, HeadLimits};
use tidegate_http::message::header_list::HeaderList;

/// Parses `bytes` as a request head followed by its response head, and applies every caching rule.
/// Other input is parsed as a message between caches, a date, and the URL of a purge.
pub fn fuzz(bytes: &[u8]) {
    let limits = HeadLimits::default();
    let (mut request_storage, mut response_storage) = (FieldStorage::new(), FieldStorage::new());
    let Ok(Some(request)) = parse_request(bytes, &mut request_storage, &limits) else {
        return check_values(bytes);
    };
    let response = parse_response(&bytes[request.length..], &mut response_storage, &limits, "GET");
    let Ok(Some(response)) = response else { return };
    let request: HeaderList = request.fields.iter().copied().collect();
    let head = StoredHead::end_to_end(&response, || "Sat, 01 Jan 2000 00:00:00 GMT".into());
    request.iter().chain(head.fields.iter()).for_each(|field| check_values(field.value));

    check_storability(&request, &head);
    if conditional::is_not_modified(request.iter(), &head) {
        assert!(head.status == 200 && RequestHeaders::read(request.iter()).is_conditional);
    }
    conditional::satisfies_if_range(request.iter(), &head);
    if let Selected::Part(part) = range::select(request.iter(), 1000) {
        assert!(part.start < part.end && part.end <= 1000, "{part:?}");
    }
    assert!(tags::tags(head.fields.iter()).all(|tag| !tag.is_empty() && !tag.contains(&b',')));
    if let Some(updated) = head.updated_by(&StoredHead { fields: request, ..head.clone() }) {
        assert_eq!(updated.fields.get("content-encoding"), head.fields.get("content-encoding"));
    }
}

fn check_storability(request: &HeaderList, head: &StoredHead) {
    let headers = RequestHeaders::read(request.iter());
    let audience =
        if headers.has_authorization { Audience::Credentials } else { Audience::Anonymous };
    let requester = Requester { audience, no_store: headers.directives.no_store };
    let credentials =
        Credentials::read(request.iter(), &CredentialNames::default(), |_| false, |_| false);
    let exchange = Exchange {
        requester,
        credentials: &credentials,
        restriction: Restriction::NONE,
        unix_now: 946_684_800,
        status_ttl: None,
    };
    let defaults = Defaults { ttl: Duration::from_secs(60), ..Defaults::default() };
    let Ok(freshness) = evaluate(head, &exchange, &defaults) else { return };

    assert!(head.fields.get("set-cookie").is_none());
    if head.fields.get("cdn-cache-control").is_none() {
        let lines =
            head.fields.iter().filter(|field| field.name.eq_ignore_ascii_case("cache-control"));
        let unquoted = lines.map(|field| field.value).filter(|line| !line.contains(&b'"'));
        let mut directives = unquoted.flat_map(|line| line.split(|byte| *byte == b','));
        assert!(
            !directives.any(|directive| directive.trim_ascii().eq_ignore_ascii_case(b"private"))
        );
    }
    freshness.usability(freshness.reported_age, &headers.directives);
    let names = vary::header_names(head.fields.iter(), Restriction::NONE)
        .expect("a stored response has a valid Vary");
    // Without the backend's permission, a request without credentials never gets this response.
    if credentials != Credentials::default() && !freshness.allows_credentials {
        let without_headers = vary::selection(&names, &HeaderList::EMPTY.iter());
        assert_ne!(vary::selection(&names, &request.iter()), without_headers);
    }
    let is_named = |name: &str| names.split(',').any(|known| name.eq_ignore_ascii_case(known));
    if request.iter().any(|field| is_named(field.name)) {
        let without_headers = vary::selection(&names, &HeaderList::EMPTY.iter());
        assert_ne!(vary::selection(&names, &request.iter()), without_headers);
    }
}

fn check_values(bytes: &[u8]) {
    let ignored = IgnoredNames::new(["a*", "bc"].map(String::from)).unwrap();
    let query = String::from_utf8_lossy(bytes);
    for kept in [ignored.filter_query(&query), ignored.filter_query_prefix(&query)].iter().flatten()
    {
        assert_eq!(ignored.filter_query(kept).as_ref(), Some(kept));
    }
    if let Some(seconds) = date::parse(bytes) {
        assert!(seconds <= 253_402_300_800, "{seconds}");
    }
    if let Some(Ok(pattern)) = std::str::from_utf8(bytes).ok().map(parse_url_pattern) {
        assert!(pattern.target().starts_with('/'), "{pattern}");
    }
    if let Some(Message::End(fields)) = Message::decode(1, bytes.to_vec()) {
        assert!(fields.iter().all(|field| !field.value.contains(&b'\n')));
    }
}
