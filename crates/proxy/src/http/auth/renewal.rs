//! Carries a renewed session from one auth subrequest of a request to the next, and to the client.
//!
//! Any response of the auth service can replace the session cookie. The old cookie may contain a
//! refresh token that works only once, so sending it again would end the session.

use tidegate_http::headers::cookie::{attribute, is_cookie_header, split_cookie};
use tidegate_http::message::Field;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::FieldSink as _;

use crate::http::sticky::is_expired_cookie;

/// The `fields` of a request, as a browser would send them after it has received the `Set-Cookie`
/// headers in `responses`. `now` is in Unix seconds.
pub(in crate::http) fn with_renewed_cookies(
    fields: &[Field<'_>],
    responses: &HeaderList,
    now: u32,
) -> HeaderList {
    let (mut changed_names, mut live) = (Vec::new(), Vec::new());
    for header in responses.iter().filter(is_set_cookie).map(|field| field.value) {
        let cookie = split(header).next().unwrap_or_default();
        let Some((name, value)) = split_cookie(cookie) else { continue };
        // A header replaces only the cookie with the same domain and path.
        let id = (name, attribute(header, "domain"), attribute(header, "path"));
        live.retain(|(other, _)| *other != id);
        if !value.is_empty() && !is_expired_cookie(header, now) {
            live.push((id, cookie));
        }
        changed_names.push(name);
    }
    let (sent, others): (Vec<_>, Vec<_>) = fields.iter().copied().partition(is_cookie_header);
    let mut cookies: Vec<_> = sent.iter().flat_map(|field| split(field.value)).collect();
    cookies.retain(|cookie| {
        split_cookie(cookie).is_none_or(|(name, _)| !changed_names.contains(&name))
    });
    cookies.extend(live.iter().map(|(_, cookie)| *cookie));
    let mut renewed = HeaderList::from_iter(others);
    if !cookies.is_empty() {
        renewed.add("Cookie", &cookies.join(&b"; "[..]));
    }
    renewed
}

/// Puts the `earlier` headers for the client in front of the `later` ones, so that the client applies
/// the cookies in their order. Any other header is sent only in its latest version.
pub(super) fn prepend_headers(earlier: &HeaderList, later: &mut HeaderList) {
    if earlier.is_empty() {
        return;
    }
    let is_replaced = |field: &Field<'_>| match is_set_cookie(field) {
        true => later.iter().any(|other| other == *field),
        false => later.iter().any(|other| names_equal(other.name, field.name)),
    };
    *later = earlier.iter().filter(|field| !is_replaced(field)).chain(later.iter()).collect();
}

pub(super) fn is_set_cookie(field: &Field<'_>) -> bool {
    names_equal(field.name, "set-cookie")
}

fn split(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b';').map(<[u8]>::trim_ascii).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_are_replaced_added_and_deleted_as_in_a_browser() {
        let sent = ["a=1; s=old", "s_1=old; flag"];
        let sent = sent.map(|value| Field { name: "cookie", value: value.as_bytes() });
        for (responses, expected) in [
            (&["s=new; Path=/; HttpOnly"][..], "a=1; s_1=old; flag; s=new"),
            (&["s=new", "s=newer", "b=\"2\""], "a=1; s_1=old; flag; s=newer; b=\"2\""),
            (&["s=", "s_1=x; Expires=Thu, 01 Jan 1970 00:00:01 GMT"], "a=1; flag"),
            (&["s=new", "s=x; Max-Age=0"], "a=1; s_1=old; flag"),
            (&["s=new", "s=; Domain=old.test"], "a=1; s_1=old; flag; s=new"),
        ] {
            let fields =
                responses.iter().map(|value| Field { name: "Set-Cookie", value: value.as_bytes() });
            let renewed = with_renewed_cookies(&sent, &fields.collect(), 100);
            let values = Vec::from_iter(renewed.iter().map(|field| field.value));
            assert_eq!(values, [expected.as_bytes()], "{responses:?}");
        }
    }
}
