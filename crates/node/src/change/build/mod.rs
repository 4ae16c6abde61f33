//! Builds the next snapshot from a plan. Unchanged parts of the previous snapshot are reused with
//! their state.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::Arc;

use super::moves::Move;
use super::usage_ids::EditCache;
use crate::availability::Recheck;
use tidegate_base::auth::api_keys::Revocations;
use tidegate_base::auth::jwt::TokenCache;
use tidegate_base::balance::LoadTable;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::redact::SecretNames;
use tidegate_base::common::{RuleName, time};
use tidegate_base::health::{CircuitTable, LocalVerdicts, VoteSource};
use tidegate_config::Plan;
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::cache::Caches;
use tidegate_http::log_options::LogOptions;
use tidegate_limits::{
    Authorization, BandwidthPlan, CapQueuePlan, CapsPlan, ClientPacers, ClockOrigin,
    ConnectionCaps, IPV6_PREFIX, Limiter, LimiterRegistry, PermitStore, SharedPacers,
};
use tidegate_net::Resolver;
use tidegate_net::tls::{ManagedCertificates, ServedPlan, SetupError, TicketKeys};
use tidegate_proxy::jwt_keys::KeyRegistry;
use tidegate_proxy::plan::http_plan::HttpPlan;
use tidegate_proxy::sessions::Sessions;
use tidegate_proxy::upstream::{
    BackendNames, Checker, Discovery, Pool, PoolDeps, PoolPlan, Predecessor, SharedCarryover,
};
use tidegate_proxy::{
    AccessLog, HttpPlanError, MirrorBudget, PasswordThreads, Rule, RuleSpec, RuleTls, Snapshot,
};
use tokio::sync::Notify;

mod auth;
mod http;
mod limits;
pub(crate) mod offline;
mod pools;
mod route_logs;
mod tickets;

pub(crate) use self::http::add_cache_routes;
use limits::LimitBuilder;
use pools::Pools;

/// Node-wide services that rules are built from. They persist across reloads.
pub(crate) struct RuleDeps {
    pub(crate) resolver: Resolver,
    pub(crate) carryover: SharedCarryover,
    pub(crate) checker: Checker,
    pub(crate) names: BackendNames,
    pub(crate) mirror_budget: Arc<MirrorBudget>,
    pub(crate) verdicts: Arc<LocalVerdicts>,
    pub(crate) votes: Arc<dyn VoteSource>,
    pub(crate) loads: Arc<LoadTable>,
    pub(crate) circuits: Arc<CircuitTable>,
    pub(crate) limiters: Arc<LimiterRegistry>,
    pub(crate) usage_edits: Arc<EditCache>,
    pub(crate) permits: Arc<PermitStore>,
    pub(crate) pacers: Arc<SharedPacers>,
    /// Notified when connections to a backend must be closed.
    pub(crate) close_notify: Arc<Notify>,
    /// The secrets of session tickets.
    pub(crate) tickets: Arc<TicketKeys>,
    /// The certificates from ACME, and the responses to pending challenges.
    pub(crate) managed: Arc<ManagedCertificates>,
    /// The keys of sticky cookies.
    pub(crate) cookie_keys: Arc<CookieKeys>,
    /// The keys and the shared state of sign-in sessions.
    pub(crate) sessions: Arc<Sessions>,
    /// The HTTP caches.
    pub(crate) caches: Arc<Caches>,
    /// The watches of Kubernetes and Consul services.
    pub(crate) discovery: Option<Arc<dyn Discovery>>,
    /// The keys of JWT issuers.
    pub(crate) jwt_keys: Arc<KeyRegistry>,
    /// The keys that keys files have revoked.
    pub(crate) revocations: Arc<Revocations>,
    /// The threads that verify password hashes.
    pub(crate) passwords: Arc<PasswordThreads>,
    /// The verified JWTs of all rules.
    pub(crate) tokens: Arc<TokenCache>,
    /// Equal on every node of the cluster, so that clients hash to the same values. Rate limits have
    /// their own salt, which persists across edits.
    pub(crate) salt: u64,
    /// Private to this node, so that clients cannot force hash collisions.
    pub(crate) secret: u64,
    /// The index at which round robin starts.
    pub(crate) round_robin_start: u32,
    /// Receives backend events.
    pub(crate) events: EventSink,
}

/// Builds the snapshot for `plan`. New pools start their health checks, and old pools keep running
/// until [`close_replaced_pools`], so discarding the new snapshot needs no rollback.
///
/// # Errors
/// The access log cannot be opened, or a rule's TLS or routes are invalid.
pub(crate) fn build_snapshot(
    plan: &Plan,
    previous: &Snapshot,
    moves: &[&Move],
    deps: &RuleDeps,
) -> Result<Snapshot, BuildError> {
    let old_rules = rules_by_name(previous);
    let old = |rule: &RuleSpec| old_rules.get(&rule.name).copied();
    // Do everything that can fail before any pool starts its health checks.
    let tls = plan.rules.iter().map(|rule| build_rule_tls(rule, old(rule), deps));
    let tls = tls.collect::<Result<Vec<_>, _>>()?;
    let log_options = Arc::new(log_options(plan));
    let access_log =
        open_access_log(plan, &log_options, previous).map_err(BuildError::AccessLog)?;
    let route_logs =
        route_logs::open(plan, &log_options, previous).map_err(BuildError::AccessLog)?;
    for rule in &plan.rules {
        if let Some(http) = &rule.http {
            http::validate(http).map_err(|error| http_error(rule, error))?;
        }
    }
    let pools = Pools::build(plan, previous, moves, deps);
    let limits = LimitBuilder::new(plan, previous, deps);
    let rules = plan.rules.specs.iter().zip(tls);
    let rules = rules.map(|(rule, tls)| build_rule(rule, tls, old(rule), &pools, &limits, deps));
    let rules = rules.collect::<Result<_, _>>()?;
    Ok(Snapshot { log_options, route_logs, ..Snapshot::new(rules, plan.tcp, access_log) })
}

pub(crate) fn rules_by_name(snapshot: &Snapshot) -> HashMap<&RuleName, &Arc<Rule>> {
    snapshot.rules.iter().map(|rule| (&rule.plan.name, rule)).collect()
}

/// An error in building a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The access log.
    #[error(
        "cannot open the access log: {0}; its directory must exist and be writable by the \
         node's user"
    )]
    AccessLog(io::Error),
    /// A rule's routes.
    #[error("rule {rule}: {error}")]
    Http {
        /// The rule.
        rule: RuleName,
        /// The cause.
        error: HttpPlanError,
    },
    /// A rule's TLS.
    #[error("rule {rule}: {error}")]
    Tls {
        /// The rule.
        rule: RuleName,
        /// The cause.
        error: SetupError,
    },
}

fn http_error(rule: &RuleSpec, error: HttpPlanError) -> BuildError {
    BuildError::Http { rule: rule.name.clone(), error }
}

/// Builds the rule's TLS state, or returns `None` if it has no TLS. The previous state is reused if
/// nothing but the certificates has changed.
fn build_rule_tls(
    plan: &RuleSpec,
    old: Option<&Arc<Rule>>,
    deps: &RuleDeps,
) -> Result<Option<Arc<RuleTls>>, BuildError> {
    let Some(tls) = &plan.tls else { return Ok(None) };
    // Certificates are replaced in the running terminator by `install_certificates`.
    let is_reusable = |old: &&Arc<Rule>| {
        old.plan.tls.as_ref().is_some_and(|old| old.eq_ignoring_certificates(tls))
            && old.plan.cipher_suites == plan.cipher_suites
            && old.plan.authorization == plan.authorization
    };
    if let Some(old) = old.filter(is_reusable) {
        return Ok(old.tls.clone());
    }
    let tickets =
        deps.tickets.ticketer(&tickets::context(&plan.name, plan.authorization.as_ref(), tls));
    let rule_tls = RuleTls::with_cipher_suites(tls, &plan.cipher_suites, tickets);
    let mut rule_tls =
        rule_tls.map_err(|error| BuildError::Tls { rule: plan.name.clone(), error })?;
    if let Some(terminator) = &mut rule_tls.terminator {
        terminator.set_managed(Arc::clone(&deps.managed));
    }
    Ok(Some(Arc::new(rule_tls)))
}

/// Puts each rule's certificates and `strict_sni` into its terminator. A terminator may be shared with
/// the running snapshot, so call this only when `next` is about to be published.
pub(crate) fn install_certificates(
    next: &Snapshot,
    fallbacks: &BTreeMap<RuleName, Vec<ServedPlan>>,
) {
    for rule in &next.rules {
        if let Some(terminator) = rule.terminator() {
            let files = rule.plan.certificate_files();
            let fallbacks = fallbacks.get(&rule.plan.name).map(Vec::as_slice).unwrap_or_default();
            // The first managed name is the default of a rule without files.
            let mut managed_names = rule.plan.acme_names.clone();
            if rule.plan.has_self_signed_default {
                managed_names.insert(0, tidegate_acme::DEFAULT_CERTIFICATE_NAME.to_owned());
            }
            let has_default_file = !rule.plan.rule_certificates().is_empty();
            terminator.replace_all_certificates(files, fallbacks, &managed_names, has_default_file);
            terminator.set_strict_sni(rule.plan.strict_sni);
            terminator.set_on_demand(rule.plan.acme_on_demand);
        }
    }
}

/// Builds a rule, reusing each component of its previous version (limits, counters) whose
/// settings are unchanged, so that its state persists across the reload.
fn build_rule(
    plan: &Arc<RuleSpec>,
    tls: Option<Arc<RuleTls>>,
    old: Option<&Arc<Rule>>,
    pools: &Pools<'_>,
    limits: &LimitBuilder<'_>,
    deps: &RuleDeps,
) -> Result<Arc<Rule>, BuildError> {
    if let Some(old) = old
        && !limits.has_new_ids
        && old.plan == *plan
        && pools.keeps_pools_of(old)
        && http::has_mirror_secrets(old, &pools.mirror_secrets)
    {
        return Ok(Arc::clone(old));
    }
    let prefix = ipv6_prefix(plan);
    let http = plan.http.as_ref().map(|http| {
        let built = http::build(plan, http, pools, old.map(|old| &**old), limits, deps);
        let built = built.map(|http| http.with_managed(Arc::clone(&deps.managed)));
        built.map(Arc::new).map_err(|error| http_error(plan, error))
    });
    Ok(Arc::new(Rule {
        pool: pools.get(&plan.pool),
        tls_pools: plan
            .tls_pools
            .iter()
            .map(|pool| pool.as_ref().map(|pool| pools.get(pool)))
            .collect(),
        groups: plan.groups.iter().map(|(user, shared)| (*user, pools.groups(shared))).collect(),
        http: http.transpose()?,
        access: plan.access.clone(),
        caps: match old {
            Some(old) if old.plan.caps == plan.caps && same_client_grouping(&old.plan, plan) => {
                old.caps.clone()
            }
            _ => {
                let old = old.and_then(|old| old.caps.as_deref());
                build_caps(plan.caps, CapQueuePlan::default(), prefix, old, deps)
            }
        },
        limiter: limits.connection_limiter(plan, old.map(|old| &*old.plan)),
        client_pacers: match old {
            Some(old) if same_client_bandwidth(&old.plan, plan) => old.client_pacers.clone(),
            _ => build_client_pacers(plan.bandwidth, prefix, deps),
        },
        tls,
        authorization: plan.authorization.as_ref().map(|plan| Arc::new(Authorization::new(plan))),
        stats: old.map(|old| Arc::clone(&old.stats)).unwrap_or_default(),
        plan: Arc::clone(plan),
    }))
}

fn same_client_bandwidth(old: &RuleSpec, new: &RuleSpec) -> bool {
    old.bandwidth.client == new.bandwidth.client
        && old.bandwidth.shared == new.bandwidth.shared
        && same_client_grouping(old, new)
}

/// The current monotonic and wall-clock time.
fn clock_origin() -> ClockOrigin {
    ClockOrigin { at: time::now(), unix_ms: time::unix_ms() }
}

/// The prefix length by which the rule's limits group IPv6 addresses into one client.
fn ipv6_prefix(plan: &RuleSpec) -> u8 {
    plan.rate_limit.as_ref().map_or(IPV6_PREFIX, |limit| limit.ipv6_prefix)
}

/// Whether both plans group addresses into clients in the same way.
fn same_client_grouping(old: &RuleSpec, new: &RuleSpec) -> bool {
    ipv6_prefix(old) == ipv6_prefix(new)
}

/// Starts a backend pool and its health checks. The seed has the round robin start index in
/// its high 32 bits, and random low bits.
fn start_pool<'a>(
    plan: &PoolPlan,
    previous: impl Into<Predecessor<'a>>,
    deps: &RuleDeps,
) -> Arc<Pool> {
    let pool_deps = PoolDeps {
        resolver: deps.resolver.clone(),
        discovery: deps.discovery.clone(),
        verdicts: Arc::clone(&deps.verdicts),
        peers: Arc::clone(&deps.votes),
        permits: Arc::clone(&deps.permits),
        shared_pacers: Arc::clone(&deps.pacers),
        loads: Arc::clone(&deps.loads),
        circuits: Arc::clone(&deps.circuits),
        events: deps.events.clone(),
    };
    let seed = u64::from(deps.round_robin_start) << 32 | u64::from(rand::random::<u32>());
    let (carryover, checker) = (Arc::clone(&deps.carryover), deps.checker.clone());
    let names = deps.names.clone();
    let pool =
        Pool::start_in_node(plan.clone(), carryover, checker, names, pool_deps, previous, seed);
    pool.wake_on_cut(Arc::clone(&deps.close_notify));
    pool
}

/// Builds the per-client and total concurrency limits, carrying over the state of `previous`.
/// Returns `None` if neither limit is configured.
fn build_caps(
    plan: CapsPlan,
    queue: CapQueuePlan,
    ipv6_prefix: u8,
    previous: Option<&ConnectionCaps>,
    deps: &RuleDeps,
) -> Option<Arc<ConnectionCaps>> {
    (plan.per_client.is_some() || plan.total.is_some()).then(|| {
        let caps = match previous {
            Some(previous) => previous.succeed(plan, ipv6_prefix),
            None => ConnectionCaps::new(plan, ipv6_prefix),
        };
        Arc::new(caps.with_queue(queue).with_permits(&deps.permits, deps.salt))
    })
}

/// Builds the per-client bandwidth limiters, shared across the cluster if `plan` requires it.
/// Returns `None` if no per-client rate is configured.
fn build_client_pacers(
    plan: BandwidthPlan,
    ipv6_prefix: u8,
    deps: &RuleDeps,
) -> Option<Arc<ClientPacers>> {
    let rates = plan.client;
    (rates.upload.is_some() || rates.download.is_some()).then(|| {
        let pacers = ClientPacers::new(rates, ipv6_prefix);
        Arc::new(match plan.shared {
            Some(rule) => pacers.with_shared(&deps.pacers, rule, deps.salt),
            None => pacers,
        })
    })
}

/// Returns the access log options, extended to mask every rule's secret headers and query
/// parameters in the logs of all rules. A secret can reach other rules: a CDN sends it with every
/// request, and a client may send its key to a rule that only redirects to HTTPS.
fn log_options(plan: &Plan) -> LogOptions {
    let mut options = plan.access_log_options.clone();
    let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
    let SecretNames { mut headers, parameters, .. } = HttpPlan::all_secret_names(rules);
    headers.retain(|name| options.uses_header(name));
    options.secrets.headers.extend(headers);
    options.secrets.parameters.extend(parameters);
    options
}

fn open_access_log(
    plan: &Plan,
    options: &Arc<LogOptions>,
    previous: &Snapshot,
) -> io::Result<Option<Arc<AccessLog>>> {
    let Some(log) = &plan.access_log else { return Ok(None) };
    Ok(Some(match &previous.access_log {
        Some(open) if open.plan() == log && open.options() == options => Arc::clone(open),
        _ => route_logs::open_log(log, options)?,
    }))
}

/// Waits for the first health check of every new backend in `next`, which takes at most one check
/// timeout. Mirrors are not awaited. An idle pool that gets a weight is checked again, because its
/// backends may have just started or stopped.
pub(crate) async fn wait_for_first_checks(next: &Snapshot, previous: &Snapshot) {
    let woken = Vec::from_iter(
        next.pools().filter(|pool| pool.is_idle() && !next.idle_pools().contains(pool)),
    );
    let recheck = Recheck::start(woken, time::now());
    // The checks already run concurrently, so awaiting them in sequence adds no time.
    for pool in pools_only_in(next, previous).into_iter().filter(|pool| !pool.plan().is_mirror) {
        pool.first_checks().await;
    }
    recheck.finish().await;
}

/// Stops the health checks of pools that `next` no longer uses.
pub(crate) fn close_replaced_pools(next: &Snapshot, previous: &Snapshot) {
    for pool in pools_only_in(previous, next) {
        pool.close();
    }
}

fn pools_only_in<'a>(snapshot: &'a Snapshot, excluded: &'a Snapshot) -> Vec<&'a Arc<Pool>> {
    let excluded: HashSet<_> = excluded.pools().map(Arc::as_ptr).collect();
    snapshot.pools().filter(|pool| !excluded.contains(&Arc::as_ptr(pool))).collect()
}

/// All limiters of `snapshot`, for the registry that the cluster reads.
pub(crate) fn limiters(snapshot: &Snapshot) -> Vec<Arc<Limiter>> {
    let connection_limiters = snapshot.rules.iter().filter_map(|rule| rule.limiter.as_ref());
    let http = snapshot.rules.iter().filter_map(|rule| rule.http.as_ref());
    let request_limiters = http.flat_map(|http| http.limits()).flat_map(|limit| limit.limiters());
    connection_limiters.chain(request_limiters).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidegate_limits::{AuthorizationPlan, Permission};

    use super::offline::rule_deps;
    use super::*;

    fn plan(prefix: u8) -> Plan {
        let text = format!(
            "rules:
  - listen: \"127.0.0.1:8001\"
    backends: [\"127.0.0.1:8002\"]
    connection_limit: {{ per_client: 1 }}
    bandwidth_limit: {{ client: {{ upload_per_sec: 1KiB }} }}
    rate_limit: {{ requests_per_second: 1, ipv6_prefix: {prefix} }}
"
        );
        tidegate_config::parse(&text, "lb.yaml", Path::new("")).unwrap().plan
    }

    /// Queued connections were authorized under the old rules, so an authorization change must
    /// replace a pool that has a queue. A pool without a queue (size 0) is reused.
    #[tokio::test]
    async fn authorization_change_replaces_pool_with_queue() {
        let deps = rule_deps();
        let rules = AuthorizationPlan { default: Permission::Deny, rules: Vec::new() };
        for (size, replaced) in [(0, false), (8, true)] {
            let mut plan = plan(64);
            plan.rules[0].pool.queue.size = size;
            let first = build_snapshot(&plan, &Snapshot::empty(), &[], &deps).unwrap();
            let is_reused =
                |next: &Snapshot| Arc::ptr_eq(&first.rules[0].pool, &next.rules[0].pool);
            plan.rules[0].idle_timeout *= 2;
            assert!(is_reused(&build_snapshot(&plan, &first, &[], &deps).unwrap()));
            plan.rules[0].authorization = Some(rules.clone());
            assert_eq!(is_reused(&build_snapshot(&plan, &first, &[], &deps).unwrap()), !replaced);
        }
    }

    #[tokio::test]
    async fn a_change_in_filter_settings_rebuilds_the_rule_and_keeps_its_pool() {
        let text = "rules: [{ listen: \"127.0.0.1:8001\", protocol: http, \
                    backends: [\"127.0.0.1:8002\"] }]";
        let (mut plan, deps) =
            (tidegate_config::parse(text, "lb.yaml", Path::new("")).unwrap().plan, rule_deps());
        let first = build_snapshot(&plan, &Snapshot::empty(), &[], &deps).unwrap();
        assert!(Arc::ptr_eq(
            &first.rules[0],
            &build_snapshot(&plan, &first, &[], &deps).unwrap().rules[0]
        ));
        plan.rules[0].http.as_mut().unwrap().update_options(|options| options.request_buffer = 1);
        let next = build_snapshot(&plan, &first, &[], &deps).unwrap();
        assert!(!Arc::ptr_eq(&first.rules[0], &next.rules[0]));
        assert!(Arc::ptr_eq(&first.rules[0].pool, &next.rules[0].pool));
    }

    #[tokio::test]
    async fn running_rule_shares_its_spec_with_the_plan_across_reloads() {
        let text = "rules: [{ listen: \"127.0.0.1:8001\", protocol: http, \
                    routes: [{ respond: 200 }] }]";
        let load = || tidegate_config::parse(text, "lb.yaml", Path::new("")).unwrap().plan;
        let (plan, mut reloaded) = (load(), load());
        let running = build_snapshot(&plan, &Snapshot::empty(), &[], &rule_deps()).unwrap();
        reloaded.share_unchanged_rules(&plan);
        assert!(Arc::ptr_eq(&running.rules[0].plan, &reloaded.rules.specs[0]));
        for plan in [plan.reload_material().0, plan] {
            let http = plan.rules[0].http.as_ref().unwrap();
            assert!(Arc::ptr_eq(&http.options, &http.routes[0].options));
        }
    }

    #[tokio::test]
    async fn certificate_renewal_reuses_terminator() {
        use tidegate_net::tls::testing::{presented_certificate, write_self_signed};

        let (deps, dir) = (rule_deps(), tempfile::tempdir().unwrap());
        let issue_certificate = |min_version: &str| {
            let der = write_self_signed(dir.path(), &["a.test"]);
            let text = format!(
                "rules:
  - listen: \"127.0.0.1:8001\"
    backends: [\"127.0.0.1:8002\"]
    tls: {{ cert: cert.pem, key: key.pem, min_version: \"{min_version}\" }}
"
            );
            (tidegate_config::parse(&text, "lb.yaml", dir.path()).unwrap().plan, der)
        };
        let tls = |snapshot: &Snapshot| snapshot.rules[0].tls.clone().unwrap();
        let ((plan, old), (renewed, new)) = (issue_certificate("1.2"), issue_certificate("1.2"));
        let first = build_snapshot(&plan, &Snapshot::empty(), &[], &deps).unwrap();
        let next = build_snapshot(&renewed, &first, &[], &deps).unwrap();
        let running = tls(&first);
        assert!(Arc::ptr_eq(&running, &tls(&next)));

        let terminator = running.terminator.as_ref().unwrap();
        assert_eq!(presented_certificate(terminator, "a.test").await, old);
        install_certificates(&next, &BTreeMap::new());
        assert_eq!(presented_certificate(terminator, "a.test").await, new);

        let stricter = build_snapshot(&issue_certificate("1.3").0, &next, &[], &deps).unwrap();
        assert!(!Arc::ptr_eq(&running, &tls(&stricter)));
    }

    #[tokio::test]
    async fn client_counters_reset_only_when_the_ipv6_prefix_changes() {
        let deps = rule_deps();
        let first = build_snapshot(&plan(64), &Snapshot::empty(), &[], &deps).unwrap();
        let is_reused = |next: &Snapshot| {
            let (old, new) = (&first.rules[0], &next.rules[0]);
            let caps = old.caps.as_ref().zip(new.caps.as_ref()).unwrap();
            let pacers = old.client_pacers.as_ref().zip(new.client_pacers.as_ref()).unwrap();
            (Arc::ptr_eq(caps.0, caps.1), Arc::ptr_eq(pacers.0, pacers.1))
        };
        let mut other = plan(64);
        other.rules[0].idle_timeout *= 2;
        assert_eq!(is_reused(&build_snapshot(&other, &first, &[], &deps).unwrap()), (true, true));
        assert_eq!(
            is_reused(&build_snapshot(&plan(48), &first, &[], &deps).unwrap()),
            (false, false)
        );
    }
}
