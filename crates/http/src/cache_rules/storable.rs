//! Decides whether a response may be stored, and for how long (RFC 9111, sections 3 and 4.2).

use std::time::Duration;

use super::credentials::{CredentialKind, Credentials};
use super::directives::{Directives, delta_seconds};
use super::freshness::{Freshness, is_error_status};
use super::request::{Audience, Requester};
use super::restrictions::Restriction;
use super::stored_head::StoredHead;
use super::{date, parse_digits, values, vary};
use crate::message::head::elements;
use crate::message::header_list::Fields;

/// A route's durations for responses that do not state their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Defaults {
    /// The lifetime of a response without `max-age`, `s-maxage` or `Expires`. Zero stores none.
    pub ttl: Duration,
    /// See [`Freshness::stale_while_revalidate`].
    pub stale_while_revalidate: Duration,
    /// See [`Freshness::stale_if_error`].
    pub stale_if_error: Duration,
}

macro_rules! uncacheable {
    ($($name:ident = $label:literal: $text:literal,)*) => {
        /// Why a response was not stored.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Uncacheable {
            $(#[doc = $text] $name,)*
        }

        impl Uncacheable {
            /// All reasons.
            pub const ALL: &[Uncacheable] = &[$(Self::$name,)*];

            /// The name in `Cache-Status` and in the admin API. Labels never change.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            /// An explanation for operators.
            pub fn description(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

uncacheable! {
    Status = "status": "responses with this status are not stored",
    Range = "range": "the request has a `Range` header, so the response may be partial",
    NoStore = "no_store": "the response has the `no-store` directive or `X-Accel-Expires: 0`",
    Private = "private": "the response has the `private` directive",
    RoutePrivate = "route_private":
        "the route's `response_headers` marks the response `private` or `no-store`",
    SetCookie = "set_cookie": "the response sets a cookie",
    VaryAll = "vary_all":
        "`Vary` is `*`, is invalid, or names credentials that the backend does not receive",
    RequestNoStore = "request_no_store":
        "the request has `no-store`, or has `Authorization` and an ignored parameter or cookie",
    Authorization = "authorization":
        "the request has an `Authorization` header, and the response is not marked `public`",
    NotPublic = "not_public":
        "the route identifies the client to the backend, and the response is not marked `public`",
    NoLifetime = "no_lifetime":
        "the response has no `max-age`, `s-maxage` or `Expires`, and `default_ttl` does not apply",
    Cookie = "cookie":
        "the request has cookies, and the response is not marked `public`",
    Credentials = "credentials":
        "the request has a credential such as an API key, and the response is not marked `public`",
    EventStream = "event_stream": "the response is an event stream",
    Trailers = "trailers": "the response has trailers",
    Expired = "expired": "the response is already stale, and has no `ETag` to revalidate it with",
    UnknownLength = "unknown_length":
        "the response ends when its connection closes, so a truncation could not be detected",
    TooLarge = "too_large": "the response is larger than `max_object`",
    NoRoom = "no_room": "fetches and downloads in progress already use half of `max_size`",
    Truncated = "truncated": "the response was incomplete",
}

/// The request for which a response was fetched.
#[derive(Clone, Debug)]
pub struct Exchange<'a> {
    /// The properties of the client's request.
    pub requester: Requester,
    /// The credentials that the backend received.
    pub credentials: &'a Credentials,
    /// The route's restriction for the response's status.
    pub restriction: &'a Restriction,
    /// When the response arrived, in Unix seconds.
    pub unix_now: u64,
    /// The lifetime that the route lists for the response's status. It replaces [`Defaults::ttl`].
    pub status_ttl: Option<Duration>,
}

/// Evaluates the response to a GET request.
///
/// # Errors
/// The response must not be stored, or could never be reused.
pub fn evaluate(
    head: &StoredHead,
    exchange: &Exchange<'_>,
    defaults: &Defaults,
) -> Result<Freshness, Uncacheable> {
    let fields = || head.fields.iter();
    let targeted = Directives::from_cdn_cache_control(fields());
    let mut directives = targeted.unwrap_or_else(|| Directives::from_cache_control(fields()));
    directives.add_cdn_restrictions(fields(), targeted.is_some());
    let vary = check_shareable(head, &directives, exchange)?;
    // `CDN-Cache-Control` addresses this cache, so it outranks a header that is meant for nginx.
    let accel_limit =
        if targeted.is_none() { accel_lifetime(head, exchange.unix_now) } else { None };
    if accel_limit == Some(Duration::ZERO) {
        return Err(Uncacheable::NoStore);
    }

    let mut stated_lifetime = directives.s_maxage.or(directives.max_age);
    // `CDN-Cache-Control` replaces `Expires` as well as `Cache-Control` (RFC 9213).
    if stated_lifetime.is_none() && targeted.is_none() {
        stated_lifetime = expires_lifetime(head, exchange.unix_now);
    }
    let lifetime = match stated_lifetime {
        None if exchange.status_ttl.is_none() && !is_heuristically_cacheable(head.status) => {
            return Err(Uncacheable::NoLifetime);
        }
        _ if directives.no_cache => Duration::ZERO,
        Some(lifetime) => lifetime,
        None => default_lifetime(head, exchange.status_ttl.unwrap_or(defaults.ttl))?,
    };
    let lifetime =
        directives.max_lifetime.into_iter().chain(accel_limit).fold(lifetime, Duration::min);
    // Applications often send personal pages without a lifetime of their own. A validation does not
    // make these safe to share, because a validator need not differ between users.
    let has_own_lifetime = stated_lifetime.is_some() && !lifetime.is_zero();
    let may_be_personal = !has_own_lifetime && !directives.public;
    let addresses_shared_caches =
        has_own_lifetime && (directives.s_maxage.is_some() || targeted.is_some());
    // The route's `private` is then meant for the caches behind this one.
    if exchange.restriction.is_private && !addresses_shared_caches {
        return Err(Uncacheable::RoutePrivate);
    }
    let forbids_stale =
        directives.no_cache || directives.must_revalidate || directives.proxy_revalidate;
    // `s-maxage` implies `proxy-revalidate`, but frameworks send it together with the `stale-*`
    // directives and expect them to apply. A stale error would hide the backend's recovery.
    let allows_implicit_stale = !forbids_stale
        && directives.s_maxage.is_none()
        && !lifetime.is_zero()
        && !is_error_status(head.status);
    let stale_window = |stated: Option<Duration>, default: Duration| match stated {
        Some(stated) if !forbids_stale => stated,
        None if allows_implicit_stale => default,
        _ => Duration::ZERO,
    };
    let freshness = Freshness {
        lifetime,
        reported_age: reported_age(fields()),
        stale_while_revalidate: stale_window(
            directives.stale_while_revalidate,
            defaults.stale_while_revalidate,
        ),
        stale_if_error: stale_window(directives.stale_if_error, defaults.stale_if_error),
        allows_max_stale: allows_implicit_stale,
        allows_credentials: directives.public || addresses_shared_caches,
        allows_authorization: directives.public
            || has_own_lifetime && (directives.s_maxage.is_some() || directives.must_revalidate),
        is_default: stated_lifetime.is_none() && !lifetime.is_zero(),
        may_be_personal,
    };
    match exchange.credentials.conflict(&freshness, &vary) {
        Some(CredentialKind::Authorization) => return Err(Uncacheable::Authorization),
        Some(CredentialKind::Cookie) => return Err(Uncacheable::Cookie),
        Some(CredentialKind::OtherHeader) => return Err(Uncacheable::Credentials),
        None => {}
    }
    let longest_window = freshness.stale_while_revalidate.max(freshness.stale_if_error);
    // A modification date does not tell apart the pages that different users get in one second.
    let can_revalidate = head.fields.get("etag").is_some()
        || directives.public && head.fields.get("last-modified").is_some();
    if freshness.reported_age >= lifetime + longest_window && !can_revalidate {
        return Err(Uncacheable::Expired);
    }
    Ok(freshness)
}

/// Checks that the response may be sent to other clients. Returns the names by which it varies.
fn check_shareable(
    head: &StoredHead,
    directives: &Directives,
    exchange: &Exchange<'_>,
) -> Result<String, Uncacheable> {
    let has = |name: &str| head.fields.get(name).is_some();
    let requester = exchange.requester;
    let vary = vary::header_names(head.fields.iter(), exchange.restriction);
    let is_storable_status = is_storable_status(head.status)
        && (!directives.must_understand || is_understood_status(head.status));
    Err(match requester.audience {
        _ if !is_storable_status => Uncacheable::Status,
        // `must-understand` comes with a `no-store` that is meant for older caches.
        _ if directives.no_store && !directives.must_understand => Uncacheable::NoStore,
        _ if directives.private => Uncacheable::Private,
        _ if has("set-cookie") || has("set-cookie2") => Uncacheable::SetCookie,
        _ if vary.is_none() => Uncacheable::VaryAll,
        _ if is_event_stream(head.fields.iter()) => Uncacheable::EventStream,
        Audience::Identified if !directives.public => Uncacheable::NotPublic,
        _ if requester.no_store => Uncacheable::RequestNoStore,
        _ => return Ok(vary.unwrap_or_default()),
    })
}

/// The lifetime from `Expires`. An invalid or repeated header means that the response has expired.
fn expires_lifetime(head: &StoredHead, unix_now: u64) -> Option<Duration> {
    let mut lines = values(head.fields.iter(), "expires");
    let first = lines.next()?;
    let Some(expires) = date::parse(first) else { return Some(Duration::ZERO) };
    if lines.any(|other| other != first) {
        return Some(Duration::ZERO);
    }
    let sent_at = head.fields.get("date").and_then(date::parse).unwrap_or(unix_now);
    Some(delta_seconds(expires.saturating_sub(sent_at)))
}

/// The lifetime from nginx's `X-Accel-Expires`, which is a number of seconds, or `@` and a Unix time.
/// The header only shortens a lifetime, because an extension may rely on nginx's cache key or purges.
fn accel_lifetime(head: &StoredHead, unix_now: u64) -> Option<Duration> {
    let seconds = match head.fields.get("x-accel-expires")? {
        [b'@', time @ ..] => parse_digits(time)?.saturating_sub(unix_now),
        seconds => parse_digits(seconds)?,
    };
    Some(delta_seconds(seconds))
}

/// The route's lifetime for a response that states none.
fn default_lifetime(head: &StoredHead, ttl: Duration) -> Result<Duration, Uncacheable> {
    // `CDN-Cache-Control` overrides these directives only if it states a lifetime itself.
    let general = Directives::from_cache_control(head.fields.iter());
    let mut pragmas = values(head.fields.iter(), "pragma").flat_map(elements);
    let is_discouraged = general.private
        || general.no_store
        || general.no_cache
        || pragmas.any(|pragma| pragma.eq_ignore_ascii_case(b"no-cache"));
    if ttl.is_zero() || is_discouraged { Err(Uncacheable::NoLifetime) } else { Ok(ttl) }
}

/// Whether the response is a stream of events, each of which is only for the clients of its time.
pub fn is_event_stream(response: Fields<'_>) -> bool {
    let media_type = response
        .value_of("content-type")
        .and_then(|value| value.split(|byte| *byte == b';').next());
    let media_type = media_type.unwrap_or_default().trim_ascii();
    [&b"text/event-stream"[..], b"multipart/x-mixed-replace"]
        .iter()
        .any(|known| media_type.eq_ignore_ascii_case(known))
}

/// The first member of `Age`. An invalid one is ignored (RFC 9111, section 5.1).
fn reported_age(fields: Fields<'_>) -> Duration {
    let first = fields.value_of("age").and_then(|line| elements(line).next());
    delta_seconds(first.and_then(parse_digits).unwrap_or(0))
}

/// Excludes the responses to a particular client's conditions, range or credentials, and the
/// statuses that RFC 6585 forbids storing.
pub fn is_storable_status(status: u16) -> bool {
    status >= 200
        && !matches!(status, 206 | 226 | 304 | 401 | 407 | 412 | 416 | 428 | 429 | 431 | 511)
}

/// Whether RFC 9110 defines the status.
fn is_understood_status(status: u16) -> bool {
    matches!(status, 200..=205 | 300..=303 | 307 | 308 | 400..=417 | 421 | 422 | 426 | 500..=505)
}

/// Whether a response may be stored without an explicit lifetime (RFC 9110, section 15.1).
fn is_heuristically_cacheable(status: u16) -> bool {
    matches!(status, 200 | 203 | 204 | 300 | 301 | 308 | 404 | 405 | 410 | 414 | 501)
}
