//! A running rule, and the snapshot of all rules.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use tidegate_base::common::{ListenAddr, View};
use tidegate_limits::{Access, Authorization, Bans, ClientPacers, ConnectionCaps, Limiter};
use tidegate_net::TcpOptions;
use tidegate_proxy as internal;
use tidegate_proxy::{AccessLog, RuleStats, RuleTls};

use super::http::HttpRule;
use super::plan::RulePlan;
use crate::compat::upstream::Pool;

/// A rule with its runtime state. A TCP connection keeps the rule under which it was accepted.
pub struct Rule {
    /// The rule's configuration.
    pub plan: RulePlan,
    /// Backends.
    pub pool: Arc<Pool>,
    /// The IP allow and deny lists.
    pub access: Access,
    /// The limits on concurrent connections, if any.
    pub caps: Option<Arc<ConnectionCaps>>,
    /// The limit on new connections per second, if any.
    pub limiter: Option<Arc<Limiter>>,
    /// The per-client bandwidth limits, if any.
    pub client_pacers: Option<Arc<ClientPacers>>,
    /// TLS toward clients; `None` means plaintext.
    pub tls: Option<Arc<RuleTls>>,
    /// Authorization by client identity; `None` allows every client to use every backend.
    pub authorization: Option<Arc<Authorization>>,
    /// The routes of an HTTP rule; `None` for a TCP rule.
    pub http: Option<Arc<HttpRule>>,
    /// The rule's counters, which persist across reloads while the rule keeps its name.
    pub stats: Arc<RuleStats>,
}

impl Rule {
    /// The pools of the rule and its routes.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let routes = self.http.iter().flat_map(|http| http.routes());
        let route_pools = routes.flat_map(|route| &route.parts.pools);
        [&self.pool].into_iter().chain(route_pools.filter(|pool| !Arc::ptr_eq(pool, &self.pool)))
    }

    /// The distinct pools of the rule's forward-auth services.
    pub fn authorities(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let mut seen = HashSet::new();
        let routes = self.http.iter().flat_map(|http| http.routes());
        let pools = routes.filter_map(|route| route.parts.auth.as_ref()?.pool());
        pools.filter(move |pool| seen.insert(Arc::as_ptr(pool)))
    }

    pub(in crate::compat) fn to_internal(&self) -> internal::Rule {
        let mut plan = self.plan.to_internal();
        // Routes are copied from the plan at run time, and a caller may have built them from another.
        if let Some(http) = &self.http {
            plan.http = Some(http.plan.to_internal());
        }
        internal::Rule {
            plan: Arc::new(plan),
            pool: Arc::clone(&self.pool.inner),
            tls_pools: Vec::new(),
            access: self.access.clone(),
            caps: self.caps.clone(),
            limiter: self.limiter.clone(),
            client_pacers: self.client_pacers.clone(),
            tls: self.tls.clone(),
            authorization: self.authorization.clone(),
            http: self.http.as_deref().map(HttpRule::to_internal),
            stats: Arc::clone(&self.stats),
        }
    }
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rule").field("plan", &self.plan).finish_non_exhaustive()
    }
}

/// All rules at one point in time, published atomically.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// In configuration order.
    pub rules: Vec<Arc<Rule>>,
    /// The rule of each listener.
    pub by_listener: HashMap<ListenAddr, Arc<Rule>>,
    /// The `tcp` section. Only [`TcpOptions::max_handshakes`] is read from here.
    pub tcp: TcpOptions,
    /// The access log, if it is enabled.
    pub access_log: Option<Arc<AccessLog>>,
    /// Clients that are banned from all rules.
    pub bans: View<Bans>,
}

impl Snapshot {
    /// A snapshot without rules.
    pub fn empty() -> Self {
        Snapshot::default()
    }

    /// A snapshot that serves each rule on its configured listen addresses.
    pub fn new(rules: Vec<Arc<Rule>>, tcp: TcpOptions, access_log: Option<Arc<AccessLog>>) -> Self {
        let by_listener = rules
            .iter()
            .flat_map(|rule| {
                rule.plan.listen.iter().map(|addr| (ListenAddr(*addr), Arc::clone(rule)))
            })
            .collect();
        Snapshot { rules, by_listener, tcp, access_log, bans: View::default() }
    }

    /// The rule called `name`.
    pub fn rule(&self, name: &tidegate_base::common::RuleName) -> Option<&Arc<Rule>> {
        self.rules.iter().find(|rule| rule.plan.name == *name)
    }

    /// The current version of `rule`, for the next request on a connection to `address`. Returns
    /// `None` if the address now has another rule or none, or if the handshake requirements have
    /// changed. The client must then reconnect.
    pub fn successor(&self, rule: &Arc<Rule>, address: ListenAddr) -> Option<&Arc<Rule>> {
        let unchanged = self.rules.iter().take(8).find(|current| Arc::ptr_eq(current, rule));
        let current = unchanged.or_else(|| self.by_listener.get(&address))?;
        let is_compatible =
            Arc::ptr_eq(current, rule) || current.to_internal().can_succeed(&rule.to_internal());
        is_compatible.then_some(current)
    }

    /// Whether reloading to `next` forces connected HTTP clients to reconnect, because their rule was
    /// removed from an address or has different handshake requirements.
    pub fn abandons_clients(&self, next: &Snapshot) -> bool {
        for rule in self.rules.iter().filter(|rule| rule.http.is_some()) {
            for address in &rule.plan.listen {
                if next.successor(rule, ListenAddr(*address)).is_none() {
                    return true;
                }
            }
        }
        false
    }
}
