//! Clients that wait for a backend, because all backends are full or restarting.

mod admission;
pub(super) mod queue;
pub(super) mod request_cap;
pub(super) mod restart_wait;
pub(super) mod ticket;
pub(super) mod waiting_room;
