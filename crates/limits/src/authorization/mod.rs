//! Authorization: which backends a client may use, by the identity in its certificate.

pub(super) mod glob;
mod name;
mod shorthand;

use std::net::SocketAddr;

use glob::Glob;
pub use name::{NameFault, check_name, doubtful_sign};
pub use shorthand::{ShorthandError, parse_short};

use tidegate_base::common::{Endpoint, Identity};

/// A rule's `authorization:`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationPlan {
    /// The action when no rule matches.
    pub default: Permission,
    /// The rules in order. The first match wins.
    pub rules: Vec<AuthorizationRule>,
}

impl AuthorizationPlan {
    /// Whether no client is denied anything.
    pub fn allows_everyone(&self) -> bool {
        self.default == Permission::Allow
            && self.rules.iter().all(|rule| rule.action == Permission::Allow)
    }
}

/// One authorization rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationRule {
    /// The rule as written, or its short form, for use in logs.
    pub text: String,
    /// The identity pattern, in which `*` matches any characters.
    pub identity: String,
    /// The action when the rule matches.
    pub action: Permission,
    /// The backend, by configured name or by address. `None` matches every backend.
    pub backend: Option<Endpoint>,
    /// The TLS route, by its configured server name. `None` matches regardless of the route.
    pub route: Option<String>,
}

impl AuthorizationRule {
    /// Whether this rule matches everything that `other` does, making `other` unreachable after it.
    pub fn covers(&self, other: &AuthorizationRule) -> bool {
        // A `*` in the other pattern is treated as a literal, which only a `*` in this pattern can
        // match.
        Glob::new(&self.identity).matches(&other.identity)
            && (self.backend.is_none() || self.backend == other.backend)
            && (self.route.is_none() || self.route == other.route)
    }
}

/// The action of an authorization rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The client may use the backend.
    Allow,
    /// The client may not use the backend.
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
    /// The lowercase pattern, for matching DNS names.
    dns: Glob,
}

/// The backend that a client would use, and the route that selected it.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// The backend as configured.
    pub name: &'a Endpoint,
    /// The backend's resolved address.
    pub address: SocketAddr,
    /// The route that selected the backend, or `None` for the rule's own backends.
    pub route: Option<&'a str>,
}

/// The result of an authorization check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthzDecision<'a> {
    /// Whether access is allowed.
    pub permission: Permission,
    /// The matching rule, or `None` if the default applied.
    pub rule: Option<&'a AuthorizationRule>,
}

impl Authorization {
    /// Compiles the rules in `plan`.
    pub fn new(plan: &AuthorizationPlan) -> Self {
        let compile = |rule: &AuthorizationRule| CompiledRule {
            identity: Glob::new(&rule.identity),
            dns: Glob::new(&rule.identity.to_ascii_lowercase()),
            rule: rule.clone(),
        };
        Authorization { default: plan.default, rules: plan.rules.iter().map(compile).collect() }
    }

    /// Decides whether `identity` may use `destination`. A client without a certificate matches no
    /// rule, not even one for `*`.
    pub fn judge(
        &self,
        identity: Option<&Identity>,
        destination: Destination<'_>,
    ) -> AuthzDecision<'_> {
        if let Some(identity) = identity {
            for compiled in &self.rules {
                if compiled.matches_destination(destination) && compiled.matches_identity(identity)
                {
                    let rule = &compiled.rule;
                    return AuthzDecision { permission: rule.action, rule: Some(rule) };
                }
            }
        }
        AuthzDecision { permission: self.default, rule: None }
    }

    /// Whether `identity` may use at least one backend. This decides requests that the proxy
    /// responds to itself.
    #[doc(hidden)]
    pub fn allows_any_backend(&self, identity: Option<&Identity>) -> bool {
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
                // The first match wins, and an earlier rule has denied this backend.
                (Some(_), Permission::Allow) => {}
            }
        }
        self.default == Permission::Allow
    }
}

impl CompiledRule {
    fn matches_identity(&self, identity: &Identity) -> bool {
        // Whitespace around a common name is insignificant (RFC 4518, section 2.6.1).
        let matches_case_sensitive = |name: &String| self.identity.matches(name.trim());
        identity.common_name.iter().chain(&identity.uris).any(matches_case_sensitive)
            || identity.dns.iter().any(|name| self.dns.matches(&name.to_ascii_lowercase()))
    }

    /// Whether the rule's backend and route both match `destination`. The backend matches by name
    /// or by address, and an omitted backend or route matches everything.
    fn matches_destination(&self, destination: Destination<'_>) -> bool {
        let AuthorizationRule { backend, route, .. } = &self.rule;
        let matches_backend = |backend: &Endpoint| {
            backend == destination.name || backend.literal() == Some(destination.address)
        };
        backend.as_ref().is_none_or(matches_backend)
            && route.as_ref().is_none_or(|route| destination.route == Some(route))
    }
}

#[cfg(test)]
mod tests;
