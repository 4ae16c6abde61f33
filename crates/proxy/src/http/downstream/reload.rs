//! How a reload affects the clients that are already connected.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::ListenAddr;
use tidegate_http::forward::client::Scheme;
use tidegate_net::tls::{HandshakeFault, Session, Terminator};

use crate::http::error::{ProxyError, RequestReason};
use crate::http::rule::HttpRule;
use crate::outcome::Reason;
use crate::rule::{Rule, Snapshot};

/// How long an idle connection may take to send a last request, when its rule is gone or the node
/// is draining.
pub(super) const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection may send no more requests after a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum RevocationReason {
    /// No current rule can serve this connection, but a new connection may succeed.
    Stale,
    /// The client certificate is no longer valid.
    Certificate(Reason),
}

impl RevocationReason {
    pub(in crate::http) fn error(self) -> ProxyError {
        match self {
            // 421 lets the client repeat any request on a new connection (RFC 9110, section 15.5.20).
            RevocationReason::Stale => ProxyError::proxy(421, RequestReason::Reloaded),
            RevocationReason::Certificate(reason) => ProxyError::client(403, reason),
        }
    }
}

/// Switches to the current version of the rule. Returns `false` if there is none: the connection
/// must then close, and its remaining requests go to the rule from [`find_replacement`].
pub(in crate::http) fn follow_reload(
    snapshot: &Snapshot,
    address: ListenAddr,
    scheme: Scheme,
    rule: &mut Arc<Rule>,
    http: &mut Arc<HttpRule>,
) -> bool {
    let next = snapshot.successor(rule, address, scheme);
    if let Some(next) = next
        && !Arc::ptr_eq(next, rule)
        && let Some(next_http) = &next.http
    {
        *http = Arc::clone(next_http);
        *rule = Arc::clone(next);
    }
    next.is_some()
}

/// A rule that serves the last requests of a connection which another rule accepted.
pub(in crate::http) struct Replacement {
    pub(in crate::http) rule: Arc<Rule>,
    pub(in crate::http) http: Arc<HttpRule>,
}

/// Finds the rule that now listens on `address`, or else `rule` at its new address. The caller must
/// pass the result to [`readmit`] before it serves a request.
///
/// For example, if a reload renames `web` to `site`, `site` serves the last requests. If it moves
/// `web` from port 80 to port 8080 and leaves port 80 unused, the new `web` serves them.
pub(super) fn find_replacement(
    snapshot: &Snapshot,
    address: ListenAddr,
    scheme: Scheme,
    rule: &Rule,
) -> Option<Replacement> {
    let next = snapshot.by_listener.get(&address).or_else(|| snapshot.rule(&rule.plan.name))?;
    let http = next.http.as_ref()?;
    if !next.accepts_scheme(scheme) || !next.accepts_proxy_protocol_of(rule) {
        return None;
    }
    Some(Replacement { rule: Arc::clone(next), http: Arc::clone(http) })
}

/// Checks whether an existing connection may use the `replacement` rule after a reload, by
/// verifying its TLS session against that rule's settings. Fails if there is no replacement.
pub(super) fn readmit(
    replacement: Option<Replacement>,
    session: Option<&Session>,
) -> Result<Replacement, RevocationReason> {
    readmit_with(replacement, |tls| {
        session.map_or(Ok(true), |session| tls.verify_established(session))
    })
}

/// Like [`readmit`]. `verify` returns whether the rule's TLS settings accept the connection.
pub(super) fn readmit_with(
    replacement: Option<Replacement>,
    verify: impl FnOnce(&Terminator) -> Result<bool, HandshakeFault>,
) -> Result<Replacement, RevocationReason> {
    let next = replacement.ok_or(RevocationReason::Stale)?;
    let terminator = next.rule.tls.as_ref().and_then(|tls| tls.terminator.as_ref());
    let Some(terminator) = terminator else { return Ok(next) };
    match verify(terminator) {
        Ok(true) => Ok(next),
        Ok(false) => Err(RevocationReason::Stale),
        Err(HandshakeFault::Revoked) => Err(RevocationReason::Certificate(Reason::TlsRevoked)),
        Err(HandshakeFault::Expired) => Err(RevocationReason::Certificate(Reason::TlsExpired)),
        Err(_) => Err(RevocationReason::Certificate(Reason::TlsUntrusted)),
    }
}
