//! The authenticators behind the auth filter: a password file, an auth service, or JWT issuers.

mod basic;
mod forward;
mod jwt;
pub(super) mod method_override;
mod renewal;
mod threads;

use std::sync::Arc;

pub(super) use basic::{BasicAuth, Verdict};
pub(super) use forward::{AuthRequest, Decision, Variation};
use jwt::JwtCounters;
pub(super) use jwt::{AcceptedToken, JwtAuth, RouteLimits};
pub(super) use renewal::with_renewed_cookies;
pub use threads::PasswordThreads;
use tidegate_base::auth::api_keys::Revocations;
use tidegate_base::auth::jwt::TokenCache;

use super::oidc::{OidcClient, OidcCounters};
use crate::jwt_keys::KeyRegistry;
use crate::plan::auth_plan::{AuthMethod, AuthPlan};
use crate::sessions::Sessions;
use crate::upstream::{Pool, PoolPlan};

/// The running state of a route's `auth`.
pub struct Authenticator {
    plan: Arc<AuthPlan>,
    pub(super) method: Method,
}

pub(super) enum Method {
    Basic(Arc<BasicAuth>),
    Forward(Arc<Pool>),
    Jwt(Box<JwtAuth>),
}

impl Authenticator {
    /// Builds the authenticator for `plan`. Passwords are verified on `threads`, and `start_pool`
    /// creates the pool of an auth service. The credential cache is inherited from a previous
    /// authenticator with the same password file. JWTs use the node's `jwt_keys` and `tokens`,
    /// keys files use its `revocations`, and sign-in uses its `sessions`.
    pub fn new<'a>(
        plan: Arc<AuthPlan>,
        threads: &Arc<PasswordThreads>,
        (jwt_keys, tokens): (&Arc<KeyRegistry>, &Arc<TokenCache>),
        revocations: &Arc<Revocations>,
        sessions: &Arc<Sessions>,
        previous_authenticators: impl IntoIterator<Item = &'a Arc<Authenticator>>,
        start_pool: impl FnOnce(&PoolPlan) -> Arc<Pool>,
    ) -> Arc<Authenticator> {
        let method = match &plan.by {
            AuthMethod::Basic { file, .. } => {
                let mut candidates =
                    previous_authenticators.into_iter().filter_map(|auth| auth.basic());
                let previous = candidates.find(|previous| previous.path() == file.path);
                Method::Basic(BasicAuth::new(Arc::clone(file), Arc::clone(threads), previous))
            }
            AuthMethod::Forward(forward) => Method::Forward(start_pool(&forward.pool)),
            AuthMethod::Jwt(jwt) => {
                let mut previous = previous_authenticators.into_iter().peekable();
                let sibling = previous.peek().copied().and_then(|auth| auth.jwt());
                let oidc = jwt.oidc.as_ref().map(|plan| {
                    let sibling = previous.find_map(|auth| auth.oidc()).map(Arc::as_ref);
                    OidcClient::new(plan, jwt_keys, sessions, sibling)
                });
                let auth = JwtAuth::new(jwt, jwt_keys, tokens, revocations, oidc, sibling);
                Method::Jwt(Box::new(auth))
            }
        };
        Arc::new(Authenticator { plan, method })
    }

    /// The settings from which the authenticator was built.
    pub fn plan(&self) -> &Arc<AuthPlan> {
        &self.plan
    }

    /// The pool of the auth service, or `None` for other methods.
    pub fn pool(&self) -> Option<&Arc<Pool>> {
        match &self.method {
            Method::Basic(_) | Method::Jwt(_) => None,
            Method::Forward(pool) => Some(pool),
        }
    }

    /// The JWT counters of the authenticator's rule.
    pub(crate) fn jwt_counters(&self) -> Option<&JwtCounters> {
        Some(&self.jwt()?.counters)
    }

    /// The sign-in counters of the authenticator's rule.
    pub(crate) fn oidc_counters(&self) -> Option<&OidcCounters> {
        Some(&self.oidc()?.counters)
    }

    pub(super) fn oidc(&self) -> Option<&Arc<OidcClient>> {
        self.jwt()?.oidc.as_ref()
    }

    pub(super) fn jwt(&self) -> Option<&JwtAuth> {
        let Method::Jwt(jwt) = &self.method else { return None };
        Some(jwt)
    }

    fn basic(&self) -> Option<&BasicAuth> {
        match &self.method {
            Method::Basic(basic) => Some(basic),
            Method::Forward(_) | Method::Jwt(_) => None,
        }
    }
}
