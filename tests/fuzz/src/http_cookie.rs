//! Removing a cookie from a request preserves the other cookies, and a sticky session cookie has
//! exactly one encoding.

use tidegate::http::cookie::{cookies, write_others};
use tidegate::http::message::Field;
use tidegate::http::sticky_cookie::CookieKeys;

/// The input is a `Cookie` header value.
pub fn take(bytes: &[u8]) {
    let all = [Field { name: "Cookie", value: bytes.trim_ascii() }];
    let keys = CookieKeys::default();
    for (name, value) in cookies(&all).take(8) {
        let mut out = Vec::new();
        write_others(&mut out, &all[0], |other| other == name);
        let left = match out.strip_prefix(b"Cookie: ") {
            Some(left) => left.strip_suffix(b"\r\n").expect("a whole line"),
            None => &out,
        };
        let left = [Field { name: "Cookie", value: left }];
        assert!(cookies(&left).eq(cookies(&all).filter(|(other, _)| *other != name)));

        if let Some(placement) = keys.read(name, value) {
            let mut again = Vec::new();
            keys.write(&mut again, name, placement, [0; 12]);
            assert_eq!(again, value);
        }
    }
}
