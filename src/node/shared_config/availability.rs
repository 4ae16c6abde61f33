//! Determines whether a route can serve clients, and if not, why.

use crate::internal::upstream::{BackendState, BackendStatus};
use crate::node::pool_group::{PoolGroup, is_usable};

/// Maximum number of backends that a cause describes.
const MAX_LISTED_BACKENDS: usize = 3;

/// Ordered from best to worst. The texts describe the cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    /// The route has an available backend, or responds without one.
    Serving,
    /// A first health check is pending, which can take a while on a busy host.
    Unknown(String),
    /// No backend is available, or no name has resolved to an address.
    Down(String),
}

impl Availability {
    /// Evaluates the backends of `group`, and calls each a `role` in the cause. Returns
    /// `None` for a group without any backends, such as that of a rule that has only routes.
    pub(super) fn of(group: &PoolGroup<'_>, role: &str) -> Option<Availability> {
        // Read these first, so that a check that passes meanwhile is not mistaken for a failure.
        let backends = group.pools.iter().flat_map(|(_, pool)| pool.snapshot().backends);
        let backends: Vec<_> = backends.collect();
        if group.has_usable_backend(|_, _| true) {
            return Some(Availability::Serving);
        }
        Availability::without_usable(&Vec::from_iter(&backends), role)
    }

    /// Evaluates some `backends` from one snapshot of a pool. Returns `None` if there are none.
    pub(super) fn of_backends(backends: &[&BackendStatus]) -> Option<Availability> {
        match backends.iter().copied().any(is_usable) {
            true => Some(Availability::Serving),
            false => Availability::without_usable(backends, "backend"),
        }
    }

    fn without_usable(backends: &[&BackendStatus], role: &str) -> Option<Availability> {
        if backends.is_empty() {
            return None;
        }
        let listed = backends.iter().take(MAX_LISTED_BACKENDS);
        let mut causes: Vec<_> = listed.map(|backend| describe(role, backend)).collect();
        if backends.len() > causes.len() {
            causes.push(format!("and {} more cannot be used", backends.len() - causes.len()));
        }
        Some(match backends.iter().any(|backend| backend.state == BackendState::Unchecked) {
            true => Availability::Unknown(causes.join(", ")),
            false => Availability::Down(causes.join(", ")),
        })
    }
}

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
        (BackendState::Up, _) => "has weight 0".to_owned(),
    };
    format!("{role} {} {problem}", backend.name)
}
