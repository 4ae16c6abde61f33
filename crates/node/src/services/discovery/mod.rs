//! Connects the watches of `tidegate_discovery` to reloads, overrides, upgrades and `state_dir`.

mod drains;
mod lifecycle;
mod preflight;
mod replacements;
mod store;

pub(crate) use self::drains::ObsoleteDrains;
pub(crate) use self::lifecycle::DiscoveryService;
pub(crate) use self::preflight::Preflight;
pub(crate) use self::replacements::EmptyServices;
pub(crate) use self::store::open_watches;
