//! Response compression. For any request and response, the rewritten headers stay accurate, and a
//! client never receives an encoding that it did not accept.

use tidegate_http::compression::{CompressionPlan, ContentEncoding};
use tidegate_http::h1::request::parse_request;
use tidegate_http::h1::response::parse_response;
use tidegate_http::message::head::{FieldStorage, HeadLimits};
use tidegate_http::message::{Field, Framing};

/// Parses `bytes` as a request head followed by its response head, and checks the negotiated
/// encoding and the rewritten response headers.
pub fn fuzz(bytes: &[u8]) {
    let limits = HeadLimits::default();
    let (mut request_storage, mut response_storage) = (FieldStorage::new(), FieldStorage::new());
    let Ok(Some(request)) = parse_request(bytes, &mut request_storage, &limits) else { return };
    let plan = CompressionPlan { min_size: 10, ..CompressionPlan::default() };
    let encoding = plan.select_encoding(request.fields, request.host);
    let accepted = values(request.fields, "accept-encoding").to_ascii_lowercase();
    if let Some(encoding) = encoding {
        let via_wildcard = encoding == ContentEncoding::Gzip && accepted.contains('*');
        assert!(accepted.contains(encoding.name()) || via_wildcard, "{encoding} for {accepted:?}");
    }

    let rest = &bytes[request.length..];
    let response = parse_response(rest, &mut response_storage, &limits, request.method);
    let Ok(Some(head)) = response else { return };
    let Some(change) = plan.header_changes(&head, encoding, || b"W/\"a\"".to_vec()) else { return };
    let fields = change.fields(head.fields);
    let rewritten = change.head(&head, &fields);
    let vary = values(rewritten.fields, "vary").to_ascii_lowercase();
    assert!(vary.contains("accept-encoding") || vary.contains('*'), "{vary:?}");
    assert!(rewritten.fields.len() <= head.fields.len() + 2);
    let Some(encoding) = change.encoding else {
        assert_eq!(rewritten.body, head.body);
        return;
    };
    assert_eq!(values(rewritten.fields, "content-encoding"), format!("{encoding},"));
    for removed in ["content-length", "accept-ranges", "content-range", "content-digest"] {
        assert_eq!(values(rewritten.fields, removed), "", "{removed}");
    }
    for field in rewritten.fields.iter().filter(|field| field.name.eq_ignore_ascii_case("etag")) {
        assert!(field.value.is_empty() || field.value.starts_with(b"W/"), "{:?}", field.value);
    }
    assert!(matches!(rewritten.body, Framing::None | Framing::Chunked));
}

/// Concatenates the values of all fields called `name`, each followed by a comma.
fn values(fields: &[Field<'_>], name: &str) -> String {
    let matching =
        fields.iter().filter(|field| field.name.replace('_', "-").eq_ignore_ascii_case(name));
    matching.map(|field| String::from_utf8_lossy(field.value).into_owned() + ",").collect()
}
