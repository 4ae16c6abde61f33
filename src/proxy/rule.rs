//! A running rule, and the table of all of them.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::ProducesTickets;

use crate::base::{ListenAddr, View};
use crate::net::TcpOptions;
use crate::net::tls::{
    ClientsPlan, SetupError, Terminator, TlsMode, TlsPlan, TlsRoute, TlsVersion,
};
use crate::traffic::{Access, Authorization, Bans, ClientPacers, ConnectionCaps, Limiter};
use crate::upstream::Pool;

use super::access_log::AccessLog;
use super::http::HttpRule;
use super::plan::RulePlan;
use super::stats::RuleStats;

/// A rule with everything that it works with. A connection keeps the rule that it began with.
pub struct Rule {
    /// What was asked for.
    pub plan: RulePlan,
    /// Backends.
    pub pool: Arc<Pool>,
    /// By network.
    pub access: Access,
    /// Connections at once; `None`: no cap.
    pub caps: Option<Arc<ConnectionCaps>>,
    /// Connections per second; `None`: no limit.
    pub limiter: Option<Arc<Limiter>>,
    /// Bytes per second and client; `None`: not paced.
    pub client_pacers: Option<Arc<ClientPacers>>,
    /// TLS with clients; `None`: none.
    pub tls: Option<Arc<RuleTls>>,
    /// By identity; `None`: every client may use every backend.
    pub authorization: Option<Arc<Authorization>>,
    /// Its routes, where it reads requests; `None`: connections are passed on as they are.
    pub http: Option<Arc<HttpRule>>,
    /// What it has done; carried over by reloads as long as the rule keeps its name.
    pub stats: Arc<RuleStats>,
}

impl Rule {
    /// The pools of the rule and its routes.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let routes = self.http.iter().flat_map(|http| http.routes());
        let of_routes = routes.flat_map(|route| &route.parts.pools);
        [&self.pool].into_iter().chain(of_routes.filter(|pool| !Arc::ptr_eq(pool, &self.pool)))
    }

    /// Whether both rules agree on the use of TLS and of PROXY headers.
    pub(super) fn has_transport_of(&self, other: &Rule) -> bool {
        self.plan.tls.is_some() == other.plan.tls.is_some()
            && self.plan.proxy_from.is_some() == other.plan.proxy_from.is_some()
    }

    /// The pools of those that judge its requests, each once.
    pub fn authorities(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let mut seen = HashSet::new();
        let routes = self.http.iter().flat_map(|http| http.routes());
        let pools = routes.filter_map(|route| route.parts.auth.as_ref()?.pool());
        pools.filter(move |pool| seen.insert(Arc::as_ptr(pool)))
    }
}

/// A rule's TLS at work.
#[derive(Debug)]
pub struct RuleTls {
    /// `None`: it ends at the backend.
    pub terminator: Option<Terminator>,
    /// A hello, and the whole handshake, must be done within this.
    pub handshake_timeout: Duration,
    /// Which backends a name or a protocol leads to.
    pub routes: Vec<TlsRoute>,
}

impl RuleTls {
    /// As `plan` asks for; sessions are resumed by `tickets`.
    ///
    /// # Errors
    /// What rustls does not accept of it.
    pub fn new(plan: &TlsPlan, tickets: Arc<dyn ProducesTickets>) -> Result<RuleTls, SetupError> {
        let terminator = match &plan.mode {
            TlsMode::Passthrough => None,
            TlsMode::Terminate(plan) => Some(Terminator::new(plan, tickets)?),
        };
        let (handshake_timeout, routes) = (plan.handshake_timeout, plan.routes.clone());
        Ok(RuleTls { terminator, handshake_timeout, routes })
    }
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rule").field("plan", &self.plan).finish_non_exhaustive()
    }
}

/// All rules at one moment, published whole.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// In the order of the file.
    pub rules: Vec<Arc<Rule>>,
    /// The rule of each listener.
    pub by_listener: HashMap<ListenAddr, Arc<Rule>>,
    /// `tcp:`; [`TcpOptions::max_handshakes`] is what is read here.
    pub tcp: TcpOptions,
    /// Where sessions are logged; `None`: nowhere.
    pub access_log: Option<Arc<AccessLog>>,
    /// Clients that may not connect, whatever the rule.
    pub bans: View<Bans>,
}

impl Snapshot {
    /// No rule at all.
    pub fn empty() -> Self {
        Snapshot::default()
    }

    /// `rules`, each at the addresses of its plan.
    pub fn new(rules: Vec<Arc<Rule>>, tcp: TcpOptions, access_log: Option<Arc<AccessLog>>) -> Self {
        let by_listener = rules
            .iter()
            .flat_map(|rule| {
                rule.plan.listen.iter().map(|addr| (ListenAddr(*addr), Arc::clone(rule)))
            })
            .collect();
        Snapshot { rules, by_listener, tcp, access_log, bans: View::default() }
    }

    /// What requests go by that come on a connection of `rule` to `address`: the rule as it is now.
    /// `None`: another one is served there, or none, or its handshake requirements have changed;
    /// such clients have to connect again.
    pub fn successor(&self, rule: &Arc<Rule>, address: ListenAddr) -> Option<&Arc<Rule>> {
        // Asked for every request, and mostly nothing has changed.
        if let Some(now) = self.rules.iter().take(8).find(|now| Arc::ptr_eq(now, rule)) {
            return Some(now);
        }
        let now = self.by_listener.get(&address)?;
        let same = Arc::ptr_eq(now, rule)
            || (Arc::ptr_eq(&now.stats, &rule.stats)
                && now.plan.name == rule.plan.name
                && now.http.is_some()
                && now.has_transport_of(rule)
                && client_requirements(&now.plan) == client_requirements(&rule.plan));
        same.then_some(now)
    }

    /// Whether `next` leaves HTTP clients of a rule without a successor.
    pub fn abandons_clients(&self, next: &Snapshot) -> bool {
        let lasts = |rule: &Arc<Rule>| {
            let mut listen = rule.plan.listen.iter();
            listen.all(|address| next.successor(rule, ListenAddr(*address)).is_some())
        };
        !self.rules.iter().filter(|rule| rule.http.is_some()).all(lasts)
    }

    /// The rule called `name`.
    pub fn rule(&self, name: &crate::base::RuleName) -> Option<&Arc<Rule>> {
        self.rules.iter().find(|rule| rule.plan.name == *name)
    }
}

/// The client certificates and the minimum TLS version that a rule requires.
fn client_requirements(plan: &RulePlan) -> Option<(Option<&ClientsPlan>, TlsVersion)> {
    match &plan.tls.as_ref()?.mode {
        TlsMode::Terminate(plan) => Some((plan.clients.as_ref(), plan.min_version)),
        TlsMode::Passthrough => None,
    }
}
