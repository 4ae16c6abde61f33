//! A backend of one pool that receives check results, and the settings that identify its check.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::BackendSocket;
use tidegate_base::health::failover::CheckScope;
use tidegate_base::health::{CheckKind, DatagramCheck, Password};
use tidegate_net::HeaderVersion;
use tidegate_net::tls::{OriginatePlan, Originator};

use crate::upstream::backend::PoolBackend;
use crate::upstream::health_checks::check::{
    CheckOutcome, CheckState, CheckTarget, datagram_failure, run_datagram_check,
};
use crate::upstream::passive_health::delivery::REFUSED_DELAY;
use crate::upstream::plan::{BackendProtocol, CheckRequest, CheckTls, PoolPlan};

/// A pool whose backends are checked.
pub(in crate::upstream) trait CheckedPool: Send + Sync {
    fn plan(&self) -> &PoolPlan;

    /// The TLS client for the checks of `backend`, if they use TLS. Must not lock the pool.
    fn check_originator(
        &self,
        backend: &PoolBackend,
        protocol: BackendProtocol,
    ) -> Option<Arc<Originator>>;

    /// Whether other nodes check the backend at `address`.
    fn is_delegated(&self, address: &BackendSocket) -> bool;

    /// Applies the peers' current votes.
    fn poll_votes(&self, now: Instant);

    /// Applies the outcome of a health check that ran for `elapsed`.
    fn apply_check(
        &self,
        address: &BackendSocket,
        outcome: CheckOutcome,
        elapsed: Duration,
        now: Instant,
    );
}

/// The results that a subscriber needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::upstream) enum Demand {
    /// One result per interval, unless other nodes check the backend.
    Periodic,
    /// A result as soon as possible. A check in flight is sufficient.
    NextResult,
    /// A result as soon as possible, from a check that has not started yet.
    NewCheck,
}

#[derive(Clone)]
pub(in crate::upstream) struct Subscriber {
    pub(in crate::upstream) pool: Arc<dyn CheckedPool>,
    pub(in crate::upstream) backend: Arc<PoolBackend>,
    pub(in crate::upstream) demand: Demand,
}

/// Everything that affects a check's timing or result. Equal settings share one check.
#[derive(PartialEq)]
pub(super) struct CheckSettings<'a> {
    address: BackendSocket,
    kind: Option<&'a CheckKind>,
    datagram: Option<&'a DatagramCheck>,
    request: Option<&'a CheckRequest>,
    queries_role: bool,
    mysql_password: Option<&'a Password>,
    interval: Duration,
    timeout: Duration,
    /// The default `Host` header; empty if the check does not use the backend's name.
    name: String,
    tls: Option<&'a Arc<OriginatePlan>>,
    send_proxy: Option<HeaderVersion>,
    protocol: BackendProtocol,
}

impl Subscriber {
    /// Classifies the check by what its result shows about the port that serves client traffic.
    pub(in crate::upstream) fn scope(&self) -> CheckScope {
        let CheckSettings { kind, tls, address, .. } = self.settings();
        if address != *self.address() {
            return CheckScope::OtherPort;
        }
        CheckScope::of_traffic_port(kind, tls.is_some())
    }

    /// The backend's address for client traffic.
    pub(super) fn address(&self) -> &BackendSocket {
        &self.backend.counters.address
    }

    /// Whether the pool needs results from this node. Locks the pool.
    pub(super) fn is_active(&self) -> bool {
        self.demand != Demand::Periodic || !self.pool.is_delegated(self.address())
    }

    /// The effective settings of this backend's health check. Settings that the check does not use
    /// get fixed values, so that more pools can share one check.
    pub(super) fn settings(&self) -> CheckSettings<'_> {
        let plan = self.pool.plan();
        let kind = plan.check.kind.as_ref();
        // A separate check port inherits no TLS, HTTP version or PROXY header from client traffic.
        let port = plan.check_port(&self.backend.name);
        let tls = match &plan.check_tls {
            _ if plan.datagram_check.is_some() => None,
            CheckTls::Inherited if port.is_none() => self.backend.tls_plan.as_ref(),
            CheckTls::Inherited | CheckTls::Disabled => None,
            CheckTls::Enabled(tls) => Some(tls),
        };
        let uses_protocol = tls.is_some() || matches!(kind, Some(CheckKind::Http { .. }));
        let uses_name = tls.is_some()
            || matches!(
                kind,
                Some(
                    CheckKind::Http { host: None, .. }
                        | CheckKind::Grpc { host: None, .. }
                        | CheckKind::Mysql { .. }
                )
            );
        CheckSettings {
            address: match self.address().tcp().zip(port) {
                Some((address, port)) => BackendSocket::Tcp(SocketAddr::new(address.ip(), port)),
                None => self.address().clone(),
            },
            kind,
            datagram: plan.datagram_check.as_deref(),
            request: plan.check_request.as_deref(),
            queries_role: plan.role.is_some(),
            mysql_password: plan.mysql_password.as_ref(),
            interval: plan.check.interval,
            timeout: plan.check.timeout,
            name: if uses_name { self.default_host() } else { String::new() },
            tls,
            send_proxy: if port.is_none() { plan.send_proxy } else { None },
            protocol: if uses_protocol && port.is_none() {
                plan.protocol
            } else {
                BackendProtocol::Http1
            },
        }
    }

    /// The TLS client for a new check, if the check uses TLS.
    pub(super) fn originator(&self) -> Option<Arc<Originator>> {
        let CheckSettings { tls, protocol, .. } = self.settings();
        tls.and_then(|_| self.pool.check_originator(&self.backend, protocol))
    }

    /// Checks the backend once.
    pub(super) async fn check(
        &self,
        tls: Option<&Originator>,
        state: &mut CheckState,
    ) -> CheckOutcome {
        let plan = self.pool.plan();
        let CheckSettings { address, name, send_proxy, protocol, .. } = self.settings();
        let target = CheckTarget {
            address: &address,
            name: &name,
            tcp: &plan.tcp,
            request: plan.check_request.as_deref(),
            queries_role: plan.role.is_some(),
            mysql_password: plan.mysql_password.as_ref(),
            send_proxy,
            tls,
            protocol,
            kept_socket: None,
        };
        match &plan.datagram_check {
            Some(check) => Box::pin(run_datagram_check(check, target, plan.check.timeout)).await,
            None => state.run(&plan.check, target).await,
        }
    }

    /// Applies the outcome of a check that ran for `elapsed`. A check that relies on ICMP errors also
    /// fails if flows received them, because flows can use up the backend host's ICMP rate limit.
    pub(super) fn deliver(&self, mut outcome: CheckOutcome, elapsed: Duration, now: Instant) {
        let period = elapsed.max(REFUSED_DELAY);
        if matches!(self.pool.plan().datagram_check.as_deref(), Some(DatagramCheck::OpenPort))
            && matches!(outcome, CheckOutcome::Healthy(_))
            && self.settings().address == *self.address()
            && let Some(kind) = self.backend.counters.recent_icmp_error(now, period)
        {
            outcome = datagram_failure(&kind.into());
        }
        self.pool.apply_check(self.address(), outcome, elapsed, now);
    }

    /// The `Host` header of a health check that configures none.
    fn default_host(&self) -> String {
        match (self.backend.name.implied_host(), self.address().tcp()) {
            (Some(host), None) => host,
            (Some(host), Some(address)) => format!("{host}:{}", address.port()),
            (None, _) => self.backend.name.to_string(),
        }
    }
}

impl CheckSettings<'_> {
    /// A hash of the settings that commonly differ between pools.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let server_name = self.tls.map(|tls| &tls.server_name);
        (
            &self.address,
            self.kind,
            self.datagram,
            self.interval,
            self.timeout,
            &self.name,
            server_name,
        )
            .hash(&mut hasher);
        hasher.finish()
    }
}
