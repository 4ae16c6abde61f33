//! How to fix each reason for which a response is not stored.

use tidegate_http::cache::UncacheableResponse;
use tidegate_http::cache_rules::freshness::is_error_status;
use tidegate_http::cache_rules::storable::Uncacheable;

/// A one-line suggestion for the operator.
pub(super) fn hint(response: &UncacheableResponse) -> &'static str {
    match response.reason {
        Uncacheable::Status if matches!(response.status, 206 | 304 | 412 | 416) => {
            "request the URL without `Range` or conditional headers"
        }
        Uncacheable::Status => "check why the backend returns this status",
        Uncacheable::NoLifetime if is_error_status(response.status) => {
            "fix the backend error; `default_ttl` does not apply to this status"
        }
        Uncacheable::Range => "request the URL without `Range`",
        Uncacheable::NoStore => {
            "if the response may be shared, make the backend send `max-age` instead of `no-store` \
             or `X-Accel-Expires: 0`"
        }
        Uncacheable::Private => {
            "if all users get the same response, make the backend send `public` instead of `private`"
        }
        Uncacheable::SetCookie => "make the backend omit `Set-Cookie` for this URL",
        Uncacheable::VaryAll => {
            "make the backend list the request headers that select the response in `Vary`"
        }
        Uncacheable::RequestNoStore => "request the URL without `Cache-Control: no-store`",
        Uncacheable::Authorization | Uncacheable::NotPublic => {
            "if all users get the same response, make the backend send `Cache-Control: public`"
        }
        Uncacheable::NoLifetime => {
            "make the backend send `Cache-Control: max-age=SECONDS`, or set `cache.default_ttl`"
        }
        Uncacheable::Cookie => {
            "if all users get the same response, make the backend send `Cache-Control: public`, \
             or set `cache.ignore_cookies`"
        }
        Uncacheable::Credentials => {
            "if all clients get the same response, make the backend send `Cache-Control: public`, \
             or list the header in `cache.public_headers`"
        }
        Uncacheable::RoutePrivate => {
            "if all clients get the same response, make the backend send `s-maxage` or \
             `CDN-Cache-Control`, or set `cache.ignore_response_headers`"
        }
        Uncacheable::EventStream => "nothing needs fixing; each client gets its own stream",
        Uncacheable::Trailers => "make the backend send these fields as headers",
        Uncacheable::Expired => "make the backend send a longer lifetime, or an `ETag`",
        Uncacheable::UnknownLength => {
            "make the backend send `Content-Length` or use chunked encoding"
        }
        Uncacheable::TooLarge => "raise `cache.max_object`",
        Uncacheable::NoRoom => "raise `cache.max_size`",
        Uncacheable::Truncated => "check the backend's logs and the route's timeouts",
    }
}
