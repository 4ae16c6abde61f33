//! What traffic reveals about the health of backends, including circuit breaker probes.

pub(super) mod activity;
pub(super) mod delivery;
pub(super) mod feedback;
pub(super) mod moved_clients;
pub(super) mod probe;
pub(super) mod probe_permit;
pub(super) mod sampler;
pub(super) mod sampling;
pub(super) mod session_health;
pub(super) mod trouble;
