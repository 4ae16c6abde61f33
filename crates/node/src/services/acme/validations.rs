//! Releases the handshakes that an http-01 validation may depend on.
//!
//! A CDN can forward the CA's request over HTTPS. That handshake looks like a visitor's, so it is
//! recognized only by its effect: the validation makes no progress while the handshake waits.

use std::collections::HashMap;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_acme::{ChallengeKind, Record};
use tidegate_net::tls::ManagedCertificates;

/// A direct validation takes less time than this, and a CA waits longer for its response.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The http-01 validations of on-demand names that are in progress.
#[derive(Default)]
pub(super) struct HttpValidations {
    served: Weak<ManagedCertificates>,
    by_name: Mutex<HashMap<String, Validation>>,
}

#[derive(Default)]
struct Validation {
    token: String,
    /// Set after a stall or a failed attempt. A CA sends several requests, so a fetched token then
    /// no longer shows that the others get through.
    may_need_handshake: bool,
    /// Whether a handshake has started during the validation.
    has_handshake: bool,
    is_direct_on_peer: bool,
}

impl HttpValidations {
    pub(super) fn new(served: Weak<ManagedCertificates>) -> Self {
        HttpValidations { served, by_name: Mutex::default() }
    }

    /// Follows a change of the record of `name`, and returns whether a validation is in progress.
    pub(super) fn update(&self, name: &str, record: &Record) -> bool {
        let order = record.order.as_ref().filter(|order| !order.is_validated);
        let challenge = order.and_then(|order| order.challenge.as_ref());
        let mut by_name = self.by_name.lock();
        let Some(challenge) = challenge.filter(|challenge| challenge.kind == ChallengeKind::Http01)
        else {
            by_name.remove(name);
            return false;
        };
        if by_name.get(name).is_none_or(|known| known.token != challenge.token) {
            let (token, may_need_handshake) = (challenge.token.clone(), record.backoff.is_some());
            by_name.insert(
                name.to_owned(),
                Validation { token, may_need_handshake, ..Validation::default() },
            );
        }
        true
    }

    /// Returns whether a handshake for `name` that starts now stalls a validation.
    pub(super) async fn detect_stall(&self, name: &str) -> bool {
        let token = {
            let mut by_name = self.by_name.lock();
            let Some(validation) = by_name.get_mut(name) else { return false };
            validation.has_handshake = true;
            validation.token.clone()
        };
        tokio::time::sleep(STALL_TIMEOUT).await;
        let was_fetched = self.was_fetched(&token);
        match self.by_name.lock().get_mut(name) {
            Some(validation) if validation.token == token => {
                validation.may_need_handshake |= !was_fetched && !validation.is_direct_on_peer;
                validation.may_need_handshake
            }
            _ => false,
        }
    }

    /// Whether the CA has fetched `token` from this node without a waiting handshake.
    pub(super) fn is_direct(&self, name: &str, token: &str) -> bool {
        self.was_fetched(token)
            && self.by_name.lock().get(name).is_some_and(|known| !known.may_need_handshake)
    }

    /// The token to query the peers about, if their responses decide whether a handshake waits.
    pub(super) fn undecided_token(&self, name: &str) -> Option<String> {
        let by_name = self.by_name.lock();
        let known = by_name.get(name)?;
        let is_decided = known.may_need_handshake || known.is_direct_on_peer;
        (known.has_handshake && !is_decided).then(|| known.token.clone())
    }

    /// Notes that the CA has fetched `token` directly from a peer.
    pub(super) fn set_direct_on_peer(&self, name: &str, token: &str) {
        if let Some(known) = self.by_name.lock().get_mut(name) {
            known.is_direct_on_peer |= known.token == token;
        }
    }

    fn was_fetched(&self, token: &str) -> bool {
        self.served.upgrade().is_some_and(|served| served.was_fetched(token))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidegate_net::tls::ChallengeResponses;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn visitors_keep_waiting_if_the_ca_reaches_the_node_directly() {
        let served = Arc::new(ManagedCertificates::default());
        let validations = HttpValidations::new(Arc::downgrade(&served));
        let mut responses = ChallengeResponses::default();
        for name in ["direct", "peer", "cdn"] {
            responses.http.insert(name.to_owned(), String::new());
            let validation = Validation { token: name.to_owned(), ..Validation::default() };
            validations.by_name.lock().insert(name.to_owned(), validation);
        }
        served.set_challenges(responses);
        served.http_response("GET", "/.well-known/acme-challenge/direct").unwrap();
        assert!(!validations.detect_stall("direct").await);
        validations.set_direct_on_peer("peer", "peer");
        assert!(!validations.detect_stall("peer").await);
        assert!(!validations.detect_stall("other").await);
        assert!(validations.detect_stall("cdn").await);
        served.http_response("GET", "/.well-known/acme-challenge/cdn").unwrap();
        assert!(validations.detect_stall("cdn").await, "the CA's second request");
        assert!(validations.is_direct("direct", "direct") && !validations.is_direct("cdn", "cdn"));
    }
}
