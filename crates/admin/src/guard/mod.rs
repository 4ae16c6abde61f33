//! Request authorization: the bearer token, and protection of a loopback listener against websites
//! that are open in a browser on the same host.
//!
//! A website can make a browser send requests to `127.0.0.1` with the site's `Origin`. With DNS
//! rebinding, the requests even appear same-origin, with the site's name in `Host`. Scripts can set
//! neither header, so the guard rejects changes whose `Host` is not this host or whose `Origin` is
//! not this listener. The origin of a reverse proxy is accepted only if it is listed in
//! `admin.trusted_origins`.

mod failures;
mod rotation;
pub mod session;
mod sign_in_codes;
mod stored;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{self, Digest, SHA256};
pub use failures::AuthFailures;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, ORIGIN};
use hyper::http::request::Parts;
pub use rotation::RotatingGuard;
use session::Sessions;
pub(crate) use sign_in_codes::SIGN_IN_HEADER;
use sign_in_codes::SignInCodes;
pub(crate) use stored::StoredGuards;

use crate::api::credentials::TokenRole;
use crate::server::connection_info::ConnectionInfo;

/// The rules that a request must pass.
#[derive(Debug)]
pub struct Guard {
    /// The SHA-256 digest of the token, or `None` if no token is accepted. Comparing digests takes
    /// constant time for any input length, and avoids storing the token.
    token: Option<Digest>,
    /// The ID of the socket that offers the token, if the node has generated the token.
    pub(crate) token_socket: Option<String>,
    sessions: Sessions,
    pub(crate) sign_in_codes: SignInCodes,
    /// The origins of trusted reverse proxies, in lowercase.
    trusted_origins: Vec<String>,
    /// The role of the token and its sessions.
    pub(crate) role: TokenRole,
    /// The name of a token from the credential store.
    pub(crate) token_name: Option<String>,
}

/// The reason for rejecting a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A token is required and none was sent.
    NoToken,
    /// A wrong token was sent.
    WrongToken,
    /// `Host` names another host, as it does in a DNS rebinding attack.
    ForeignHost,
    /// A change requested by a page of another origin.
    ForeignOrigin,
    /// A request that needs the generated token does not have it.
    NoGeneratedToken,
    /// A page whose visitor has not signed in.
    NotSignedIn,
    /// The code of a sign-in link is unknown, used or expired.
    InvalidSignInLink,
    /// A change requested by a browser on another host without TLS.
    NoTls,
    /// A plaintext request from another host to a listener that supports TLS.
    TlsRequired,
    /// A change with a session cookie but without the session's change token.
    MissingChangeToken,
    /// A page loaded through a proxy that is not trusted.
    UnknownProxy,
    /// A page that was opened with the read-only token.
    ReadOnlyToken,
    /// A page that was opened with a token whose role is `support`.
    SupportToken,
}

impl Rejection {
    /// The error message, with a hint.
    pub fn message(self) -> &'static str {
        match self {
            Rejection::NoToken => {
                "a token is required: send `Authorization: Bearer …` with the content of \
                 admin.token_file"
            }
            Rejection::WrongToken => {
                "the token does not match admin.token_file or admin.read_token_file, and is not \
                 valid in the credential store; a change to these files takes effect within \
                 2 seconds"
            }
            Rejection::ForeignHost => {
                "the Host header does not name this host; use 127.0.0.1 or localhost, or list \
                 the proxy in admin.trusted_origins and send a token"
            }
            Rejection::ForeignOrigin => "cross-origin requests are not allowed",
            Rejection::NoGeneratedToken => {
                "a valid token is required: run `tidegate` on the node's host as root or as the \
                 node's user, or set admin.token_file for other clients"
            }
            Rejection::NotSignedIn => {
                "for a sign-in link, run `tidegate dashboard` as root or as the node's user"
            }
            Rejection::InvalidSignInLink => {
                "this sign-in link has expired or has been used; run `tidegate dashboard` for a \
                 new one"
            }
            Rejection::NoTls => "changes from a browser on another host require TLS: set admin.tls",
            Rejection::TlsRequired => "this listener requires TLS: use `https://`",
            Rejection::MissingChangeToken => {
                "this session is not authorized to make changes: sign in again"
            }
            Rejection::ReadOnlyToken => {
                "the read-only token grants only metrics and status views; use the token in \
                 admin.token_file"
            }
            Rejection::SupportToken => {
                "the role `support` cannot change backends, bans or the configuration"
            }
            Rejection::UnknownProxy => {
                "it was loaded through a proxy whose origin is not in admin.trusted_origins"
            }
        }
    }
}

impl Guard {
    /// A guard that requires `token` for every request.
    pub fn new(token: &str) -> Self {
        Guard {
            token: Some(digest::digest(&SHA256, token.as_bytes())),
            token_socket: None,
            sessions: Sessions::new(&rand::random(), token),
            sign_in_codes: SignInCodes::default(),
            trusted_origins: Vec::new(),
            role: TokenRole::Admin,
            token_name: None,
        }
    }

    /// A guard for a generated `token`, which also [lets visitors read](Guard::authorize_visitor).
    pub fn generated(token: &str, socket_id: &str) -> Self {
        Guard { token_socket: Some(socket_id.to_owned()), ..Guard::new(token) }
    }

    /// A guard that accepts no token.
    pub(crate) fn locked() -> Self {
        Guard { token: None, ..Guard::new("") }
    }

    /// Returns `other` with the trusted origins of this guard.
    fn share_origins_with(&self, other: Guard) -> Arc<Guard> {
        Arc::new(other.with_trusted_origins(self.trusted_origins.clone()))
    }

    /// Compares in constant time.
    fn has_token(&self, presented: &str) -> bool {
        let presented = digest::digest(&SHA256, presented.as_bytes());
        self.token.is_some_and(|token| {
            verify_slices_are_equal(token.as_ref(), presented.as_ref()).is_ok()
        })
    }

    /// Whether the request's credentials are valid for this guard. An `Authorization` header
    /// decides if it is present, and a session cookie or a sign-in code decides otherwise. `now` is
    /// in Unix seconds.
    fn recognizes(&self, head: &Parts, now: u64) -> bool {
        if head.headers.contains_key(AUTHORIZATION) {
            self.authenticate(&head.headers).is_ok()
        } else {
            self.has_session(head, now) || self.sign_in_codes.contains(&head.headers, now)
        }
    }

    /// Treats pages from `origins`, which are reverse proxies, as same-origin.
    pub fn with_trusted_origins(self, origins: Vec<String>) -> Self {
        Guard { trusted_origins: origins, ..self }
    }

    /// Whether the request comes from a page that a trusted proxy serves over HTTPS.
    pub fn is_behind_https_proxy(&self, headers: &HeaderMap) -> bool {
        let origin = single_value(headers, ORIGIN).unwrap_or_default();
        self.is_trusted_origin(origin) && origin.starts_with("https://")
    }

    fn is_trusted_origin(&self, origin: &str) -> bool {
        self.trusted_origins.iter().any(|trusted| trusted == origin)
    }

    /// Whether `host[:port]` is the name of a trusted proxy, which may forward its own `Host`.
    fn is_trusted_host(&self, host: &str) -> bool {
        let names = self.trusted_origins.iter().filter_map(|origin| origin.split_once("://"));
        names
            .map(|(_, name)| without_port(name))
            .any(|name| name.eq_ignore_ascii_case(without_port(host)))
    }

    fn is_same_origin(&self, origin: &str, conn: ConnectionInfo, host: &str) -> bool {
        origin_matches_host(origin, conn, host) || self.is_trusted_origin(origin)
    }

    /// The browser sessions of the token.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Whether a request without valid credentials gets the read-only role. It does on a loopback
    /// listener with a generated token. To stop DNS rebinding, `Host` must be `localhost` or an IP
    /// address, because any other name may belong to a website.
    ///
    /// # Errors
    /// `Host` is another name, and not that of a trusted proxy, whose users can sign in.
    pub fn authorize_visitor(
        &self,
        conn: ConnectionInfo,
        headers: &HeaderMap,
    ) -> Result<bool, Rejection> {
        if self.token_socket.is_none() || !conn.is_local() {
            return Ok(false);
        }
        // Browsers always send `Host`, so a request without it does not come from a website.
        if !headers.contains_key(HOST) {
            return Ok(true);
        }
        match single_value(headers, HOST) {
            Some(host) if host.is_empty() || is_loopback_host(host) || is_ip_literal(host) => {
                Ok(true)
            }
            Some(host) if self.is_trusted_host(host) => Ok(false),
            _ => Err(Rejection::ForeignHost),
        }
    }

    /// Whether the request belongs to a valid session.
    pub fn has_session(&self, head: &Parts, now: u64) -> bool {
        self.sessions.is_valid(&head.uri, &head.headers, now)
    }

    /// Checks the bearer token in constant time.
    ///
    /// # Errors
    /// The reason for rejecting the request.
    pub fn authenticate(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        match bearer_token(headers) {
            Some(presented) if self.has_token(presented) => Ok(()),
            _ if self.token_socket.is_some() => Err(Rejection::NoGeneratedToken),
            Some(_) => Err(Rejection::WrongToken),
            None => Err(Rejection::NoToken),
        }
    }

    /// The reason why a page from `origin`, loaded over `conn`, cannot make changes; `None` if it
    /// can.
    pub fn read_only_reason(
        &self,
        conn: ConnectionInfo,
        headers: &HeaderMap,
        origin: Option<&str>,
    ) -> Option<Rejection> {
        match self.role {
            TokenRole::Read => return Some(Rejection::ReadOnlyToken),
            TokenRole::Support => return Some(Rejection::SupportToken),
            TokenRole::Admin | TokenRole::Deploy | TokenRole::ApiKeys(_) => {}
        }
        let host = single_value(headers, HOST).unwrap_or_default();
        let is_cross_origin = origin.is_some_and(|origin| !self.is_same_origin(origin, conn, host));
        check_transport(conn).or(is_cross_origin.then_some(Rejection::UnknownProxy))
    }

    /// Authorizes a change that is authenticated by a session. Browsers attach the cookie
    /// regardless of which page sends the request, so this also checks the origin and the change
    /// token.
    ///
    /// # Errors
    /// The reason for rejecting the request.
    pub fn authorize_session_change(
        &self,
        conn: ConnectionInfo,
        headers: &HeaderMap,
        now: u64,
    ) -> Result<(), Rejection> {
        let host = single_value(headers, HOST).ok_or(Rejection::ForeignHost)?;
        let origin = single_value(headers, ORIGIN).ok_or(Rejection::ForeignOrigin)?;
        if !self.is_same_origin(origin, conn, host) {
            return Err(Rejection::ForeignOrigin);
        }
        if let Some(rejection) = check_transport(conn) {
            return Err(rejection);
        }
        let has_change_token = self.sessions.has_change_token(headers, now);
        if has_change_token { Ok(()) } else { Err(Rejection::MissingChangeToken) }
    }

    /// Authorizes a state-changing API request. On loopback, `Host` and any `Origin` must name
    /// this listener or a trusted proxy, which blocks CSRF and DNS rebinding. Call
    /// `Guard::authenticate` first.
    ///
    /// # Errors
    /// The reason for rejecting the request.
    pub fn authorize_change(
        &self,
        conn: ConnectionInfo,
        headers: &HeaderMap,
    ) -> Result<(), Rejection> {
        if !conn.is_local() {
            return Ok(());
        }
        let host = single_value(headers, HOST).ok_or(Rejection::ForeignHost)?;
        if !is_loopback_host(host) && !self.is_trusted_host(host) {
            return Err(Rejection::ForeignHost);
        }
        // Browsers send `Origin` with every POST, so this request does not come from a website.
        if !headers.contains_key(ORIGIN) {
            return Ok(());
        }
        if single_value(headers, ORIGIN)
            .is_some_and(|origin| self.is_same_origin(origin, conn, host))
        {
            Ok(())
        } else {
            Err(Rejection::ForeignOrigin)
        }
    }
}

/// Returns a new secret of 128 random bits.
pub fn generate_token() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Rejects changes from a remote browser unless they are protected by TLS.
fn check_transport(conn: ConnectionInfo) -> Option<Rejection> {
    (!conn.is_local() && !conn.is_tls).then_some(Rejection::NoTls)
}

pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = single_value(headers, AUTHORIZATION)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// The header's value, when there is exactly one and it is plain ASCII.
fn single_value(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    if values.next().is_some() { None } else { first.to_str().ok() }
}

/// Whether `origin` matches `host` and the scheme of `conn`.
fn origin_matches_host(origin: &str, conn: ConnectionInfo, host: &str) -> bool {
    let scheme = if conn.is_tls { "https://" } else { "http://" };
    origin.strip_prefix(scheme).is_some_and(|authority| authority.eq_ignore_ascii_case(host))
}

/// Whether `host[:port]` is an IP address, which cannot be rebound.
fn is_ip_literal(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.parse::<SocketAddr>().is_ok() || bare.parse::<IpAddr>().is_ok()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    }
}

/// Whether `host[:port]` is a loopback address or `localhost`. Any port is accepted, because it may
/// be forwarded.
fn is_loopback_host(host: &str) -> bool {
    if let Ok(address) = host.parse::<SocketAddr>() {
        return address.ip().to_canonical().is_loopback();
    }
    let name = without_port(host);
    let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    name.eq_ignore_ascii_case("localhost")
        || address.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use hyper::header::{COOKIE, HeaderValue};

    use super::super::guard::session::CHANGE_HEADER;
    use super::*;

    const LOOPBACK: &str = "127.0.0.1:9900";

    fn connection_to(local: &str, secure: bool) -> ConnectionInfo {
        ConnectionInfo {
            local_addr: local.parse().unwrap(),
            peer_ip: [127, 0, 0, 1].into(),
            is_tls: secure,
            listener_has_tls: secure,
        }
    }

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    fn try_change(host: &str, origin: Option<&str>) -> Result<(), Rejection> {
        let mut pairs = vec![(HOST, host)];
        pairs.extend(origin.map(|origin| (ORIGIN, origin)));
        Guard::new("t").authorize_change(connection_to(LOOPBACK, false), &headers(&pairs))
    }

    #[test]
    fn accepts_only_exact_token() {
        let guard = Guard::new("s3cret");
        let authenticate = |value: &str| guard.authenticate(&headers(&[(AUTHORIZATION, value)]));
        assert_eq!(authenticate("Bearer s3cret"), Ok(()));
        assert_eq!(authenticate("bearer s3cret"), Ok(()));
        for wrong in ["Bearer s3cre", "Bearer s3cret1", "Bearer S3cret", "Bearer  "] {
            assert_eq!(authenticate(wrong), Err(Rejection::WrongToken), "{wrong}");
        }
        for malformed in ["s3cret", "Basic s3cret", "Bearer", ""] {
            assert_eq!(authenticate(malformed), Err(Rejection::NoToken), "{malformed}");
        }
        assert_eq!(guard.authenticate(&HeaderMap::new()), Err(Rejection::NoToken));
        let two = headers(&[(AUTHORIZATION, "Bearer s3cret"), (AUTHORIZATION, "Bearer x")]);
        assert_eq!(guard.authenticate(&two), Err(Rejection::NoToken));
        let empty = headers(&[(AUTHORIZATION, "Bearer  ")]);
        assert_eq!(Guard::locked().authenticate(&empty), Err(Rejection::WrongToken));
    }

    #[test]
    fn dns_rebinding_cannot_make_changes() {
        for local_host in
            ["127.0.0.1:9900", "localhost", "LOCALHOST:1", "[::1]:9900", "[::1]", "127.9.9.9"]
        {
            assert_eq!(try_change(local_host, None), Ok(()), "{local_host}");
        }
        for foreign in
            ["evil.example:9900", "localhost.evil.example", "10.0.0.1", "", "127.0.0.1.nip.io"]
        {
            assert_eq!(try_change(foreign, None), Err(Rejection::ForeignHost), "{foreign}");
        }
        let without_host =
            Guard::new("t").authorize_change(connection_to(LOOPBACK, false), &HeaderMap::new());
        assert_eq!(without_host, Err(Rejection::ForeignHost));
    }

    #[test]
    fn session_changes_require_same_origin() {
        let guard = Guard::new("s3cret");
        let session = guard.sessions().create(0, session::CookieScope::EXAMPLE);
        let (cookie, change_header) = (session.cookie, HeaderName::from_static(CHANGE_HEADER));
        let session_headers =
            [(HOST, "node1:9900"), (COOKIE, &*cookie), (change_header, &*session.change_token)];
        let try_session_change = |local: &str, secure, origin: &str| {
            let mut headers = headers(&session_headers);
            headers.insert(ORIGIN, HeaderValue::from_str(origin).unwrap());
            guard.authorize_session_change(connection_to(local, secure), &headers, 0)
        };
        assert_eq!(try_session_change("10.0.0.1:9900", true, "https://node1:9900"), Ok(()));
        assert_eq!(
            try_session_change("10.0.0.1:9900", false, "http://node1:9900"),
            Err(Rejection::NoTls)
        );
        assert_eq!(try_session_change(LOOPBACK, false, "http://node1:9900"), Ok(()));
        for foreign in ["https://node1", "http://node1:9900", "https://evil.example", "null", ""] {
            assert_eq!(
                try_session_change("10.0.0.1:9900", true, foreign),
                Err(Rejection::ForeignOrigin),
                "{foreign}"
            );
        }
        let without_origin = headers(&[(HOST, "node1:9900")]);
        let result =
            guard.authorize_session_change(connection_to(LOOPBACK, true), &without_origin, 0);
        assert_eq!(result, Err(Rejection::ForeignOrigin));
    }

    #[test]
    fn visitors_read_only_on_loopback_and_under_a_local_name() {
        let read = |guard: &Guard, local, host: &str| {
            guard.authorize_visitor(connection_to(local, false), &headers(&[(HOST, host)]))
        };
        let (open, guarded) = (Guard::generated("t", "id"), Guard::new("t"));
        for allowed_host in
            ["127.0.0.1:9900", "localhost:1", "10.0.0.1:9900", "[::1]:9900", "10.0.0.1"]
        {
            assert_eq!(read(&open, LOOPBACK, allowed_host), Ok(true), "{allowed_host}");
        }
        assert_eq!(read(&open, LOOPBACK, "evil.example:9900"), Err(Rejection::ForeignHost));
        assert_eq!(read(&open, "10.0.0.1:9900", "10.0.0.1:9900"), Ok(false));
        assert_eq!(read(&guarded, LOOPBACK, "node1:9900"), Ok(false));
        let proxied = open.with_trusted_origins(vec!["https://ops.example".to_owned()]);
        assert_eq!(read(&proxied, LOOPBACK, "ops.example"), Ok(false));
    }

    #[test]
    fn cross_origin_changes_are_rejected() {
        assert_eq!(try_change("localhost:9900", Some("http://localhost:9900")), Ok(()));
        for foreign in
            ["http://evil.example", "http://localhost:3000", "null", "https://localhost:9900"]
        {
            let rejected = try_change("localhost:9900", Some(foreign));
            assert_eq!(rejected, Err(Rejection::ForeignOrigin), "{foreign}");
        }
    }

    #[test]
    fn trusted_proxy_origin_can_make_changes() {
        let (proxy_origin, local) = ("https://ops.example", connection_to(LOOPBACK, false));
        let guard = Guard::new("s3cret").with_trusted_origins(vec![proxy_origin.to_owned()]);
        let session = guard.sessions().create(0, session::CookieScope::EXAMPLE);
        let authorize_both = |host: &str, origin: &str| {
            let change_header = HeaderName::from_static(CHANGE_HEADER);
            let pairs = [
                (HOST, host),
                (ORIGIN, origin),
                (COOKIE, &session.cookie),
                (change_header, &session.change_token),
            ];
            let headers = headers(&pairs);
            let (session_result, api_result) = (
                guard.authorize_session_change(local, &headers, 0),
                guard.authorize_change(local, &headers),
            );
            assert_eq!(
                guard.read_only_reason(local, &headers, Some(origin)).is_none(),
                session_result.is_ok()
            );
            assert_eq!(guard.is_behind_https_proxy(&headers), origin == proxy_origin);
            (session_result, api_result)
        };
        // The `Host` that nginx sends by default, and the ones it sends when it preserves the
        // header.
        for host in [LOOPBACK, "ops.example", "ops.example:443"] {
            assert_eq!(authorize_both(host, proxy_origin), (Ok(()), Ok(())), "{host}");
            for foreign in ["https://evil.example", "https://ops.example:8443", "null"] {
                let rejected = Err(Rejection::ForeignOrigin);
                assert_eq!(authorize_both(host, foreign), (rejected, rejected), "{host} {foreign}");
            }
        }
        // A name rebound to loopback.
        assert_eq!(
            authorize_both("evil.example", "http://evil.example").1,
            Err(Rejection::ForeignHost)
        );
    }

    #[test]
    fn untrusted_proxy_origin_is_read_only() {
        let (guard, local) = (Guard::new("t"), connection_to(LOOPBACK, false));
        let read_only =
            |origin| guard.read_only_reason(local, &headers(&[(HOST, LOOPBACK)]), origin);
        assert_eq!(read_only(Some("https://ops.example")), Some(Rejection::UnknownProxy));
        assert_eq!(read_only(Some("http://127.0.0.1:9900")), None);
        assert_eq!(read_only(None), None);
    }

    #[test]
    fn remote_changes_need_no_loopback_host() {
        let remote = connection_to("10.0.0.1:9900", false);
        assert_eq!(Guard::new("t").authorize_change(remote, &HeaderMap::new()), Ok(()));
    }
}
