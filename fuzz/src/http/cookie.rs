//! Removing a cookie from a request preserves the other cookies, and a sticky session cookie has
//! exactly one encoding.

use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::headers::cookie::{cookies, set_cookies, write_filtered};
use tidegate_http::key_values::{KeyValues, cookie_values};
use tidegate_http::log_options::FieldTemplate;
use tidegate_http::message::Field;
use tidegate_http::rewriting::header_rewrites::HeaderRewrites;
use tidegate_http::template::Values;

/// Treats `bytes` as a `Cookie` header value. Removing one cookie must preserve the others, and a
/// valid sticky session cookie must re-encode to the same bytes.
pub fn fuzz(bytes: &[u8]) {
    let original = [Field { name: "Cookie", value: bytes.trim_ascii() }];
    let keys = CookieKeys::default();
    assert_limit_sees_every_value(&original);
    assert_flag_is_added_once(bytes);
    let _ = FieldTemplate::parse(&String::from_utf8_lossy(bytes));
    let response = [Field { name: "Set-Cookie", value: bytes.trim_ascii() }];
    if set_cookies(&response, "a").next().is_some() {
        assert!(cookies(&original).next().is_some_and(|(name, _)| name == b"a"));
    }
    for (name, value) in cookies(&original).take(8) {
        let mut out = Vec::new();
        write_filtered(&mut out, &original[0], |other| other == name);
        let remaining = match out.strip_prefix(b"Cookie: ") {
            Some(remaining) => remaining.strip_suffix(b"\r\n").expect("a complete line"),
            None => &out,
        };
        let remaining = [Field { name: "Cookie", value: remaining }];
        assert!(cookies(&remaining).eq(cookies(&original).filter(|(other, _)| *other != name)));

        if let Some(placement) = keys.read(name, value, 0) {
            let mut encoded = Vec::new();
            keys.write(&mut encoded, name, placement, [0; 12], 0);
            assert_eq!(encoded, value);
        }
    }
}

/// A rate limit by the cookie `a` counts each of its values, or rejects the request.
fn assert_limit_sees_every_value(fields: &[Field<'_>]) {
    let counted = match cookie_values(fields, "a") {
        KeyValues::Absent => Vec::new(),
        KeyValues::One(value) => vec![value],
        KeyValues::Two(values) => values.to_vec(),
        KeyValues::Ambiguous => return,
    };
    assert!(cookies(fields).all(|(name, value)| name != b"a" || counted.contains(&value)));
}

fn assert_flag_is_added_once(cookie: &[u8]) {
    let rewrites = HeaderRewrites { cookie_flags: vec!["Secure".to_owned()], ..Default::default() };
    let values = Values {
        scheme: "",
        host: "",
        path: "",
        query: None,
        client: [0_u8; 4].into(),
        geoip: tidegate_limits::geoip::GeoIp::NONE,
        identity: "",
        request_id: "",
        captures: None,
    };
    let mut once = cookie.to_vec();
    rewrites.apply("Set-Cookie", &mut once, 0, &values);
    assert!(cookie.is_empty() || once.ends_with(b"; Secure"));
    let mut twice = once.clone();
    rewrites.apply("Set-Cookie", &mut twice, 0, &values);
    assert_eq!(once, twice);
}
