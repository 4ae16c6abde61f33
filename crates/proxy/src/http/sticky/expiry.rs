//! Recognizes a `Set-Cookie` header that deletes its cookie (RFC 6265, section 5.3).

use tidegate_http::cache_rules::date;
use tidegate_http::headers::cookie::attribute;

/// Whether the cookie has expired at `now`, in Unix seconds. A valid `Max-Age` overrides `Expires`.
pub(in crate::http) fn is_expired(set_cookie: &[u8], now: u32) -> bool {
    if let Some(max_age) = text_attribute(set_cookie, "max-age")
        && let Ok(seconds) = max_age.parse::<i64>()
    {
        return seconds <= 0;
    }
    let expires_at = text_attribute(set_cookie, "expires").and_then(parse_date);
    expires_at.is_some_and(|time| time <= u64::from(now))
}

fn text_attribute<'c>(set_cookie: &'c [u8], name: &str) -> Option<&'c str> {
    std::str::from_utf8(attribute(set_cookie, name)?).ok()
}

/// Parses an HTTP date, or a variant that cookies use, such as `Thu, 01-Jan-1970 00:00:01 GMT`.
fn parse_date(text: &str) -> Option<u64> {
    date::parse(text.as_bytes()).or_else(|| {
        let from_day = text.trim_start_matches(|c: char| !c.is_ascii_digit());
        let mut parts = from_day.split([' ', '-']);
        let (day, month, year, time) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        // The weekday only selects the format.
        let standard = if year.len() == 2 {
            format!("Monday, {day:0>2}-{month}-{year} {time} GMT")
        } else {
            format!("Mon, {day:0>2} {month} {year} {time} GMT")
        };
        date::parse(standard.as_bytes())
    })
}
