//! The admission checks that all transports share. None of them waits or sends anything, so they
//! are safe for a source address that may be forged.

use std::net::IpAddr;
use std::time::Instant;

use tidegate_limits::{Decision, LimitSubject, Limiter, OwnerReply};

use crate::outcome::{Outcome, Reason, Side};
use crate::rule::{Rule, Snapshot};

/// The role of a remote address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressRole {
    Client,
    /// A proxy need not be on the allow list, because its clients are checked individually.
    Proxy,
}

impl AddressRole {
    /// The role of a direct peer of `rule`.
    pub(crate) fn of_peer(rule: &Rule, ip: IpAddr) -> Self {
        let is_proxy = rule.plan.proxy_from.is_some()
            || rule.http.as_ref().is_some_and(|http| http.is_trusted_proxy(ip));
        if is_proxy { AddressRole::Proxy } else { AddressRole::Client }
    }
}

/// Checks `ip` against the bans, and then against the access lists of `rule`.
pub(crate) fn check_address(
    snapshot: &Snapshot,
    rule: &Rule,
    ip: IpAddr,
    role: AddressRole,
) -> Result<(), Outcome> {
    if snapshot.bans.load().refuses(ip) {
        return Err(Outcome::new(Reason::Banned, Side::Client));
    }
    let is_allowed = match role {
        AddressRole::Client => rule.access.allows(ip),
        AddressRole::Proxy => !rule.access.denies(ip),
    };
    if is_allowed { Ok(()) } else { Err(Outcome::new(Reason::AccessDenied, Side::Client)) }
}

/// Applies a rate limit with this node's knowledge alone. `Ok(true)` means that a shadow limit
/// would have rejected the client.
pub(crate) fn check_rate_locally(
    limiter: &Limiter,
    client: LimitSubject<'_>,
    now: Instant,
) -> Result<bool, Outcome> {
    if limiter.plan().shadow {
        return Ok(limiter.would_reject(client, now));
    }
    let decision = match limiter.admit(client, now) {
        Decision::Ask(query) => limiter.answered(query, OwnerReply::Nobody, now),
        decision => decision,
    };
    if decision == Decision::Admit { Ok(false) } else { Err(reject_for_rate(limiter, client, now)) }
}

/// Records that `limiter` has rejected `client`, and returns the outcome.
pub(super) fn reject_for_rate(
    limiter: &Limiter,
    client: LimitSubject<'_>,
    now: Instant,
) -> Outcome {
    limiter.record_refusal(client, now);
    Outcome::new(Reason::RateLimited, Side::Client)
}
