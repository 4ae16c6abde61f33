//! Builds the authenticators of a rule. An unchanged one is reused, with its credential cache and
//! its connections to the auth service.

use std::sync::Arc;

use crate::proxy::auth_plan::AuthPlan;
use crate::proxy::{Authenticator, HttpRule};
use crate::upstream::{Pool, PoolPlan};

use super::{RuleDeps, SettingsByPool, start_pool};

/// One authenticator per distinct plan, shared by all routes that use it.
pub(super) struct Authenticators<'a> {
    old: Vec<&'a Arc<Authenticator>>,
    new: Vec<Arc<Authenticator>>,
    deps: &'a RuleDeps,
}

impl<'a> Authenticators<'a> {
    /// Collects the distinct authenticators of `old`, the previous version of the rule, for reuse.
    pub(super) fn new(old: Option<&'a HttpRule>, deps: &'a RuleDeps) -> Self {
        let mut distinct: Vec<&Arc<Authenticator>> = Vec::new();
        for auth in old.into_iter().flat_map(|rule| rule.routes()).flat_map(|r| &r.parts.auth) {
            if !distinct.iter().any(|existing| Arc::ptr_eq(existing, auth)) {
                distinct.push(auth);
            }
        }
        Authenticators { old: distinct, new: Vec::new(), deps }
    }

    /// Returns the authenticator for `plan`, reusing one if possible.
    pub(super) fn get_or_create(
        &mut self,
        plan: Option<&Arc<AuthPlan>>,
    ) -> Option<Arc<Authenticator>> {
        let plan = plan?;
        let existing = self.new.iter().find(|auth| auth.plan() == plan);
        if let Some(auth) = existing {
            return Some(Arc::clone(auth));
        }
        let reused = self.old.iter().find(|auth| auth.plan() == plan).map(|auth| Arc::clone(auth));
        let auth = reused.unwrap_or_else(|| {
            let (plan, old) = (Arc::clone(plan), self.new.iter().chain(self.old.iter().copied()));
            Authenticator::new(plan, &self.deps.passwords, old, |pool| self.pool(pool))
        });
        self.new.push(Arc::clone(&auth));
        Some(auth)
    }

    /// Returns the backend pool of an auth service. Reuses the pool of any authenticator with the
    /// same `plan`, or starts a new one.
    fn pool(&self, plan: &PoolPlan) -> Arc<Pool> {
        let authenticators = self.new.iter().chain(self.old.iter().copied());
        let existing =
            authenticators.filter_map(|auth| auth.pool()).find(|pool| pool.plan() == plan);
        existing
            .map_or_else(|| start_pool(plan, &SettingsByPool::new(), None, self.deps), Arc::clone)
    }
}
