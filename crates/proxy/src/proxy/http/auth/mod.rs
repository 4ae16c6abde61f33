//! The authenticators behind the auth filter: a password file, or an auth service.

mod basic;
mod forward;
mod threads;

use std::sync::Arc;

use crate::proxy::auth_plan::{AuthMethod, AuthPlan};
use crate::upstream::{Pool, PoolPlan};

pub(super) use basic::{BasicAuth, Verdict};
pub(super) use forward::{AuthRequest, Decision};
pub use threads::PasswordThreads;

/// The running state of a route's `auth`.
pub struct Authenticator {
    plan: Arc<AuthPlan>,
    pub(super) method: Method,
}

pub(super) enum Method {
    Basic(Arc<BasicAuth>),
    Forward(Arc<Pool>),
}

impl Authenticator {
    /// Builds the authenticator for `plan`. Passwords are verified on `threads`, and `start_pool`
    /// creates the pool of an auth service. The credential cache is inherited from a previous
    /// authenticator with the same password file.
    pub fn new<'a>(
        plan: Arc<AuthPlan>,
        threads: &Arc<PasswordThreads>,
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
        };
        Arc::new(Authenticator { plan, method })
    }

    /// The settings from which the authenticator was built.
    pub fn plan(&self) -> &Arc<AuthPlan> {
        &self.plan
    }

    /// The pool of the auth service, or `None` for basic auth.
    pub fn pool(&self) -> Option<&Arc<Pool>> {
        match &self.method {
            Method::Basic(_) => None,
            Method::Forward(pool) => Some(pool),
        }
    }

    fn basic(&self) -> Option<&BasicAuth> {
        match &self.method {
            Method::Basic(basic) => Some(basic),
            Method::Forward(_) => None,
        }
    }
}
