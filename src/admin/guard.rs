//! Authorization of requests: the bearer token and, for changing calls on loopback, protection
//! against pages that a browser on this machine has open.
//!
//! A page on the Internet can make a browser send requests to `127.0.0.1` (with its own `Origin`),
//! and by DNS rebinding even have them look like its own (with its own name in `Host`). Neither
//! header can be set by a script, so a call whose `Host` is not this machine's, or whose `Origin`
//! is not this very listener, is refused. Behind a proxy a page has the proxy's origin, which counts as
//! the listener's own only where the configuration names it.

mod rotation;

use std::net::{IpAddr, SocketAddr};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{self, Digest, SHA256};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, ORIGIN};

use super::link::Link;
use super::session::Sessions;

pub use rotation::CurrentGuard;

/// The rules that a request must pass.
#[derive(Clone, Debug)]
pub struct Guard {
    /// Digest of the token: comparing digests takes the same time for every guess, whatever its
    /// length, and the token itself is not kept.
    token: Option<Digest>,
    /// Of browsers that have shown it.
    sessions: Option<Sessions>,
    /// Origins of proxies in front, in lower case.
    trusted: Vec<String>,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A token is required and none was sent.
    NoToken,
    /// A wrong token was sent.
    WrongToken,
    /// `Host` names another host, as it does in a DNS rebinding attack.
    ForeignHost,
    /// A changing call from a page of another origin.
    ForeignOrigin,
    /// A changing call from another machine to a node that has no token.
    TokenNeeded,
    /// A changing call of a page that came from another machine without TLS.
    NoTls,
    /// A call without TLS from another machine to a listener that has it.
    Careless,
    /// A changing call with a session's cookie, and not from its own page.
    CookieAlone,
    /// A changing call of a page that came through a proxy.
    UnknownProxy,
}

impl Refusal {
    /// What was wrong and how to correct it.
    pub fn text(self) -> &'static str {
        match self {
            Refusal::NoToken => {
                "a token is required: send `Authorization: Bearer …` with the content of \
                 admin.token_file"
            }
            Refusal::WrongToken => {
                "the token does not match admin.token_file; a change to that file takes effect \
                 within 2 seconds"
            }
            Refusal::ForeignHost => {
                "the Host header does not name this host; use 127.0.0.1 or localhost, or set \
                 admin.token_file and list the proxy in admin.trusted_origins"
            }
            Refusal::ForeignOrigin => "cross-origin requests are not allowed",
            Refusal::TokenNeeded => {
                "changes from other hosts require a token: set admin.token_file"
            }
            Refusal::NoTls => "changes from a browser on another host require TLS: set admin.tls",
            Refusal::Careless => "this listener requires TLS: use `https://`",
            Refusal::CookieAlone => "this session is not authorized to make changes: sign in again",
            Refusal::UnknownProxy => {
                "it was loaded through a proxy whose origin is not in admin.trusted_origins"
            }
        }
    }
}

impl Guard {
    /// A guard that requires `token`, if there is one.
    pub fn new(token: Option<&str>) -> Self {
        Guard {
            token: token.map(|token| digest::digest(&SHA256, token.as_bytes())),
            sessions: token.map(|token| Sessions::new(&rand::random(), token)),
            trusted: Vec::new(),
        }
    }

    /// Takes pages of these `origins` for the node's own: proxies in front serve them.
    pub fn trusting(self, origins: Vec<String>) -> Self {
        Guard { trusted: origins, ..self }
    }

    /// Whether the request is that of a page which a trusted proxy serves over TLS.
    pub fn is_secure_outside(&self, headers: &HeaderMap) -> bool {
        let origin = single_value(headers, ORIGIN).unwrap_or_default();
        self.trusts(origin) && origin.starts_with("https://")
    }

    fn trusts(&self, origin: &str) -> bool {
        self.trusted.iter().any(|trusted| trusted == origin)
    }

    /// Whether `host[:port]` is the name of a trusted proxy, which has passed it on.
    fn is_trusted_host(&self, host: &str) -> bool {
        let names = self.trusted.iter().filter_map(|origin| origin.split_once("://"));
        names.map(|(_, of)| without_port(of)).any(|of| of.eq_ignore_ascii_case(without_port(host)))
    }

    fn is_own_page(&self, origin: &str, link: Link, host: &str) -> bool {
        is_origin(origin, link, host) || self.trusts(origin)
    }

    /// The sessions of browsers; `None`: no token is needed.
    pub fn sessions(&self) -> Option<&Sessions> {
        self.sessions.as_ref()
    }

    /// Protects a listener without a token from DNS rebinding: `Host` must be `localhost` or an IP
    /// address, because any other name may belong to a website.
    ///
    /// # Errors
    /// `Host` is another name.
    pub fn authorize_reading(&self, link: Link, headers: &HeaderMap) -> Result<(), Refusal> {
        // Browsers always send `Host`, so a request without it does not come from a website.
        if self.token.is_some() || !link.is_local() || !headers.contains_key(HOST) {
            return Ok(());
        }
        match single_value(headers, HOST) {
            Some(host) if host.is_empty() || is_loopback_host(host) || is_address(host) => Ok(()),
            _ => Err(Refusal::ForeignHost),
        }
    }

    /// Whether the request is a browser's that has shown the token.
    pub fn has_session(&self, headers: &HeaderMap, now: u64) -> bool {
        self.sessions.as_ref().is_some_and(|sessions| sessions.holds(headers, now))
    }

    /// Checks the token; for everything but the probes.
    ///
    /// # Errors
    /// The reason why this request is refused.
    pub fn authenticate(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(token) = &self.token else { return Ok(()) };
        let given = single_value(headers, AUTHORIZATION).ok_or(Refusal::NoToken)?;
        let (scheme, given) = given.split_once(' ').ok_or(Refusal::NoToken)?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(Refusal::NoToken);
        }
        let given = digest::digest(&SHA256, given.trim().as_bytes());
        verify_slices_are_equal(token.as_ref(), given.as_ref()).map_err(|_| Refusal::WrongToken)
    }

    /// Why a page can change nothing that came over `link` and says to be of `origin`; `None`: it can.
    pub fn read_only(
        &self,
        link: Link,
        headers: &HeaderMap,
        origin: Option<&str>,
    ) -> Option<Refusal> {
        let host = single_value(headers, HOST).unwrap_or_default();
        let foreign = origin.is_some_and(|origin| !self.is_own_page(origin, link, host));
        self.refused_link(link).or(foreign.then_some(Refusal::UnknownProxy))
    }

    fn refused_link(&self, link: Link) -> Option<Refusal> {
        match &self.token {
            _ if link.is_local() => None,
            None => Some(Refusal::TokenNeeded),
            Some(_) => (!link.secure).then_some(Refusal::NoTls),
        }
    }

    /// Checks a call that changes something and has a session in place of the token: the browser sends
    /// its cookie whoever's page asks.
    ///
    /// # Errors
    /// The reason why this call is refused.
    pub fn authorize_page_change(
        &self,
        link: Link,
        headers: &HeaderMap,
        now: u64,
    ) -> Result<(), Refusal> {
        let host = single_value(headers, HOST).ok_or(Refusal::ForeignHost)?;
        let origin = single_value(headers, ORIGIN).ok_or(Refusal::ForeignOrigin)?;
        if !self.is_own_page(origin, link, host) {
            return Err(Refusal::ForeignOrigin);
        }
        if let Some(refusal) = self.refused_link(link) {
            return Err(refusal);
        }
        let shown =
            self.sessions.as_ref().is_some_and(|sessions| sessions.may_change(headers, now));
        if shown { Ok(()) } else { Err(Refusal::CookieAlone) }
    }

    /// Checks a call that changes something, after [`Guard::authenticate`].
    ///
    /// # Errors
    /// The reason why this call is refused.
    pub fn authorize_change(&self, link: Link, headers: &HeaderMap) -> Result<(), Refusal> {
        if !link.is_local() {
            return if self.token.is_some() { Ok(()) } else { Err(Refusal::TokenNeeded) };
        }
        let host = single_value(headers, HOST).ok_or(Refusal::ForeignHost)?;
        if !is_loopback_host(host) && !self.is_trusted_host(host) {
            return Err(Refusal::ForeignHost);
        }
        if !headers.contains_key(ORIGIN) {
            return Ok(());
        }
        if single_value(headers, ORIGIN).is_some_and(|origin| self.is_own_page(origin, link, host))
        {
            Ok(())
        } else {
            Err(Refusal::ForeignOrigin)
        }
    }
}

/// The header's value, when there is exactly one and it is plain ASCII.
fn single_value(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    if values.next().is_some() { None } else { first.to_str().ok() }
}

/// Whether `origin` is that of the page which `host` serves over `link`.
fn is_origin(origin: &str, link: Link, host: &str) -> bool {
    let scheme = if link.secure { "https://" } else { "http://" };
    origin.strip_prefix(scheme).is_some_and(|from| from.eq_ignore_ascii_case(host))
}

/// Whether `host[:port]` is an address: no name leads elsewhere.
fn is_address(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.parse::<SocketAddr>().is_ok() || bare.parse::<IpAddr>().is_ok()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    }
}

/// Whether `host[:port]` is a loopback address or name. Any port: it may be forwarded.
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

    use super::super::session::CHANGE;
    use super::*;

    const LOOPBACK: &str = "127.0.0.1:9900";

    fn link(local: &str, secure: bool) -> Link {
        Link { local: local.parse().unwrap(), secure, has_tls: secure }
    }

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, HeaderValue::from_str(value).unwrap());
        }
        headers
    }

    fn change(host: &str, origin: Option<&str>) -> Result<(), Refusal> {
        let mut pairs = vec![(HOST, host)];
        pairs.extend(origin.map(|origin| (ORIGIN, origin)));
        Guard::new(None).authorize_change(link(LOOPBACK, false), &headers(&pairs))
    }

    #[test]
    fn only_the_very_token_is_let_in() {
        let guard = Guard::new(Some("s3cret"));
        let ask = |value: &str| guard.authenticate(&headers(&[(AUTHORIZATION, value)]));
        assert_eq!(ask("Bearer s3cret"), Ok(()));
        assert_eq!(ask("bearer s3cret"), Ok(()));
        for wrong in ["Bearer s3cre", "Bearer s3cret1", "Bearer S3cret", "Bearer  "] {
            assert_eq!(ask(wrong), Err(Refusal::WrongToken), "{wrong}");
        }
        for none in ["s3cret", "Basic s3cret", "Bearer", ""] {
            assert_eq!(ask(none), Err(Refusal::NoToken), "{none}");
        }
        assert_eq!(guard.authenticate(&HeaderMap::new()), Err(Refusal::NoToken));
        let two = headers(&[(AUTHORIZATION, "Bearer s3cret"), (AUTHORIZATION, "Bearer x")]);
        assert_eq!(guard.authenticate(&two), Err(Refusal::NoToken));
        assert_eq!(Guard::new(None).authenticate(&HeaderMap::new()), Ok(()));
    }

    #[test]
    fn a_name_rebound_to_loopback_changes_nothing() {
        for own in
            ["127.0.0.1:9900", "localhost", "LOCALHOST:1", "[::1]:9900", "[::1]", "127.9.9.9"]
        {
            assert_eq!(change(own, None), Ok(()), "{own}");
        }
        for foreign in
            ["evil.example:9900", "localhost.evil.example", "10.0.0.1", "", "127.0.0.1.nip.io"]
        {
            assert_eq!(change(foreign, None), Err(Refusal::ForeignHost), "{foreign}");
        }
        let none = Guard::new(None).authorize_change(link(LOOPBACK, false), &HeaderMap::new());
        assert_eq!(none, Err(Refusal::ForeignHost));
    }

    #[test]
    fn a_session_changes_things_from_its_own_page_alone() {
        let guard = Guard::new(Some("s3cret"));
        let session = guard.sessions().unwrap().begin(0, true);
        let (cookie, change) = (session.cookie, HeaderName::from_static(CHANGE));
        let own = [(HOST, "node1:9900"), (COOKIE, &*cookie), (change, &*session.change)];
        let change = |local: &str, secure, origin: &str| {
            let mut headers = headers(&own);
            headers.insert(ORIGIN, HeaderValue::from_str(origin).unwrap());
            guard.authorize_page_change(link(local, secure), &headers, 0)
        };
        assert_eq!(change("10.0.0.1:9900", true, "https://node1:9900"), Ok(()));
        assert_eq!(change("10.0.0.1:9900", false, "http://node1:9900"), Err(Refusal::NoTls));
        assert_eq!(change(LOOPBACK, false, "http://node1:9900"), Ok(()));
        for foreign in ["https://node1", "http://node1:9900", "https://evil.example", "null", ""] {
            assert_eq!(
                change("10.0.0.1:9900", true, foreign),
                Err(Refusal::ForeignOrigin),
                "{foreign}"
            );
        }
        let none = headers(&[(HOST, "node1:9900")]);
        let none = guard.authorize_page_change(link(LOOPBACK, true), &none, 0);
        assert_eq!(none, Err(Refusal::ForeignOrigin));
    }

    #[test]
    fn a_name_rebound_to_loopback_reads_nothing_that_no_token_guards() {
        let read = |guard: &Guard, local, host: &str| {
            guard.authorize_reading(link(local, false), &headers(&[(HOST, host)]))
        };
        let (open, guarded) = (Guard::new(None), Guard::new(Some("t")));
        for own in ["127.0.0.1:9900", "localhost:1", "10.0.0.1:9900", "[::1]:9900", "10.0.0.1"] {
            assert_eq!(read(&open, LOOPBACK, own), Ok(()), "{own}");
        }
        assert_eq!(read(&open, LOOPBACK, "evil.example:9900"), Err(Refusal::ForeignHost));
        assert_eq!(read(&guarded, LOOPBACK, "node1:9900"), Ok(()));
    }

    #[test]
    fn a_page_of_another_origin_changes_nothing() {
        assert_eq!(change("localhost:9900", Some("http://localhost:9900")), Ok(()));
        for foreign in
            ["http://evil.example", "http://localhost:3000", "null", "https://localhost:9900"]
        {
            let refused = change("localhost:9900", Some(foreign));
            assert_eq!(refused, Err(Refusal::ForeignOrigin), "{foreign}");
        }
    }

    #[test]
    fn a_page_behind_a_proxy_changes_things_where_the_proxy_is_trusted() {
        let (own, local) = ("https://ops.example", link(LOOPBACK, false));
        let guard = Guard::new(Some("s3cret")).trusting(vec![own.to_owned()]);
        let session = guard.sessions().unwrap().begin(0, true);
        let change = |host: &str, origin: &str| {
            let shown = HeaderName::from_static(CHANGE);
            let all = [
                (HOST, host),
                (ORIGIN, origin),
                (COOKIE, &session.cookie),
                (shown, &session.change),
            ];
            let headers = headers(&all);
            let (page, call) = (
                guard.authorize_page_change(local, &headers, 0),
                guard.authorize_change(local, &headers),
            );
            assert_eq!(guard.read_only(local, &headers, Some(origin)).is_none(), page.is_ok());
            assert_eq!(guard.is_secure_outside(&headers), origin == own);
            (page, call)
        };
        // What nginx sends by itself, and what it sends when it is told to pass on the name.
        for host in [LOOPBACK, "ops.example", "ops.example:443"] {
            assert_eq!(change(host, own), (Ok(()), Ok(())), "{host}");
            for foreign in ["https://evil.example", "https://ops.example:8443", "null"] {
                let refused = Err(Refusal::ForeignOrigin);
                assert_eq!(change(host, foreign), (refused, refused), "{host} {foreign}");
            }
        }
        // A name rebound to loopback.
        assert_eq!(change("evil.example", "http://evil.example").1, Err(Refusal::ForeignHost));
    }

    #[test]
    fn a_page_that_came_through_an_unknown_proxy_says_that_it_only_reads() {
        let (guard, local) = (Guard::new(None), link(LOOPBACK, false));
        let said = |origin| guard.read_only(local, &headers(&[(HOST, LOOPBACK)]), origin);
        assert_eq!(said(Some("https://ops.example")), Some(Refusal::UnknownProxy));
        assert_eq!(said(Some("http://127.0.0.1:9900")), None);
        assert_eq!(said(None), None);
    }

    #[test]
    fn from_another_machine_nothing_changes_without_a_token() {
        let outside = link("10.0.0.1:9900", false);
        let change = |guard: Guard| guard.authorize_change(outside, &HeaderMap::new());
        assert_eq!(change(Guard::new(None)), Err(Refusal::TokenNeeded));
        assert_eq!(change(Guard::new(Some("t"))), Ok(()));
    }
}
