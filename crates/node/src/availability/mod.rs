//! Determines whether a route can serve clients, and if not, why.

mod recheck;

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_http::balancing::groups::any_group_available;
use tidegate_proxy::upstream::{
    BackendPlan, BackendState, BackendStatus, Pool, PoolPlan, PoolStatus,
};

pub(crate) use self::recheck::{RECHECK_TIMEOUT, Recheck};
use crate::overrides::backend_overrides::RemovedBackends;
use crate::pool_group::{PoolGroup, can_serve};

/// Maximum number of backends that a cause describes.
const MAX_LISTED_BACKENDS: usize = 3;

/// Ordered from best to worst. The texts describe the cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Availability {
    /// The route has an available backend, or responds without one.
    Serving,
    /// A first health check is pending, which can take a while on a busy host.
    Unknown(String),
    /// No backend is available, or no name has resolved to an address.
    Down(String),
}

/// The pools of one snapshot that were already read. Many routes can share an upstream's pool.
pub(crate) struct PoolSummaries<'a> {
    summaries: HashMap<*const Pool, Summary>,
    removed: RemovedBackends,
    recheck: &'a Recheck,
}

impl<'a> PoolSummaries<'a> {
    pub(crate) fn new(removed: RemovedBackends, recheck: &'a Recheck) -> Self {
        PoolSummaries { summaries: HashMap::new(), removed, recheck }
    }

    pub(crate) fn status(&self, pool: &Pool) -> PoolStatus {
        self.recheck.status(pool)
    }

    /// Evaluates a service that has no backends in `pool`. It is down if an override has removed a
    /// backend that `is_used` selects. Otherwise the service is configured without backends.
    pub(crate) fn emptied(
        &self,
        pool: &Pool,
        is_used: impl Fn(&BackendPlan) -> bool,
    ) -> Option<Availability> {
        let removed = self.removed.get(&pool.plan().rule)?.iter();
        let address = removed.filter(|plan| is_used(plan)).map(|plan| &plan.address).min()?;
        Some(Availability::Down(format!(
            "backend {address} was removed with `tidegate backend remove`"
        )))
    }

    /// Evaluates the backends of `group`, and calls each a `role` in the cause. Returns
    /// `None` for a group without configured backends, such as that of a rule that has only routes.
    pub(crate) fn availability(
        &mut self,
        group: &PoolGroup<'_>,
        role: &str,
    ) -> Option<Availability> {
        let (mut total, recheck) = (Summary::default(), self.recheck);
        for &(weight, pool) in &group.pools {
            let read =
                || Summary::new(pool.plan(), &Vec::from_iter(&recheck.status(pool).backends), role);
            let summary = self.summaries.entry(Arc::as_ptr(pool.base())).or_insert_with(read);
            if any_group_available([(weight, summary.usable)]) {
                return Some(Availability::Serving);
            }
            total.count += summary.count;
            total.has_unchecked |= summary.has_unchecked;
            total.causes.extend_from_slice(&summary.causes);
        }
        let mut weighted = group.pools.iter().filter(|(weight, _)| *weight > 0);
        let emptied = weighted.find_map(|(_, pool)| self.emptied(pool, |_| true));
        total.into_availability().or(emptied)
    }
}

impl Availability {
    /// Evaluates some `backends` from one snapshot of a pool. Returns `None` if there are none.
    pub(crate) fn of_backends(
        plan: &PoolPlan,
        backends: &[&BackendStatus],
    ) -> Option<Availability> {
        Summary::new(plan, backends, "backend").into_availability()
    }
}

/// The state of a list of backends.
#[derive(Default)]
struct Summary {
    count: usize,
    usable: usize,
    has_unchecked: bool,
    /// Describes the first backends, in case none can be used.
    causes: Vec<String>,
}

impl Summary {
    fn new(plan: &PoolPlan, backends: &[&BackendStatus], role: &str) -> Self {
        let listed = backends.iter().take(MAX_LISTED_BACKENDS);
        Summary {
            count: backends.len(),
            // Standbys count, because the coordinator runs new rules alone at first, and the cluster
            // cannot choose a backend that only the coordinator lists.
            usable: backends.iter().filter(|backend| can_serve(plan, backend)).count(),
            has_unchecked: backends.iter().any(|backend| backend.state == BackendState::Unchecked),
            causes: listed.map(|backend| describe(role, backend)).collect(),
        }
    }

    fn into_availability(self) -> Option<Availability> {
        let Summary { count, usable, has_unchecked, mut causes } = self;
        if usable > 0 {
            return Some(Availability::Serving);
        }
        causes.truncate(MAX_LISTED_BACKENDS);
        if count > causes.len() {
            causes.push(format!("and {} more cannot be used", count - causes.len()));
        }
        (count > 0).then(|| match has_unchecked {
            true => Availability::Unknown(causes.join(", ")),
            false => Availability::Down(causes.join(", ")),
        })
    }
}

/// Explains why `backend` receives no traffic, assuming that it does not. A backend that is up
/// is then either a standby or has a weight of 0.
fn describe(role: &str, backend: &BackendStatus) -> String {
    let result = backend.last_check.replace(char::is_control, " ");
    let problem = match (backend.state, backend.address.is_some()) {
        (BackendState::Down, true) if result.is_empty() => {
            "is down according to other nodes".to_owned()
        }
        (BackendState::Down, true) => format!("failed its health check ({result})"),
        (BackendState::Down, false) => format!("does not resolve ({result})"),
        (BackendState::Unchecked, true) => "has no health check result".to_owned(),
        (BackendState::Unchecked, false) => "has no address".to_owned(),
        (BackendState::Ejected, _) => "was ejected after repeated failures".to_owned(),
        (BackendState::Draining, _) => "is drained".to_owned(),
        (BackendState::Up, _) if backend.is_standby => format!("is a standby ({result})"),
        (BackendState::Up, _) => "has weight 0".to_owned(),
    };
    format!("{role} {} {problem}", backend.name)
}
