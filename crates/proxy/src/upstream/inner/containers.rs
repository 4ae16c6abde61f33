//! Removes the addresses of a container name that no longer resolves.
//!
//! A stopped container's address goes to the next container that starts. Its name can fail in any
//! way, because Docker forwards unknown names to the host's name server. A stopped container thus looks
//! like a DNS outage, and only a connection that still works can tell the two apart. Nothing expires
//! while the Docker daemon itself is down, because no container can start then.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, Endpoint};

use super::{LOG_TARGET, PoolInner};
use crate::upstream::sources::lists::Source;
use crate::upstream::state::PoolState;

impl PoolInner {
    /// Records that the addresses of `name` were its own when a successful lookup started.
    pub(super) fn confirm_containers(&self, name: &Endpoint, started_at: Instant) {
        let state = self.state.lock();
        for address in container_addresses(&state, name) {
            if let Some(entry) = state.get(&BackendSocket::Tcp(address)) {
                let counters = &entry.backend.counters;
                counters.activity.confirm_owner(counters.age(started_at));
            }
        }
    }

    /// Removes the addresses of `name` that nothing has confirmed for too long. Returns the time at
    /// which the next address expires.
    pub(super) fn expire_containers(
        self: &Arc<Self>,
        name: &Endpoint,
        failing_since: Instant,
        now: Instant,
    ) -> Option<Instant> {
        let expiry = self.plan.container_expiry()?;
        let (mut expired, mut deadlines) = (Vec::new(), Vec::new());
        let state = self.state.lock();
        for address in container_addresses(&state, name) {
            let confirmed_at = confirmed_at(&state, address, now).unwrap_or(failing_since);
            let expires_at = confirmed_at.max(failing_since) + expiry;
            if expires_at <= now {
                expired.push(address.ip());
            } else {
                deadlines.push(expires_at);
            }
        }
        drop(state);
        if !expired.is_empty() {
            let rule = &self.plan.rule;
            tracing::warn!(target: LOG_TARGET, %rule, %name, addresses = ?expired, "container name no longer resolves; removing its addresses");
            self.apply_report(&Source::Lookup(name.clone()), |sources| {
                sources.retain_addresses(name, |ip| !expired.contains(ip));
                true
            });
        }
        deadlines.into_iter().min()
    }
}

/// The addresses of `name` if it is a container name, or else none.
fn container_addresses(state: &PoolState, name: &Endpoint) -> Vec<SocketAddr> {
    if state.sources.is_container(name) { state.sources.addresses(name) } else { Vec::new() }
}

/// The last time at which `address` is known to have belonged to its container.
fn confirmed_at(state: &PoolState, address: SocketAddr, now: Instant) -> Option<Instant> {
    let counters = &state.get(&BackendSocket::Tcp(address))?.backend.counters;
    let age = counters.activity.owner_confirmed_at()?;
    now.checked_sub(counters.age(now).saturating_sub(age))
}
