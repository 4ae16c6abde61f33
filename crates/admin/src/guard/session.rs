//! Browser sessions. A browser presents the token once and receives a cookie, because `EventSource`
//! and links cannot send headers, and a token in a URL would appear in logs.
//!
//! The cookie is `EXPIRES.MAC`, keyed with the token and a per-process secret. Sessions are
//! therefore stateless, and end with a restart or a token change. Changes also require a second MAC,
//! the change token.
//!
//! Browsers send cookies to every port of a host (RFC 6265, section 8.5), and TCP rules cannot remove them.
//! The dashboard's cookie is therefore valid only with a third MAC, the page token. The page keeps
//! both tokens in per-origin storage. The page token may appear in URLs, because it grants nothing
//! without the cookie.

use std::time::Duration;

use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign, verify};
use base64ct::{Base64UrlUnpadded, Encoding};
use hyper::header::{COOKIE, HOST, ORIGIN};
use hyper::{HeaderMap, Uri};
use tidegate_http::headers::dashboard_cookie::{self, PREFIX};

use crate::query::Query;

/// The header that carries the change token.
pub const CHANGE_HEADER: &str = "x-tidegate-change";
/// Long enough for a working day.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// Issues and verifies sessions.
#[derive(Clone, Debug)]
pub struct Sessions {
    key: Key,
    /// The start of the cookie's name. It is unique per process, so that nodes behind one host name
    /// do not overwrite each other's cookies.
    cookie_name: String,
}

/// The credentials of a new session.
#[derive(Clone, Debug, Default)]
pub struct NewSession {
    /// The value of `Set-Cookie`.
    pub cookie: String,
    /// The change token.
    pub change_token: String,
    /// The value of the `page_token` parameter.
    pub page_token: String,
    /// The code for a sign-in link, if the client has requested one.
    pub sign_in_code: Option<String>,
}

/// The kind of client that a cookie is issued to.
#[derive(Clone, Copy, Debug)]
enum Holder {
    /// The cookie alone grants read access.
    ApiClient,
    /// The cookie needs the page token.
    Page,
}

impl Holder {
    /// The purpose of the cookie's MAC, which distinguishes the two kinds.
    fn purpose(self) -> &'static str {
        match self {
            Holder::ApiClient => "read",
            Holder::Page => "page",
        }
    }
}

/// The dashboard's URL in the browser, to which the cookie is restricted.
#[derive(Clone, Copy, Debug)]
pub struct CookieScope<'a> {
    holder: Holder,
    authority: &'a str,
    path: &'a str,
    is_https: bool,
}

impl<'a> CookieScope<'a> {
    /// The scope for a sign-in request with `headers`. The page reports its `path`, because a proxy
    /// may have removed a prefix. A request without a path comes from an API client.
    pub fn new(headers: &'a HeaderMap, path: Option<&'a str>, is_https: bool) -> Self {
        let origin = headers.get(ORIGIN).and_then(|value| value.to_str().ok()?.split_once("://"));
        let authority = match origin {
            Some((_, authority)) => authority,
            None => headers.get(HOST).and_then(|value| value.to_str().ok()).unwrap_or_default(),
        };
        let holder = if path.is_some() { Holder::Page } else { Holder::ApiClient };
        // The client supplies the path, so a value that could inject cookie attributes is ignored.
        let path = path.filter(|path| is_cookie_path(path)).unwrap_or("/");
        CookieScope { holder, authority, path, is_https }
    }

    #[cfg(test)]
    pub(super) const EXAMPLE: CookieScope<'static> =
        CookieScope { holder: Holder::ApiClient, authority: "lb1:9900", path: "/", is_https: true };
}

fn is_cookie_path(path: &str) -> bool {
    path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';')
}

impl Sessions {
    /// Derives the session key from `token` and a random `secret`.
    pub fn new(secret: &[u8; 32], token: &str) -> Sessions {
        let key = Key::new(HMAC_SHA256, &[secret, token.as_bytes()].concat());
        let suffix = Base64UrlUnpadded::encode_string(&sign(&key, b"name").as_ref()[..6]);
        Sessions { key, cookie_name: format!("{PREFIX}{suffix}") }
    }

    /// Starts a session at `now`, in Unix seconds.
    pub fn create(&self, now: u64, scope: CookieScope<'_>) -> NewSession {
        let expires = (now + SESSION_LIFETIME.as_secs()).to_string();
        let value = format!("{expires}.{}", self.mac(scope.holder.purpose(), &expires));
        NewSession {
            cookie: self.cookie(&value, SESSION_LIFETIME, scope),
            change_token: self.mac("change", &expires),
            page_token: self.mac("page_token", &expires),
            sign_in_code: None,
        }
    }

    /// The value of `Set-Cookie` that ends a session.
    pub fn removal_cookie(&self, scope: CookieScope<'_>) -> String {
        self.cookie("", Duration::ZERO, scope)
    }

    /// Whether the request for `uri` belongs to an unexpired session.
    pub fn is_valid(&self, uri: &Uri, headers: &HeaderMap, now: u64) -> bool {
        if !self.expiries(Holder::ApiClient, headers, now).is_empty() {
            return true;
        }
        let (expiries, query) = (self.expiries(Holder::Page, headers, now), Query::parse(uri));
        // A navigation cannot send the page token, and the page itself contains no data. A page that
        // lacks the token requests the sign-in form.
        if uri.path() == "/" {
            return !expiries.is_empty() && query.get("sign-in").is_none();
        }
        let Some(token) = query.get("page_token") else { return false };
        expiries.into_iter().any(|expires| self.verify_mac("page_token", expires, token))
    }

    /// Whether the request has a valid session cookie and the matching change token, a CSRF token
    /// that the dashboard sends in `CHANGE_HEADER`.
    pub fn has_change_token(&self, headers: &HeaderMap, now: u64) -> bool {
        let presented = headers.get(CHANGE_HEADER).and_then(|value| value.to_str().ok());
        let Some(token) = presented else { return false };
        [Holder::ApiClient, Holder::Page]
            .into_iter()
            .flat_map(|holder| self.expiries(holder, headers, now))
            .any(|expires| self.verify_mac("change", expires, token))
    }

    /// The expiry times in the request's valid cookies. A browser sends several if it has signed in
    /// at several ports of the host.
    fn expiries<'a>(&self, holder: Holder, headers: &'a HeaderMap, now: u64) -> Vec<&'a str> {
        let name = self.cookie_name.as_str();
        // Other cookies of this host may not be valid UTF-8.
        let cookies =
            headers.get_all(COOKIE).iter().flat_map(|value| value.as_bytes().split(|c| *c == b';'));
        let utf8_cookies = cookies.filter_map(|cookie| str::from_utf8(cookie.trim_ascii()).ok());
        let values = utf8_cookies.filter_map(|cookie| cookie.strip_prefix(name)?.split_once('='));
        let valid = values.filter_map(|(_, value)| {
            let (expires, mac) = value.split_once('.')?;
            let is_valid = expires.parse::<u64>().is_ok_and(|expires| now < expires);
            (is_valid && self.verify_mac(holder.purpose(), expires, mac)).then_some(expires)
        });
        valid.collect()
    }

    /// Signs the session's expiry time for one `purpose`. Returns the HMAC in base64url.
    fn mac(&self, purpose: &str, expires: &str) -> String {
        let mac = sign(&self.key, format!("{purpose} {expires}").as_bytes());
        Base64UrlUnpadded::encode_string(mac.as_ref())
    }

    fn verify_mac(&self, purpose: &str, expires: &str, mac: &str) -> bool {
        let signed = format!("{purpose} {expires}");
        Base64UrlUnpadded::decode_vec(mac)
            .is_ok_and(|mac| verify(&self.key, signed.as_bytes(), &mac).is_ok())
    }

    /// Builds the `Set-Cookie` value of a session cookie. Cookies are shared by all ports of a
    /// host, so the name has a suffix that is derived from the dashboard's authority.
    fn cookie(&self, value: &str, lifetime: Duration, scope: CookieScope<'_>) -> String {
        let (name, seconds) = (&self.cookie_name, lifetime.as_secs());
        let (suffix, path) = (dashboard_cookie::suffix(scope.authority), scope.path);
        let secure = if scope.is_https { "; Secure" } else { "" };
        format!(
            "{name}{suffix}={value}; Max-Age={seconds}; Path={path}; HttpOnly; SameSite=Strict{secure}"
        )
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderName, HeaderValue};

    use super::*;

    const NOW: u64 = 1_798_000_000;

    fn status_uri() -> Uri {
        Uri::from_static("/api/v1/status")
    }

    fn cookie_headers(cookie: &str) -> HeaderMap {
        HeaderMap::from_iter([(COOKIE, HeaderValue::from_bytes(cookie.as_bytes()).unwrap())])
    }

    #[test]
    fn session_is_bound_to_lifetime_token_and_process() {
        let sessions = Sessions::new(&[7; 32], "s3cret");
        let set_cookie = sessions.create(NOW, CookieScope::EXAMPLE).cookie;
        assert!(
            set_cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict; Secure"),
            "{set_cookie}"
        );
        let cookie = set_cookie.split(';').next().unwrap();
        assert!(sessions.is_valid(&status_uri(), &cookie_headers(cookie), NOW));
        assert!(sessions.is_valid(
            &status_uri(),
            &cookie_headers(&format!("a=Jürgen; {cookie}; c=d")),
            NOW + SESSION_LIFETIME.as_secs() - 1
        ));
        assert!(!sessions.is_valid(
            &status_uri(),
            &cookie_headers(cookie),
            NOW + SESSION_LIFETIME.as_secs()
        ));
        assert!(!Sessions::new(&[7; 32], "other").is_valid(
            &status_uri(),
            &cookie_headers(cookie),
            NOW
        ));
        let other = Sessions::new(&[8; 32], "s3cret");
        assert!(!other.is_valid(&status_uri(), &cookie_headers(cookie), NOW));
        assert_ne!(
            other.cookie_name, sessions.cookie_name,
            "the cookies would overwrite each other"
        );
    }

    #[test]
    fn cookie_alone_does_not_allow_changes() {
        let sessions = Sessions::new(&[7; 32], "s3cret");
        let session = sessions.create(NOW, CookieScope::EXAMPLE);
        let cookie = session.cookie.split(';').next().unwrap();
        let mut headers = cookie_headers(cookie);
        assert!(!sessions.has_change_token(&headers, NOW));
        let change_header = HeaderName::from_static(CHANGE_HEADER);
        let read_mac = cookie.split_once('.').unwrap().1;
        for (presented, expected) in
            [(&*session.change_token, true), (read_mac, false), ("", false)]
        {
            headers.insert(change_header.clone(), HeaderValue::from_str(presented).unwrap());
            assert_eq!(sessions.has_change_token(&headers, NOW), expected, "{presented}");
        }
    }

    #[test]
    fn forged_cookies_are_rejected() {
        let sessions = Sessions::new(&[7; 32], "s3cret");
        let cookie = sessions.create(NOW, CookieScope::EXAMPLE).cookie;
        let (expires, mac) = cookie.split(';').next().unwrap().split_once('.').unwrap();
        let extended_expiry = expires.replace("=179", "=279");
        for forged in [
            format!("{extended_expiry}.{mac}"),
            expires.to_owned(),
            format!("{expires}."),
            format!("x{expires}.{mac}"),
            format!("{}=.{mac}", sessions.cookie_name),
            format!("{expires}.{}", &mac[1..]),
        ] {
            assert!(!sessions.is_valid(&status_uri(), &cookie_headers(&forged), NOW), "{forged}");
        }
        assert!(!sessions.is_valid(&status_uri(), &HeaderMap::new(), NOW));
    }

    #[test]
    fn page_cookie_and_page_token_are_valid_only_together() {
        let sessions = Sessions::new(&[7; 32], "s3cret");
        let scope = CookieScope { holder: Holder::Page, ..CookieScope::EXAMPLE };
        let (session, other) = (sessions.create(NOW, scope), sessions.create(NOW - 1, scope));
        let accepts = |uri: &str, cookie: &str| {
            sessions.is_valid(&uri.parse::<Uri>().unwrap(), &cookie_headers(cookie), NOW)
        };
        let with_token = format!("/metrics?page_token={}", session.page_token);
        assert!(accepts(&with_token, &format!("{}; {}", other.cookie, session.cookie)));
        assert!(!accepts(&with_token, "") && !accepts(&with_token, &other.cookie));
        assert!(!accepts("/metrics", &session.cookie));
        assert!(accepts("/", &session.cookie) && !accepts("/?sign-in", &session.cookie));

        let (name, _) = session.cookie.split_once('=').unwrap();
        assert!(dashboard_cookie::is_misdirected(name.as_bytes(), "lb1:443"));
    }
}
