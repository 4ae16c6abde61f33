//! Predicts a selection without taking a slot or advancing the round-robin position.

use tidegate_base::balance::{PickSeed, Policy};
use tidegate_base::common::BackendSocket;

use super::{ALL_BACKENDS, SelectionParams};
use crate::upstream::error::DialError;
use crate::upstream::pool::Pool;

impl Pool {
    /// The backend that a sticky cookie or a hash selects while it has room. Returns `None` if the
    /// choice depends on other traffic. With `allows_last_resort`, backends that are down but still
    /// tried count as usable.
    ///
    /// # Errors
    /// No allowed backend is usable.
    pub(crate) fn preview(
        &self,
        params: SelectionParams<'_>,
        allows_last_resort: bool,
    ) -> Result<Option<BackendSocket>, DialError> {
        let (set, policy) = (self.view().load(), self.plan().policy);
        let filter = params.filter.unwrap_or(ALL_BACKENDS);
        if params.filter.is_some() && !self.members().iter().any(|(name, at)| filter(name, at)) {
            return Err(DialError::NotAllowed);
        }
        let backends = &set.inputs().backends;
        let is_allowed =
            |index: usize| filter(&backends[index].name, &backends[index].counters.address);
        let order = set.inputs().order_where(policy, params.affinity, is_allowed);
        if let Some(sticky) = params.sticky
            && let Some(index) = set.find(sticky)
            && is_allowed(index)
            && !set.inputs().has_released(index, sticky)
        {
            let address = &backends[index].counters.address;
            if set.inputs().is_sticky_primary(index)
                || !order.last_resort && set.inputs().is_sticky_fallback(index, &order, &[])
            {
                return Ok(Some(address.clone()));
            }
        }
        let seed = PickSeed::new(0, 0, params.hash_key);
        let first = order
            .first_accepted(policy, seed, &[], |backend| Some(backend.counters.address.clone()));
        if let Some(address) = first
            && (allows_last_resort || !order.last_resort)
        {
            // With any other policy, the choice depends on other traffic.
            return Ok((policy == Policy::ConsistentHash).then_some(address));
        }
        Err(if self.has_open_circuit() { DialError::CircuitOpen } else { DialError::NoBackend })
    }
}
