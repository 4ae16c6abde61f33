//! Guards for the tokens of the credential store.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use parking_lot::Mutex;
use tidegate_base::auth::api_keys::KeyHash;
use tidegate_credentials::Token;

use super::{Guard, bearer_token};
use crate::api::credentials::TokenRole;

/// The guard of each token that has been presented. It is kept because it signs that token's
/// dashboard sessions.
#[derive(Debug, Default)]
pub(crate) struct StoredGuards(Mutex<BTreeMap<KeyHash, Arc<Guard>>>);

impl StoredGuards {
    /// Returns the guard for the request's token or session, if `look_up` still finds that token.
    /// Returns `None` if `node_guard`, which belongs to the node's admin token, accepts the request.
    pub(crate) fn select(
        &self,
        unix_seconds: u64,
        head: &Parts,
        node_guard: &Guard,
        look_up: impl Fn(KeyHash) -> Option<Token>,
    ) -> Option<Arc<Guard>> {
        if node_guard.recognizes(head, unix_seconds) {
            return None;
        }
        let mut guards = self.0.lock();
        if !head.headers.contains_key(AUTHORIZATION) {
            guards.retain(|hash, _| look_up(*hash).is_some());
            return guards.values().find(|guard| guard.recognizes(head, unix_seconds)).cloned();
        }
        let secret = bearer_token(&head.headers)?;
        let hash = KeyHash::of(secret.as_bytes());
        let token = look_up(hash)?;
        let role = TokenRole::of(&token)?;
        let guard = guards.entry(hash).or_insert_with(|| {
            let guard = Guard { role, token_name: Some(token.name), ..Guard::new(secret) };
            node_guard.share_origins_with(guard)
        });
        Some(Arc::clone(guard))
    }
}
