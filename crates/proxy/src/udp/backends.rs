//! The backends that a UDP rule's flows may use: those of its pool, or of its groups with a weight.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, ClientAddr};

use crate::rule::Rule;
use crate::upstream::{DialError, FlowBackend, FlowBackends, Lease, Pool};

/// The backends of a rule at one point in time.
pub(super) struct RuleBackends(Vec<FlowBackends>);

impl RuleBackends {
    pub(super) fn new(rule: &Rule) -> Self {
        RuleBackends(match rule.groups_of(None) {
            Some(groups) => groups.pools().map(|pool| FlowBackends::new(pool)).collect(),
            None => vec![FlowBackends::new(&rule.pool)],
        })
    }

    pub(super) fn is_current(&self, rule: &Rule) -> bool {
        match (rule.groups_of(None), &self.0[..]) {
            (None, [only]) => only.is_current(&rule.pool),
            (Some(groups), all) if groups.pools().len() == all.len() => {
                groups.pools().zip(all).all(|(pool, backends)| backends.is_current(pool))
            }
            _ => false,
        }
    }

    /// See [`FlowBackends::find`]. A group with weight 0 has no backends here, so its flows leave.
    pub(super) fn find(&self, address: SocketAddr) -> Option<(FlowBackend, bool)> {
        let found = self.0.iter().filter_map(|backends| backends.find(address));
        found.min_by_key(|(_, is_usable)| !is_usable)
    }
}

/// The pool of `rule` that has `backend`.
pub(super) fn pool_of<'r>(rule: &'r Rule, backend: &FlowBackend) -> &'r Pool {
    let mut pools = rule.groups.values().flat_map(|groups| groups.all());
    let found = pools.find(|(_, pool)| pool.plan().upstream.as_ref() == backend.upstream());
    found.map_or(&rule.pool, |(_, pool)| pool)
}

/// Like [`Pool::select_for_flow`]. If the client's group has no backend left, or only backends that
/// have just refused a flow, the other groups with a weight are tried.
pub(super) fn select(
    rule: &Rule,
    client: ClientAddr,
    tried: &[BackendSocket],
    needs_slot: bool,
    now: Instant,
) -> Result<(FlowBackend, Option<Lease>), DialError> {
    let Some(groups) = rule.groups_of(None) else {
        return rule.pool.select_for_flow(client, tried, needs_slot, now);
    };
    let (mut exhausted, mut last_resort) = (Vec::new(), None);
    while let Some(pool) = groups.pick_for_client(client, &exhausted) {
        if last_resort.is_none() || pool.has_working_backend(tried, now) {
            match pool.select_for_flow(client, tried, needs_slot, now) {
                Ok(selected) if pool.avoids(&selected.0, now) => {
                    last_resort.get_or_insert(selected);
                }
                Ok(selected) => return Ok(selected),
                Err(DialError::NoBackend) => {}
                Err(error) => return last_resort.ok_or(error),
            }
        }
        exhausted.push(Arc::clone(pool));
    }
    last_resort.ok_or(DialError::NoBackend)
}

/// Whether a flow that has `tried` these backends can continue on a backend that seems to work.
pub(super) fn has_working_backend(rule: &Rule, tried: &[BackendSocket], now: Instant) -> bool {
    rule.pool.allows_attempt_after(tried.len())
        && match rule.groups_of(None) {
            Some(groups) => groups.pools().any(|pool| pool.has_working_backend(tried, now)),
            None => rule.pool.has_working_backend(tried, now),
        }
}
