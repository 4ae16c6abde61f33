//! Authorization: which backends a client may use, by the identity in its certificate.

pub(in crate::traffic) mod glob;
mod name;
mod shorthand;

use std::net::SocketAddr;

pub use name::{NameFault, check_name, doubtful_sign};
pub use shorthand::{ShorthandError, parse_short};

use crate::base::{Endpoint, Identity};
use glob::Glob;

/// A rule's `authorization:`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationPlan {
    /// What holds where no rule says otherwise.
    pub default: Permission,
    /// The first that matches decides.
    pub rules: Vec<AuthorizationRule>,
}

/// One line of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationRule {
    /// As it was written, or in the short form: for logs.
    pub text: String,
    /// A name; `*` stands for any characters.
    pub identity: String,
    /// What is decided.
    pub action: Permission,
    /// About which backend, as configured or by address; `None`: all.
    pub backend: Option<Endpoint>,
    /// About clients that this route leads there, by its server name as configured; `None`: all.
    pub route: Option<String>,
}

impl AuthorizationRule {
    /// Whether it matches everything that `other` does, which then never decides behind it.
    pub fn covers(&self, other: &AuthorizationRule) -> bool {
        // The stars of the other are characters like any to this one's stars, and to nothing else.
        Glob::new(&self.identity).matches(&other.identity)
            && (self.backend.is_none() || self.backend == other.backend)
            && (self.route.is_none() || self.route == other.route)
    }
}

/// Yes or no.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The client may use the backend.
    Allow,
    /// It may not.
    Deny,
}

/// The authorization of a rule, compiled from its plan.
#[derive(Clone, Debug)]
pub struct Authorization {
    default: Permission,
    rules: Vec<CompiledRule>,
}

/// A rule with its patterns compiled.
#[derive(Clone, Debug)]
struct CompiledRule {
    rule: AuthorizationRule,
    identity: Glob,
    /// In lower case, for DNS names.
    dns: Glob,
}

/// The backend that a client would use, and the way there.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// The backend as configured.
    pub name: &'a Endpoint,
    /// Its address.
    pub address: SocketAddr,
    /// The route that leads the client there; `None`: it is one of the rule's own backends.
    pub route: Option<&'a str>,
}

/// The decision, and the rule behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthzDecision<'a> {
    /// The decision.
    pub permission: Permission,
    /// The rule that decided; `None`: the default did.
    pub rule: Option<&'a AuthorizationRule>,
}

impl Authorization {
    /// Made once per plan.
    pub fn new(plan: &AuthorizationPlan) -> Self {
        let compile = |rule: &AuthorizationRule| CompiledRule {
            identity: Glob::new(&rule.identity),
            dns: Glob::new(&rule.identity.to_ascii_lowercase()),
            rule: rule.clone(),
        };
        Authorization { default: plan.default, rules: plan.rules.iter().map(compile).collect() }
    }

    /// May `identity` use this destination? A client without a certificate has no name, so that no
    /// rule matches it, not even one for `*`.
    pub fn judge(
        &self,
        identity: Option<&Identity>,
        destination: Destination<'_>,
    ) -> AuthzDecision<'_> {
        let matches = |rule: &&CompiledRule| {
            rule.matches_destination(destination)
                && identity.is_some_and(|identity| rule.matches_identity(identity))
        };
        let rule = self.rules.iter().find(matches).map(|compiled| &compiled.rule);
        AuthzDecision { permission: rule.map_or(self.default, |rule| rule.action), rule }
    }

    /// Whether `identity` may use at least one backend. This decides requests that the proxy
    /// responds to itself.
    pub(crate) fn allows_any_backend(&self, identity: Option<&Identity>) -> bool {
        let applies = |compiled: &&CompiledRule| {
            compiled.rule.route.is_none()
                && identity.is_some_and(|identity| compiled.matches_identity(identity))
        };
        let mut denied = Vec::new();
        for CompiledRule { rule, .. } in self.rules.iter().filter(applies) {
            match (&rule.backend, rule.action) {
                (None, action) => return action == Permission::Allow,
                (Some(backend), Permission::Deny) => denied.push(backend),
                (Some(backend), Permission::Allow) if !denied.contains(&backend) => return true,
                (Some(_), Permission::Allow) => {}
            }
        }
        self.default == Permission::Allow
    }
}

impl CompiledRule {
    fn matches_identity(&self, identity: &Identity) -> bool {
        // Spaces around a common name mean nothing (RFC 4518, 2.6.1).
        let exactly = |name: &String| self.identity.matches(name.trim());
        identity.common_name.iter().chain(&identity.uris).any(exactly)
            || identity.dns.iter().any(|name| self.dns.matches(&name.to_ascii_lowercase()))
    }

    fn matches_destination(&self, destination: Destination<'_>) -> bool {
        let AuthorizationRule { backend, route, .. } = &self.rule;
        let is_it = |backend: &Endpoint| {
            backend == destination.name || backend.literal() == Some(destination.address)
        };
        backend.as_ref().is_none_or(is_it)
            && route.as_ref().is_none_or(|route| destination.route == Some(route))
    }
}

#[cfg(test)]
mod tests;
