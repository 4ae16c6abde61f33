//! Selects a challenge of an authorization, and has the CA validate it.

use std::net::IpAddr;
use std::time::Duration;

use instant_acme::{
    AuthorizationHandle, AuthorizationState, AuthorizationStatus, ChallengeStatus, ChallengeType,
    Error, Order, Problem,
};

use super::error::{describe, is_bad_nonce, is_dns_error, order_step_failed};
use super::http::with_retry_after;
use super::poll::{POLL_TIMEOUT, Poll};
use crate::order::{ChallengeKind, Failure, FailureKind};

const FETCH: &str = "fetch the authorization";
/// Replaces a `Retry-After` beyond the polling timeout for dns-01. The TXT value is removed when the
/// attempt ends, so the CA must get time to read it first.
const POSTPONED_DNS_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum length of a token. Let's Encrypt's tokens have 43 characters.
const MAX_TOKEN: usize = 512;

/// The state of the authorization for an order's only name.
pub(super) enum Authorization {
    Valid,
    /// The challenges that this client supports.
    Pending(Vec<Offer>),
    /// The authorization has failed or expired, for this reason.
    Invalid(Rejection),
}

/// Why the CA has not accepted a challenge.
pub(super) struct Rejection {
    pub(super) reason: String,
    /// Whether the CA's DNS lookup failed.
    pub(super) is_dns_error: bool,
}

impl Rejection {
    fn new(reason: String) -> Rejection {
        Rejection { reason, is_dns_error: false }
    }

    fn of(problem: &Problem) -> Rejection {
        Rejection { reason: describe(problem), is_dns_error: is_dns_error(problem) }
    }
}

/// A challenge that the CA offers.
pub(super) struct Offer {
    pub(super) kind: ChallengeKind,
    pub(super) token: String,
    /// Whether validation has already been requested.
    pub(super) is_started: bool,
}

/// The challenge types that can prove control of `name`, with `preferred` first.
pub(super) fn usable_kinds(
    name: &str,
    configured: &[ChallengeKind],
    preferred: Option<ChallengeKind>,
) -> Vec<ChallengeKind> {
    let mut kinds = configured.to_vec();
    // A wildcard can only be validated through DNS, and an IP address cannot be.
    if name.starts_with("*.") {
        kinds.retain(|kind| *kind == ChallengeKind::Dns01);
    } else if name.parse::<IpAddr>().is_ok() {
        kinds.retain(|kind| *kind != ChallengeKind::Dns01);
    }
    kinds.sort_by_key(|kind| Some(*kind) != preferred);
    kinds
}

/// Fetches the authorization, unless `order` has cached it.
pub(super) async fn authorization(order: &mut Order) -> Result<Authorization, Failure> {
    let mut authorizations = order.authorizations();
    let handle = first(authorizations.next().await)?;
    Ok(summarize(&handle))
}

/// Requests validation and waits for the result. The inner error is the reason why the challenge
/// failed. The outer error is a failed request, after which the order can be resumed.
pub(super) async fn validate(
    order: &mut Order,
    offer: &Offer,
) -> Result<Result<(), Rejection>, Failure> {
    let mut rejection = if offer.is_started { None } else { start(order, offer.kind).await? };
    let mut authorizations = order.authorizations();
    let mut handle = first(authorizations.next().await)?;
    let (mut poll, mut retry_after) = (Poll::new(), None);
    let reason = loop {
        let delay = match poll.next_delay(retry_after) {
            Err(postponed) if offer.kind == ChallengeKind::Dns01 => {
                Some(poll.next_delay(Some(POSTPONED_DNS_INTERVAL))?.ok_or(postponed)?)
            }
            delay => delay?,
        };
        let Some(delay) = delay else {
            let timeout = format!("the CA reported no result in {}s", POLL_TIMEOUT.as_secs());
            break challenge_error(&handle).unwrap_or(Rejection::new(timeout));
        };
        tokio::time::sleep(delay).await;
        let (state, delay) = with_retry_after(handle.refresh()).await;
        retry_after = delay;
        match summarize(state.map_err(|error| order_step_failed(FETCH, error))?) {
            Authorization::Valid => return Ok(Ok(())),
            Authorization::Invalid(reason) => return Ok(Err(reason)),
            Authorization::Pending(offers) => {
                // A CA may reject the request because another node has already sent it.
                let is_started = offers.iter().any(|offer| offer.is_started);
                if !is_started && let Some(rejection) = rejection.take() {
                    break rejection;
                }
            }
        }
    };
    // The CA would otherwise reuse the pending authorization in the next order.
    let _ = handle.deactivate().await;
    Ok(Err(reason))
}

/// Tells the CA that the challenge is ready. Returns the CA's objection, if there is one.
async fn start(order: &mut Order, kind: ChallengeKind) -> Result<Option<Rejection>, Failure> {
    let mut authorizations = order.authorizations();
    let mut handle = first(authorizations.next().await)?;
    let Some(mut challenge) = handle.challenge(challenge_type(kind)) else {
        return Ok(Some(Rejection::new("the CA does not offer this challenge type".to_owned())));
    };
    match challenge.set_ready().await {
        Ok(()) => Ok(None),
        // Some CAs validate before they respond.
        Err(Error::Api(problem)) if !is_bad_nonce(&problem) => Ok(Some(Rejection::of(&problem))),
        Err(error) => match order_step_failed("request validation", error) {
            Failure { kind: FailureKind::Rejected, message, .. } => {
                Ok(Some(Rejection::new(message)))
            }
            failure => Err(failure),
        },
    }
}

fn first(
    next: Option<Result<AuthorizationHandle<'_>, Error>>,
) -> Result<AuthorizationHandle<'_>, Failure> {
    next.unwrap_or(Err(Error::Str("the order has no authorization")))
        .map_err(|error| order_step_failed(FETCH, error))
}

fn summarize(state: &AuthorizationState) -> Authorization {
    match state.status {
        AuthorizationStatus::Valid => Authorization::Valid,
        AuthorizationStatus::Pending => Authorization::Pending(usable_offers(state)),
        status => {
            if let Some(error) = challenge_error(state) {
                return Authorization::Invalid(error);
            }
            let status = format!("{status:?}").to_lowercase();
            Authorization::Invalid(Rejection::new(format!("the authorization is {status}")))
        }
    }
}

/// The challenges of a supported type that have a valid token.
fn usable_offers(state: &AuthorizationState) -> Vec<Offer> {
    let mut offers = Vec::new();
    for kind in [ChallengeKind::Http01, ChallengeKind::TlsAlpn01, ChallengeKind::Dns01] {
        let wanted = challenge_type(kind);
        if let Some(challenge) = state.challenges.iter().find(|offered| offered.r#type == wanted)
            && is_valid_token(&challenge.token)
        {
            let is_started =
                matches!(challenge.status, ChallengeStatus::Processing | ChallengeStatus::Valid);
            offers.push(Offer { kind, token: challenge.token.clone(), is_started });
        }
    }
    offers
}

fn challenge_error(state: &AuthorizationState) -> Option<Rejection> {
    state.challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(Rejection::of)
}

/// Tokens are base64url (RFC 8555, section 8.1). They become part of a path and of a response.
fn is_valid_token(token: &str) -> bool {
    (1..=MAX_TOKEN).contains(&token.len())
        && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn challenge_type(kind: ChallengeKind) -> ChallengeType {
    match kind {
        ChallengeKind::Http01 => ChallengeType::Http01,
        ChallengeKind::TlsAlpn01 => ChallengeType::TlsAlpn01,
        ChallengeKind::Dns01 => ChallengeType::Dns01,
    }
}

#[cfg(test)]
mod tests {
    use super::ChallengeKind::{Dns01, Http01, TlsAlpn01};
    use super::*;

    #[test]
    fn challenge_types_depend_on_the_name_and_the_previous_success() {
        let all = [Http01, TlsAlpn01, Dns01];
        assert_eq!(usable_kinds("a.test", &all, None), all);
        assert_eq!(usable_kinds("a.test", &all, Some(Dns01)), [Dns01, Http01, TlsAlpn01]);
        assert_eq!(usable_kinds("a.test", &[Http01], Some(Dns01)), [Http01]);
        assert_eq!(usable_kinds("*.a.test", &all, Some(Http01)), [Dns01]);
        assert_eq!(usable_kinds("2001:db8::1", &all, None), [Http01, TlsAlpn01]);
    }

    #[test]
    fn tokens_must_be_base64url() {
        assert!(is_valid_token("aZ09-_"));
        for token in ["", "../x", "<b>", &"a".repeat(513)] {
            assert!(!is_valid_token(token), "{token}");
        }
    }
}
