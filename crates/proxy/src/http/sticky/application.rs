//! Tells apart applications whose session cookies have the same name.
//!
//! Browsers keep such cookies apart by their paths, and so does this module. The upper half of the
//! number in a sticky cookie's name is a hash of the session cookie's path. The next 2 bits record
//! a trailing slash and a `Domain`, because a deletion that differs in either leaves the session
//! cookie in place. The remaining bits come from the route. A request belongs to the application
//! with the longest path that covers it.

use std::sync::Arc;

use tidegate_base::common::id::stable_hash;
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::headers::cookie::{attribute, cookies, set_cookies};
use tidegate_http::message::Field;
use tidegate_http::rewriting::header_rewrites::HeaderRewrites;
use tidegate_http::rewriting::reverse_prefix::ReversePrefix;
use tidegate_http::template::Values;
use tidegate_http::uri::path::PathMatching;

use super::expiry::is_expired;
use crate::plan::http_plan::{RoutePlan, StickyPlan};

/// Maximum number of leading path segments that distinguish applications.
const MAX_DEPTH: usize = 8;

/// Set in a sticky cookie's number if the session cookie's path has a trailing slash.
const TRAILING_SLASH: u32 = 1 << 15;
/// Set in a sticky cookie's number if the session cookie has a `Domain`.
const HAS_DOMAIN: u32 = 1 << 14;
/// The bits of a sticky cookie's number that come from the route.
const ROUTE_MASK: u32 = HAS_DOMAIN - 1;

/// The host and path of a request, as the client sent them.
#[derive(Clone, Copy, Default)]
pub(in crate::http) struct RequestUrl<'a> {
    pub(in crate::http) host: &'a str,
    pub(in crate::http) path: &'a str,
}

/// Identifies an application in the names of sticky cookies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Application(u32);

/// The application's cookie that a route's sticky sessions follow.
pub(super) struct SessionCookie {
    name: Arc<str>,
    /// A hash of `name` that differs between clusters.
    seed: u64,
    /// The sticky cookie has a `Domain`, so it also reaches the applications of other hosts.
    spans_hosts: bool,
    /// The stripped prefix, and the mapping that `rewrite_responses` applies to cookie paths.
    rewrite: Option<(String, ReversePrefix)>,
    matching: PathMatching,
    /// `response_headers.replace` may also change the path or domain, after `rewrite`.
    header_rewrites: Option<Arc<HeaderRewrites>>,
}

/// The effect of one response on the applications' session cookies.
#[derive(Default)]
pub(super) struct SessionChanges {
    /// The applications whose cookies are set, with the hashes of their session IDs.
    pub(super) started: Vec<(Application, u64)>,
    /// The applications whose cookies are deleted and not replaced.
    pub(super) ended: Vec<Application>,
}

impl Application {
    /// The application of the sticky cookie that has the number `scope`.
    pub(super) fn of(scope: u32) -> Self {
        Application(scope & !ROUTE_MASK)
    }

    /// The number in the name of the sticky cookie that a route sets for this application. Its
    /// upper 18 bits identify the application, and its lower 14 bits come from `route_scope`.
    pub(super) fn scope(self, route_scope: u32) -> u32 {
        self.0 | (route_scope & ROUTE_MASK)
    }

    /// The hash of the session cookie's path.
    pub(super) fn path_hash(self) -> u16 {
        (self.0 >> 16) as u16
    }

    /// Whether the sticky cookie with the number `scope` is for this application's path.
    pub(super) fn shares_path(self, scope: u32) -> bool {
        // The upper 16 bits of both numbers are the hash of the session cookie's path.
        (self.0 >> 16) == (scope >> 16)
    }
}

impl SessionCookie {
    /// Returns `None` unless the route's sessions follow an application's cookie.
    pub(super) fn new(plan: &RoutePlan, keys: &CookieKeys) -> Option<Self> {
        let name = plan.options.session_cookie.clone()?;
        let Some(StickyPlan::Cookie(cookie)) = &plan.options.sticky else { return None };
        let rewrite = match &plan.strip_prefix {
            Some(public) if plan.options.rewrites_responses => {
                let backend = plan.rewrite_prefix.as_deref().unwrap_or_default();
                Some((public.clone(), ReversePrefix::new(public, backend)))
            }
            _ => None,
        };
        Some(SessionCookie {
            seed: keys.scope(&name).into(),
            name,
            spans_hosts: cookie.domain.is_some(),
            rewrite,
            matching: plan.options.path_matching,
            header_rewrites: plan.options.header_rewrites.clone(),
        })
    }

    /// The hashes of the session IDs in a request with these `fields`. Browsers send the cookie with the
    /// longest path first (RFC 6265, section 5.4).
    pub(super) fn session_hashes<'a>(&self, fields: &'a [Field<'a>]) -> impl Iterator<Item = u64> {
        cookies(fields)
            .filter(|(name, value)| *name == self.name.as_bytes() && !value.is_empty())
            .map(|(_, value)| stable_hash(0, value))
    }

    /// The applications that a request for `url` may belong to, with the most specific one last.
    pub(super) fn candidates(&self, url: RequestUrl<'_>) -> impl Iterator<Item = Application> {
        let hosts = [None].into_iter().chain(self.spans_hosts.then_some(Some(url.host)));
        hosts.flat_map(move |host| self.along(host, url.path.as_bytes()))
    }

    /// The sessions that the response to `url` starts or ends in its `fields`. `now` is in Unix seconds.
    pub(super) fn changes(
        &self,
        fields: &[Field<'_>],
        url: RequestUrl<'_>,
        values: &Values<'_>,
        now: u32,
    ) -> SessionChanges {
        let (mut live, mut ended) = (Vec::new(), Vec::new());
        for (value, header) in set_cookies(fields, &self.name) {
            let Some(sent) = self.as_sent(header, url, values) else { continue };
            let Some(application) = self.set_by(&sent, url) else { continue };
            // A header replaces only the cookie with the same domain and path.
            let cookie = (application, attribute(header, "domain"), attribute(header, "path"));
            if value.is_empty() || is_expired(header, now) {
                live.retain(|(other, _)| *other != cookie);
                if !ended.contains(&application) {
                    ended.push(application);
                }
            } else {
                live.push((cookie, stable_hash(0, value)));
            }
        }
        ended.retain(|application| live.iter().all(|((other, ..), _)| other != application));
        SessionChanges {
            started: live.iter().map(|((application, ..), hash)| (*application, *hash)).collect(),
            ended,
        }
    }

    /// The `Set-Cookie` value `cookie` as the client receives it, or `None` if `replace` removes it.
    fn as_sent(&self, cookie: &[u8], url: RequestUrl<'_>, values: &Values<'_>) -> Option<Vec<u8>> {
        let mut sent = if let Some((public, reverse)) = &self.rewrite
            && self.matching.is_below(url.path, public)
            && let Some(mapped) = reverse.map_cookie(cookie)
        {
            mapped
        } else {
            cookie.to_vec()
        };
        let Some(rewrites) = &self.header_rewrites else { return Some(sent) };
        let is_kept = rewrites.apply("set-cookie", &mut sent, 0, values);
        is_kept.then_some(sent)
    }

    /// The application that sent the `Set-Cookie` value `cookie` in its response to `url`.
    fn set_by(&self, cookie: &[u8], url: RequestUrl<'_>) -> Option<Application> {
        let path = match attribute(cookie, "path") {
            Some(path) if path.starts_with(b"/") => path,
            // The default is the directory of the request (RFC 6265, section 5.1.4).
            _ => url.path.rsplit_once('/').map_or("", |(directory, _)| directory).as_bytes(),
        };
        let has_domain = attribute(cookie, "domain").is_some_and(|domain| !domain.is_empty());
        let host = (self.spans_hosts && !has_domain).then_some(url.host);
        let Application(path_bits) = self.along(host, path).last()?;
        let slash_bit = if path.len() > 1 && path.ends_with(b"/") { TRAILING_SLASH } else { 0 };
        let domain_bit = if has_domain { HAS_DOMAIN } else { 0 };
        Some(Application(path_bits | slash_bit | domain_bit))
    }

    /// Yields an application ID for each prefix of `path`, such as `/`, `/a` and `/a/b`, up to
    /// `MAX_DEPTH` segments. The upper 16 bits of an ID are a hash of `host` and the prefix.
    fn along<'a>(
        &self,
        host: Option<&'a str>,
        path: &'a [u8],
    ) -> impl Iterator<Item = Application> {
        let root = host.unwrap_or_default().as_bytes();
        let segments = path.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
        [root].into_iter().chain(segments.take(MAX_DEPTH)).scan(self.seed, |hash, segment| {
            *hash = stable_hash(*hash, segment);
            Some(Application((*hash as u32) << 16))
        })
    }
}
