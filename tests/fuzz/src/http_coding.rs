//! Response compression. For any request and response, the rewritten headers stay accurate, and a
//! client never receives an encoding that it did not accept.

use tidegate::http::compression::{Coding, CompressionPlan};
use tidegate::http::head::{FieldSpace, HeadLimits};
use tidegate::http::message::{Field, Framing};
use tidegate::http::request::parse_request;
use tidegate::http::response::parse_response;

/// The input is a request head followed by its response head.
pub fn take(bytes: &[u8]) {
    let limits = HeadLimits::default();
    let (mut asked, mut answered) = (FieldSpace::new(), FieldSpace::new());
    let Ok(Some(request)) = parse_request(bytes, &mut asked, &limits) else { return };
    let plan = CompressionPlan { min_size: 10, ..CompressionPlan::default() };
    let coding = plan.coding_for(request.fields, request.host);
    let accepted = values(request.fields, "accept-encoding").to_ascii_lowercase();
    if let Some(coding) = coding {
        let star = coding == Coding::Gzip && accepted.contains('*');
        assert!(accepted.contains(coding.name()) || star, "{coding} for {accepted:?}");
    }

    let rest = &bytes[request.length..];
    let answer = parse_response(rest, &mut answered, &limits, request.method);
    let Ok(Some(head)) = answer else { return };
    let Some(change) = plan.change(&head, coding, || b"W/\"a\"".to_vec()) else { return };
    let fields = change.fields(head.fields);
    let new = change.head(&head, &fields);
    let vary = values(new.fields, "vary").to_ascii_lowercase();
    assert!(vary.contains("accept-encoding") || vary.contains('*'), "{vary:?}");
    assert!(new.fields.len() <= head.fields.len() + 2);
    let Some(coding) = change.coding else {
        assert_eq!(new.body, head.body);
        return;
    };
    assert_eq!(values(new.fields, "content-encoding"), format!("{coding},"));
    for gone in ["content-length", "accept-ranges", "content-range", "content-digest"] {
        assert_eq!(values(new.fields, gone), "", "{gone}");
    }
    for field in new.fields.iter().filter(|field| field.name.eq_ignore_ascii_case("etag")) {
        assert!(field.value.is_empty() || field.value.starts_with(b"W/"), "{:?}", field.value);
    }
    assert!(matches!(new.body, Framing::None | Framing::Chunked));
}

/// All values of the fields called `name`.
fn values(fields: &[Field<'_>], name: &str) -> String {
    let own = fields.iter().filter(|field| field.name.replace('_', "-").eq_ignore_ascii_case(name));
    own.map(|field| String::from_utf8_lossy(field.value).into_owned() + ",").collect()
}
