//! A running rule, and the snapshot of all rules.

pub(crate) mod idle_pools;
pub(crate) mod pool_uses;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use idle_pools::IdlePools;
use rustls::server::ProducesTickets;
use tidegate_base::common::{ListenAddr, View};
use tidegate_http::forward::client::Scheme;
use tidegate_http::log_options::LogOptions;
use tidegate_limits::{Access, Authorization, Bans, ClientPacers, ConnectionCaps, Limiter};
use tidegate_net::TcpOptions;
use tidegate_net::tls::{
    CipherSuites, ClientsPlan, SetupError, Terminator, TlsMode, TlsPlan, TlsRoute, TlsVersion,
};

use crate::access_log::AccessLog;
use crate::http::HttpRule;
use crate::otlp::Tracer;
use crate::plan::RuleSpec;
use crate::plan::http_plan::RouteLog;
use crate::stats::RuleStats;
use crate::upstream::{Groups, Pool};

/// A rule with its runtime state. A TCP connection keeps the rule under which it was accepted.
// The alignment keeps the reference count, which all workers write, off the fields' cache lines.
#[repr(align(64))]
pub struct Rule {
    /// The rule's configuration, shared with the node's plan.
    pub plan: Arc<RuleSpec>,
    /// The default backends. If they have `groups`, this is the pool of the first group.
    pub pool: Arc<Pool>,
    /// The pool of each TLS route, by index. A route without one selects backends from `pool`.
    pub tls_pools: Vec<Option<Arc<Pool>>>,
    /// The groups of the default backends (`None`) and of each TLS route, if its upstream has any.
    pub groups: BTreeMap<Option<usize>, Groups>,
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
    /// The rule's TLS terminator, if it terminates TLS.
    pub fn terminator(&self) -> Option<&Terminator> {
        self.tls.as_ref()?.terminator.as_ref()
    }

    /// The number of datagrams that a UDP rule has dropped.
    pub fn dropped_datagrams(&self) -> u64 {
        self.plan.udp.map_or(0, |_| self.stats.udp().dropped())
    }

    /// The distinct pools of the rule and its routes. The rule's own pool comes first.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        distinct(self.pool_uses().map(Pool::base))
    }

    /// Like [`Rule::pools`], but without mirrors, whose health does not matter to clients.
    pub fn serving_pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools().filter(|pool| !pool.plan().is_mirror)
    }

    /// The pool of the TLS route `route`, unless the route selects backends from the rule's pool.
    pub fn tls_pool(&self, route: &TlsRoute) -> Option<&Arc<Pool>> {
        let mut pools = self.tls.as_ref()?.routes.iter().zip(&self.tls_pools);
        pools.find(|(candidate, _)| std::ptr::eq(*candidate, route))?.1.as_ref()
    }

    /// The groups of the TLS route `route`, or else of the default backends.
    pub(crate) fn groups_of(&self, route: Option<&TlsRoute>) -> Option<&Groups> {
        if self.groups.is_empty() {
            return None;
        }
        let Some(route) = route else { return self.groups.get(&None) };
        let mut routes = self.tls.as_ref()?.routes.iter();
        self.groups.get(&Some(routes.position(|candidate| std::ptr::eq(candidate, route))?))
    }

    /// The pools of the rule, its routes and their mirrors. An upstream appears once for each use.
    pub fn pool_uses(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let routes = self.http.iter().flat_map(|http| http.routes());
        let route_pools = routes.flat_map(|route| route.parts.all_pools());
        let groups = self.groups.values().flat_map(Groups::all).map(|(_, pool)| pool);
        let own = [&self.pool].into_iter().chain(groups);
        own.chain(self.tls_pools.iter().flatten()).chain(route_pools)
    }

    /// Whether the rule has a listener for connections with `scheme`.
    pub(crate) fn accepts_scheme(&self, scheme: Scheme) -> bool {
        match scheme {
            Scheme::Http => self.plan.tls.is_none() || self.plan.plaintext.is_some(),
            Scheme::Https => self.plan.tls.is_some(),
        }
    }

    /// The scheme of the connections to the rule's listener on `address`.
    fn scheme_on(&self, address: ListenAddr) -> Scheme {
        if self.plan.uses_tls_on(address.0) { Scheme::Https } else { Scheme::Http }
    }

    /// Whether the connections that `previous` accepted suit this rule's use of PROXY headers.
    /// Headers for backends are built during the handshake, and cannot be added later.
    pub(crate) fn accepts_proxy_protocol_of(&self, previous: &Rule) -> bool {
        self.plan.proxy_from.is_some() == previous.plan.proxy_from.is_some()
            && (previous.sends_proxy_header() || !self.sends_proxy_header())
    }

    /// Whether any HTTP route sends a PROXY header to its backends.
    fn sends_proxy_header(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.sends_proxy_header())
    }

    /// Whether this rule can serve the HTTP connections that `previous` accepted.
    ///
    /// A handshake cannot be repeated, so the rule must not require anything new from it. For example,
    /// new routes or a renewed server certificate keep the connections. A new client CA or minimum
    /// TLS version does not, and neither does starting to forward client certificates.
    pub fn can_succeed(&self, previous: &Rule) -> bool {
        // An open connection stays counted in the statistics of the rule that accepted it.
        Arc::ptr_eq(&self.stats, &previous.stats)
            && self.plan.name == previous.plan.name
            && self.http.is_some()
            && self.plan.tls.is_some() == previous.plan.tls.is_some()
            && self.accepts_proxy_protocol_of(previous)
            && (previous.forwards_client_cert() || !self.forwards_client_cert())
            && client_requirements(&self.plan) == client_requirements(&previous.plan)
    }

    /// Whether this rule can take a TCP connection that has finished its handshake under `previous`.
    pub(crate) fn can_continue(&self, previous: &Rule) -> bool {
        self.http.is_none() && self.plan.tls == previous.plan.tls
    }

    /// Whether backends receive the client's certificate in a header.
    pub(crate) fn forwards_client_cert(&self) -> bool {
        self.plan.http.as_ref().is_some_and(|http| http.options.forwards_client_cert)
    }

    /// The distinct pools of the rule's forward-auth services.
    pub fn authorities(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let routes = self.http.iter().flat_map(|http| http.routes());
        distinct(routes.filter_map(|route| route.parts.auth.as_ref()?.pool()))
    }
}

/// The runtime TLS state of a rule.
#[derive(Debug)]
pub struct RuleTls {
    /// `None` for TLS passthrough.
    pub terminator: Option<Terminator>,
    /// The timeout for the ClientHello and the rest of the handshake together.
    pub handshake_timeout: Duration,
    /// Routes by SNI name and ALPN protocol.
    pub routes: Vec<TlsRoute>,
}

impl RuleTls {
    /// Builds the TLS state for `plan`, with `tickets` for session resumption.
    ///
    /// # Errors
    /// rustls rejects the settings.
    pub fn new(plan: &TlsPlan, tickets: Arc<dyn ProducesTickets>) -> Result<RuleTls, SetupError> {
        RuleTls::with_cipher_suites(plan, &CipherSuites::default(), tickets)
    }

    /// Whether clients that do not use TLS have a route.
    pub(crate) fn routes_plaintext(&self) -> bool {
        self.terminator.is_none() && self.routes.iter().any(TlsRoute::is_for_plaintext)
    }

    /// Like [`RuleTls::new`], but accepts only `suites`.
    pub fn with_cipher_suites(
        plan: &TlsPlan,
        suites: &CipherSuites,
        tickets: Arc<dyn ProducesTickets>,
    ) -> Result<RuleTls, SetupError> {
        let terminator = match &plan.mode {
            TlsMode::Passthrough => None,
            TlsMode::Terminate(plan) => {
                Some(Terminator::with_cipher_suites(plan, suites, tickets)?)
            }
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

/// All rules at one point in time, published atomically.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// In configuration order.
    pub rules: Vec<Arc<Rule>>,
    /// The rule of each TCP listener.
    pub by_listener: HashMap<ListenAddr, Arc<Rule>>,
    /// The rule of each UDP listener.
    pub by_udp_listener: HashMap<ListenAddr, Arc<Rule>>,
    /// The `tcp` section. Only [`TcpOptions::max_handshakes`] is read from here.
    pub tcp: TcpOptions,
    /// The access log, if it is enabled.
    pub access_log: Option<Arc<AccessLog>>,
    /// The separate logs of routes, by their ID in [`RouteLog::Separate`].
    pub route_logs: HashMap<u64, Arc<AccessLog>>,
    /// The added fields and masked values. They apply to `tidegate tail` even if the log is disabled.
    pub log_options: Arc<LogOptions>,
    /// Clients that are banned from all rules.
    pub bans: View<Bans>,
    /// Set if requests are traced.
    pub tracer: Option<Box<Tracer>>,
    /// Caches the result of [`Snapshot::idle_pools`]. `rules` must not change once it is set.
    pub idle_pools_cache: OnceLock<IdlePools>,
}

impl Snapshot {
    /// A snapshot without rules.
    pub fn empty() -> Self {
        Snapshot::default()
    }

    /// A snapshot that serves each rule on its configured listen addresses.
    pub fn new(rules: Vec<Arc<Rule>>, tcp: TcpOptions, access_log: Option<Arc<AccessLog>>) -> Self {
        let (by_udp_listener, by_listener) = rules
            .iter()
            .flat_map(|rule| {
                rule.plan.all_listeners().map(|addr| (ListenAddr(addr), Arc::clone(rule)))
            })
            .partition(|(_, rule)| rule.plan.udp.is_some());
        let log_options =
            access_log.as_ref().map(|log| Arc::clone(log.options())).unwrap_or_default();
        Snapshot {
            rules,
            by_listener,
            by_udp_listener,
            tcp,
            access_log,
            log_options,
            ..Snapshot::default()
        }
    }

    /// The node's access log and the logs of routes.
    pub fn access_logs(&self) -> impl Iterator<Item = &Arc<AccessLog>> {
        self.access_log.iter().chain(self.route_logs.values())
    }

    /// The log for a request whose route, if it has one, has this `setting`.
    #[inline]
    pub(crate) fn access_log_for(&self, setting: Option<&RouteLog>) -> Option<&Arc<AccessLog>> {
        match setting {
            None | Some(RouteLog::Node) => self.access_log.as_ref(),
            Some(RouteLog::Off) => None,
            // A reload may have closed the log while the request was in flight.
            Some(RouteLog::Separate { id, .. }) => {
                self.route_logs.get(id).or(self.access_log.as_ref())
            }
        }
    }

    /// The current version of `rule`, for the next request on a connection to `address` with
    /// `scheme`. Returns `None` if the address now has another scheme, another rule or no rule, or if
    /// the handshake requirements have changed. The client must then reconnect.
    pub fn successor(
        &self,
        rule: &Arc<Rule>,
        address: ListenAddr,
        scheme: Scheme,
    ) -> Option<&Arc<Rule>> {
        // Fast path: this runs for every request, and usually nothing has changed.
        if let Some(current) = self.rules.iter().take(8).find(|current| Arc::ptr_eq(current, rule))
        {
            return Some(current);
        }
        let current = self.by_listener.get(&address)?;
        let is_suitable = Arc::ptr_eq(current, rule)
            || current.scheme_on(address) == scheme && current.can_succeed(rule);
        is_suitable.then_some(current)
    }

    /// Whether reloading to `next` forces connected HTTP clients to reconnect, because their rule was
    /// removed from an address or has different handshake requirements.
    pub fn abandons_clients(&self, next: &Snapshot) -> bool {
        for rule in self.rules.iter().filter(|rule| rule.http.is_some()) {
            for address in rule.plan.all_listeners().map(ListenAddr) {
                if next.successor(rule, address, rule.scheme_on(address)).is_none() {
                    return true;
                }
            }
        }
        false
    }

    /// The distinct pools of all rules and routes.
    pub fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        distinct(self.rules.iter().flat_map(|rule| rule.pool_uses()).map(Pool::base))
    }

    /// The pools that use one backend at a time.
    pub fn active_standby_pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        self.pools().filter(|pool| pool.plan().active_standby)
    }

    /// The idle pools of all rules, which are computed on first use.
    pub fn idle_pools(&self) -> &IdlePools {
        self.idle_pools_cache
            .get_or_init(|| IdlePools::of(self.rules.iter().map(|rule| &*rule.plan)))
    }

    /// The rule called `name`.
    pub fn rule(&self, name: &tidegate_base::common::RuleName) -> Option<&Arc<Rule>> {
        self.rules.iter().find(|rule| rule.plan.name == *name)
    }
}

/// The conditions that a client's TLS handshake must meet.
#[derive(PartialEq)]
struct ClientRequirements<'a> {
    certificates: Option<&'a ClientsPlan>,
    min_version: TlsVersion,
}

/// Returns `None` if the rule does not terminate TLS.
fn client_requirements(plan: &RuleSpec) -> Option<ClientRequirements<'_>> {
    match &plan.tls.as_ref()?.mode {
        TlsMode::Terminate(plan) => Some(ClientRequirements {
            certificates: plan.clients.as_ref(),
            min_version: plan.min_version,
        }),
        TlsMode::Passthrough => None,
    }
}

fn distinct<'a>(pools: impl Iterator<Item = &'a Arc<Pool>>) -> impl Iterator<Item = &'a Arc<Pool>> {
    let mut seen = HashSet::new();
    pools.filter(move |pool| seen.insert(Arc::as_ptr(pool).addr()))
}
