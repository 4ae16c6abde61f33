//! The origins of a pool's backends: the configuration, DNS and service discovery.

pub(super) mod discovery;
pub(super) mod dns;
pub(super) mod lists;
pub(super) mod lookups;
pub(super) mod target;
