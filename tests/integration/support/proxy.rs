//! A standalone proxy without a node: rules, workers and a listener on an ephemeral port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::drain::DrainSignal;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{
    Draining, ListenAddr, Publisher, RuleName, drain_signal, publish_and_view,
};
use tidegate_base::health::{CheckPlan, LocalVerdicts, NoVotes, OutlierPlan};
use tidegate_limits::{Authorization, CapsPlan, ClientPacers, ConnectionCaps, Limiter, Rates};
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_net::tls::{TicketKeys, TicketSecret, TicketSet};
use tidegate_net::{Resolver, TcpOptions, bind_listeners};
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan, RouteAction};
use tidegate_proxy::upstream::{BackendPlan, Pool, PoolDeps, PoolPlan};
use tidegate_proxy::{
    AccessLog, Authenticator, HttpRule, RouteParts, Rule, RuleCounts, RuleSpec, RuleStats, RuleTls,
    Snapshot, Workers,
};
use tokio::net::TcpStream;

use super::http3_gateway;

const WORKERS: usize = 2;

/// A running proxy with one rule called `web`.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    pub(crate) workers: Workers,
    pub(crate) snapshot: Publisher<Snapshot>,
    pub(crate) stats: Arc<RuleStats>,
    tickets: Arc<TicketKeys>,
    drain: DrainSignal,
}

/// Returns the default test rule, which has no health checks and no limits.
pub(crate) fn plan(backends: &[SocketAddr]) -> RuleSpec {
    let name: RuleName = "web".into();
    RuleSpec {
        name: name.clone(),
        listen: Vec::new(),
        listen_ranges: Vec::new(),
        plaintext: None,
        keep_port: false,
        forwarding: Default::default(),
        pool: PoolPlan {
            backends: backends.iter().map(|address| BackendPlan::new(*address)).collect(),
            check: CheckPlan { kind: None, ..CheckPlan::default() },
            outlier: OutlierPlan { failures: 0, ..OutlierPlan::default() },
            ..PoolPlan::new(name)
        },
        idle_timeout: Duration::from_secs(600),
        tls_pools: Vec::new(),
        groups: Default::default(),
        rate_limit: None,
        limit_clients: Default::default(),
        caps: Default::default(),
        bandwidth: Default::default(),
        access: Default::default(),
        proxy_from: None,
        tls: None,
        strict_sni: false,
        cipher_suites: Default::default(),
        acme_names: Vec::new(),
        has_self_signed_default: false,
        route_certificate_count: 0,
        acme_on_demand: false,
        authorization: None,
        http: None,
        udp: None,
        rates: Default::default(),
    }
}

fn listen_on(plan: &mut RuleSpec, address: SocketAddr) {
    plan.listen = vec![address];
    plan.listen_ranges = vec![address.into()];
}

/// Session ticket keys, as on a standalone node.
fn ticket_keys() -> Arc<TicketKeys> {
    let secret = TicketSecret::new(0, [7; 32]);
    let keys = TicketKeys::new();
    let primary_id = Some(secret.id);
    keys.publish(TicketSet {
        secrets: vec![secret],
        sealing: primary_id,
        since_ms: 0,
        shared: false,
    });
    keys
}

/// Builds the runtime rule for `plan` and starts its pools.
fn build_rule(plan: RuleSpec, stats: Arc<RuleStats>, tickets: &Arc<TicketKeys>) -> Arc<Rule> {
    let now = std::time::Instant::now();
    let pool_deps = PoolDeps {
        resolver: Resolver::from_system().unwrap(),
        discovery: None,
        verdicts: Arc::new(LocalVerdicts::default()),
        loads: Arc::default(),
        circuits: Arc::default(),
        peers: Arc::new(NoVotes),
        permits: Arc::default(),
        shared_pacers: Arc::default(),
        events: EventSink::default(),
    };
    let client_pacers = |client: Rates| {
        let limited = client.upload.is_some() || client.download.is_some();
        limited.then(|| Arc::new(ClientPacers::new(client, 64)))
    };
    let caps = plan.caps;
    let start_pool = |plan: &PoolPlan| Pool::start(plan.clone(), pool_deps.clone(), None, 1);
    let pool = start_pool(&plan.pool);
    Arc::new(Rule {
        http: plan.http.as_ref().map(|http| {
            let pools = |action: &RouteAction| match action {
                RouteAction::Forward(groups) => {
                    groups.iter().map(|group| start_pool(&group.pool)).collect()
                }
                _ => Vec::new(),
            };
            let passwords = Arc::default();
            let auth = |options: &HttpOptions| {
                let plan = options.auth.as_ref()?;
                let jwt = (&Arc::default(), &Arc::default());
                Some(Authenticator::new(
                    Arc::clone(plan),
                    &passwords,
                    jwt,
                    &Arc::default(),
                    &Arc::default(),
                    [],
                    start_pool,
                ))
            };
            let parts = |pools| RouteParts { pools, ..Default::default() };
            let default_route = (!plan.pool.backends.is_empty()).then(|| RouteParts {
                auth: auth(&http.options),
                ..parts(vec![Arc::clone(&pool)])
            });
            let routes = http.routes.iter().map(|route| RouteParts {
                client_pacers: client_pacers(route.bandwidth.client),
                caps: (route.caps != CapsPlan::default())
                    .then(|| Arc::new(ConnectionCaps::new(route.caps, 64).with_queue(route.queue))),
                auth: auth(&route.options),
                ..parts(pools(&route.action))
            });
            let routes = routes.collect();
            Arc::new(HttpRule::new(http, default_route, routes, None).unwrap())
        }),
        pool,
        tls_pools: Vec::new(),
        groups: Default::default(),
        access: plan.access.clone(),
        caps: (caps.per_client.is_some() || caps.total.is_some())
            .then(|| Arc::new(ConnectionCaps::new(caps, 64))),
        limiter: plan.rate_limit.clone().map(|plan| Arc::new(Limiter::new(plan, 1, 2, now))),
        client_pacers: client_pacers(plan.bandwidth.client),
        tls: plan.tls.as_ref().map(|tls| {
            // All rules in a test share one ticket context, so that a ticket mismatch cannot mask a
            // missing check on resumed sessions.
            Arc::new(RuleTls::new(tls, tickets.ticketer(b"web")).unwrap())
        }),
        authorization: plan.authorization.as_ref().map(|plan| Arc::new(Authorization::new(plan))),
        stats,
        plan: Arc::new(plan),
    })
}

impl Proxy {
    /// Starts a proxy for `backends` with the default rule.
    pub(crate) async fn for_backends(backends: &[SocketAddr]) -> Proxy {
        Proxy::start(plan(backends)).await
    }

    pub(crate) async fn start(plan: RuleSpec) -> Proxy {
        Proxy::with_options(plan, TcpOptions::default(), None).await
    }

    /// Starts a proxy for `plan` on an ephemeral loopback port, with these socket options and this
    /// access log.
    pub(crate) async fn with_options(
        mut plan: RuleSpec,
        tcp: TcpOptions,
        access_log: Option<Arc<AccessLog>>,
    ) -> Proxy {
        http3_gateway::adapt_plan(&mut plan);
        let http3 = http3_gateway::has_http3(&plan);
        // The UDP port with the number of a free TCP port may be in use.
        let bind = |_| {
            let sockets = bind_listeners("127.0.0.1:0".parse().unwrap(), WORKERS, &tcp).unwrap();
            let address = sockets[0].local_addr().unwrap();
            let group = http3.then(|| SocketRegistry::default().bind_udp_group(address, WORKERS));
            Some((address, sockets, group.transpose().ok()?.map(Arc::new)))
        };
        let (address, sockets, udp_group) = (0..100).find_map(bind).expect("no free UDP port");
        listen_on(&mut plan, address);
        let stats = Arc::new(RuleStats::default());
        let tickets = ticket_keys();
        let rule = build_rule(plan, Arc::clone(&stats), &tickets);
        rule.pool.first_checks().await;
        let (snapshot, view) = publish_and_view(Snapshot::new(vec![rule], tcp, access_log));
        let (drain, drain_watch) = drain_signal();
        let workers = Workers::start(WORKERS, view, drain_watch).unwrap();
        workers.listen(ListenAddr(address), sockets);
        if let Some(group) = udp_group {
            workers.listen_quic(ListenAddr(address), &group, &Arc::default()).unwrap();
        }
        Proxy { address, workers, snapshot, stats, tickets, drain }
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        http3_gateway::connect(self.address).await
    }

    pub(crate) fn counts(&self) -> RuleCounts {
        self.stats.counts()
    }

    /// Returns the number of sessions that ended with `reason`.
    pub(crate) fn outcome_count(&self, reason: &str) -> u64 {
        let counts = self.counts();
        counts.outcomes.iter().find(|(label, _)| *label == reason).map_or(0, |(_, count)| *count)
    }

    /// Waits until exactly `count` sessions have ended with `reason`.
    pub(crate) async fn wait_for_outcome(&self, reason: &str, count: u64) {
        let reached = tokio::time::timeout(super::TEST_TIMEOUT, async {
            while self.outcome_count(reason) != count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        let outcomes = || self.counts().outcomes;
        assert!(reached.await.is_ok(), "waited for {count} × {reason}: {:?}", outcomes());
    }

    /// Ends the drain period for live connections.
    pub(crate) fn end_drain(&self) {
        self.drain.advance(Draining::Over);
    }

    /// Replaces the running rule with `plan`, at the same address.
    pub(crate) async fn reload(&self, plan: RuleSpec) {
        self.publish(plan, Arc::clone(&self.stats)).await;
    }

    /// Like [`Proxy::reload`], but the result is a different rule with new statistics.
    pub(crate) async fn replace_rule(&self, plan: RuleSpec) {
        let previous = self.snapshot.current();
        self.publish(plan, Arc::default()).await;
        assert!(previous.abandons_clients(&self.snapshot.current()));
        self.workers.recheck_clients();
    }

    /// Rebuilds the routes of the running rule from `http` and the given parts. The rule keeps its
    /// pool and its statistics, and has no limits, TLS or authorization.
    pub(crate) fn replace_routes(
        &self,
        http: HttpPlan,
        default: RouteParts,
        parts: Vec<RouteParts>,
    ) {
        let snapshot = self.snapshot.current();
        let previous = &snapshot.rules[0];
        let rule = Rule {
            http: Some(Arc::new(HttpRule::new(&http, Some(default), parts, None).unwrap())),
            plan: Arc::new(RuleSpec { http: Some(http), ..RuleSpec::clone(&previous.plan) }),
            pool: Arc::clone(&previous.pool),
            tls_pools: Vec::new(),
            groups: Default::default(),
            access: previous.access.clone(),
            caps: None,
            limiter: None,
            client_pacers: None,
            tls: None,
            authorization: None,
            stats: Arc::clone(&previous.stats),
        };
        self.snapshot.publish(Snapshot::new(vec![Arc::new(rule)], snapshot.tcp, None));
    }

    /// Builds a rule from `plan`, waits for its first health checks, and passes it to the workers.
    async fn publish(&self, mut plan: RuleSpec, stats: Arc<RuleStats>) {
        http3_gateway::adapt_plan(&mut plan);
        listen_on(&mut plan, self.address);
        let rule = build_rule(plan, stats, &self.tickets);
        rule.pool.first_checks().await;
        let previous = self.snapshot.current();
        self.snapshot.publish(Snapshot::new(vec![rule], previous.tcp, previous.access_log.clone()));
    }
}
