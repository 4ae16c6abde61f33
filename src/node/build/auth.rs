//! Builds the authenticators of a rule. An unchanged one is reused, with its credential cache and
//! its connections to the auth service.

use std::sync::Arc;

use crate::proxy::auth_plan::AuthPlan;
use crate::proxy::{Authenticator, HttpRule};
use crate::upstream::{Pool, PoolPlan};

use super::{RuleDeps, start};

/// One authenticator per distinct plan, shared by all routes that use it.
pub(super) struct Authenticators<'a> {
    old: Vec<&'a Arc<Authenticator>>,
    new: Vec<Arc<Authenticator>>,
    deps: &'a RuleDeps,
}

impl<'a> Authenticators<'a> {
    /// `old` is the previous version of the rule.
    pub(super) fn new(old: Option<&'a HttpRule>, deps: &'a RuleDeps) -> Self {
        let mut all: Vec<&Arc<Authenticator>> = Vec::new();
        for auth in old.into_iter().flat_map(|rule| rule.routes()).flat_map(|r| &r.parts.auth) {
            if !all.iter().any(|known| Arc::ptr_eq(known, auth)) {
                all.push(auth);
            }
        }
        Authenticators { old: all, new: Vec::new(), deps }
    }

    /// Returns the authenticator for `plan`, reusing one if possible.
    pub(super) fn of(&mut self, plan: Option<&Arc<AuthPlan>>) -> Option<Arc<Authenticator>> {
        let plan = plan?;
        let known = self.new.iter().find(|auth| auth.plan() == plan);
        if let Some(auth) = known {
            return Some(Arc::clone(auth));
        }
        let kept = self.old.iter().find(|auth| auth.plan() == plan).map(|auth| Arc::clone(auth));
        let auth = kept.unwrap_or_else(|| {
            let (plan, old) = (Arc::clone(plan), self.new.iter().chain(self.old.iter().copied()));
            Authenticator::new(plan, &self.deps.passwords, old, |pool| self.pool(pool))
        });
        self.new.push(Arc::clone(&auth));
        Some(auth)
    }

    /// Authenticators that use the same auth service share its pool.
    fn pool(&self, plan: &PoolPlan) -> Arc<Pool> {
        let all = self.new.iter().chain(self.old.iter().copied());
        let known = all.filter_map(|auth| auth.pool()).find(|pool| pool.plan() == plan);
        known.map_or_else(|| start(plan, None, self.deps), Arc::clone)
    }
}
