//! Configures and starts a [`Balancer`].

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{Endpoint, LimitId, Ratio, RuleName, time};
use tidegate_base::health::{CheckPlan, LocalVerdicts, NoVotes, OutlierPlan};
use tidegate_limits::{
    Action, Algorithm, ClientPacers, IPV6_PREFIX, LimitKey, LimitPlan, LimitScope, Limiter,
    MAX_KEYS, Quota, Rates, Sharing,
};
use tidegate_net::Resolver;
use tidegate_net::resolver::ResolveError;
use tidegate_proxy::upstream::{Pool, PoolDeps, PoolPlan, QueuePlan};
use tokio::runtime::Handle;

use super::Balancer;
use crate::upstream::BackendPlan;

/// Configures a [`Balancer`].
#[derive(Clone, Debug)]
pub struct BalancerBuilder {
    pool: PoolPlan,
    /// Tokens per second, and the burst size.
    rate: Option<(f64, f64)>,
    client_bandwidth: Rates,
    idle_timeout: Duration,
}

/// Why a balancer cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// There is no Tokio runtime to run the health checks.
    #[error("no Tokio runtime; start the balancer from within a runtime")]
    NoRuntime,
    /// No backend was given.
    #[error("no backends; add at least one")]
    NoBackend,
    /// A backend was listed twice.
    #[error("backend `{0}` is listed twice")]
    Twice(Endpoint),
    /// A backend has port 0.
    #[error("backend `{0}` has port 0")]
    NoPort(Endpoint),
    /// The rate limit is invalid.
    #[error(
        "invalid rate limit (rate {rate}, burst {burst}); the rate must be above 0 and the burst 1 or \
         more"
    )]
    NoQuota {
        /// The given rate.
        rate: f64,
        /// The given burst.
        burst: f64,
    },
    /// The DNS resolver cannot be set up.
    #[error(transparent)]
    Resolver(#[from] ResolveError),
}

impl Default for BalancerBuilder {
    /// Least connections, TCP checks every 3 s, three connection attempts of 2 s each, an idle
    /// timeout of 10 minutes, and no limits.
    fn default() -> Self {
        BalancerBuilder {
            pool: PoolPlan { policy: Policy::LeastConnections, ..PoolPlan::new("balancer") },
            rate: None,
            client_bandwidth: Rates::default(),
            idle_timeout: Duration::from_secs(600),
        }
    }
}

impl BalancerBuilder {
    /// Sets the name used in logs.
    pub fn name(mut self, name: &str) -> Self {
        self.pool.rule = RuleName::from(name);
        self
    }

    /// Adds a backend: an address, an [`Endpoint`] whose name is resolved periodically, or a
    /// [`BackendPlan`] with its own weight, connection limit or TLS.
    pub fn backend(mut self, backend: impl Into<BackendPlan>) -> Self {
        self.pool.backends.push(backend.into().to_internal());
        self
    }

    /// Adds several backends.
    pub fn backends<B>(mut self, backends: impl IntoIterator<Item = B>) -> Self
    where
        B: Into<BackendPlan>,
    {
        self.pool.backends.extend(backends.into_iter().map(|backend| backend.into().to_internal()));
        self
    }

    /// Sets the load balancing algorithm. Consistent hashing uses the client's IP address.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.pool.policy = policy;
        self
    }

    /// Sets the health check. A `kind` of `None` disables checks.
    pub fn health_check(mut self, check: CheckPlan) -> Self {
        self.pool.check = check;
        self
    }

    /// Configures outlier ejection. Setting `failures` to 0 disables it.
    pub fn outlier(mut self, outlier: OutlierPlan) -> Self {
        self.pool.outlier = outlier;
        self
    }

    /// Sets the healthy share below which all backends are used. 0 disables panic mode.
    pub fn panic_threshold(mut self, share: Ratio) -> Self {
        self.pool.panic_threshold = share;
        self
    }

    /// Sets the timeout of one connection attempt.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.pool.connect_timeout = timeout;
        self
    }

    /// Sets the maximum number of backends tried for one connection.
    pub fn connect_attempts(mut self, attempts: NonZeroU32) -> Self {
        self.pool.connect_attempts = attempts.get();
        self
    }

    /// Limits the concurrent connections per backend.
    pub fn backend_connection_limit(mut self, max: NonZeroU32) -> Self {
        self.pool.connection_limit = Some(max);
        self
    }

    /// Queues clients while all backends are full.
    pub fn queue(mut self, queue: QueuePlan) -> Self {
        self.pool.queue = queue;
        self
    }

    /// Limits new connections per client ID with a token bucket that refills at `per_second` and
    /// holds up to `burst` tokens. Connections over the limit are rejected.
    pub fn rate_limit(mut self, per_second: f64, burst: f64) -> Self {
        self.rate = Some((per_second, burst));
        self
    }

    /// Limits the bytes per second across all connections of one client ID.
    pub fn client_bandwidth(mut self, rates: Rates) -> Self {
        self.client_bandwidth = rates;
        self
    }

    /// Limits the bytes per second across all connections to one backend.
    pub fn backend_bandwidth(mut self, rates: Rates) -> Self {
        self.pool.bandwidth = rates;
        self
    }

    /// Closes connections that transfer nothing in either direction for this long. Zero disables
    /// it.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = timeout;
        self
    }

    /// Starts the balancer and its health checks on the current Tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]: the settings are invalid, or there is no runtime.
    pub fn start(self) -> Result<Balancer, StartError> {
        Handle::try_current().map_err(|_| StartError::NoRuntime)?;
        self.validate_backends()?;
        let limiter = self.build_limiter()?.map(Arc::new);
        let BalancerBuilder { pool, client_bandwidth: rates, idle_timeout, .. } = self;
        let deps = PoolDeps {
            resolver: Resolver::from_system()?,
            discovery: None,
            verdicts: Arc::new(LocalVerdicts::default()),
            peers: Arc::new(NoVotes),
            permits: Arc::default(),
            shared_pacers: Arc::default(),
            loads: Arc::default(),
            circuits: Arc::default(),
            events: EventSink::default(),
        };
        let has_bandwidth_limit = rates.upload.is_some() || rates.download.is_some();
        Ok(Balancer {
            // The seed's upper 32 bits are zero, so round robin starts with the first backend.
            pool: Pool::start(pool, deps, None, rand::random::<u32>().into()),
            limiter,
            pacers: has_bandwidth_limit.then(|| Arc::new(ClientPacers::new(rates, IPV6_PREFIX))),
            idle_timeout,
            lingering: AtomicU32::new(0),
        })
    }

    fn validate_backends(&self) -> Result<(), StartError> {
        let mut addresses: Vec<_> =
            self.pool.backends.iter().map(|backend| &backend.address).collect();
        if addresses.is_empty() {
            return Err(StartError::NoBackend);
        }
        if let Some(without_port) = addresses.iter().find(|address| address.port == 0) {
            return Err(StartError::NoPort((*without_port).clone()));
        }
        addresses.sort();
        match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(StartError::Twice(pair[0].clone())),
            None => Ok(()),
        }
    }

    fn build_limiter(&self) -> Result<Option<Limiter>, StartError> {
        let Some((rate, burst)) = self.rate else { return Ok(None) };
        let quota = Quota::new(rate, burst).ok_or(StartError::NoQuota { rate, burst })?;
        let plan = LimitPlan {
            id: LimitId::of_rule(&self.pool.rule),
            algorithm: Algorithm::TokenBucket(quota),
            scope: LimitScope::Node,
            key: LimitKey::Identity,
            action: Action::Reject,
            ipv6_prefix: IPV6_PREFIX,
            exempt: Vec::new(),
            shadow: false,
            max_keys: MAX_KEYS,
            sharing: Sharing::default(),
        };
        Ok(Some(Limiter::new(plan, rand::random(), rand::random(), time::now())))
    }
}
