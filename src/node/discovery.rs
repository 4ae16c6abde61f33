//! Backends from Kubernetes and Consul. Each service has one watch, which all its pools share.
//!
//! ```text
//! client ─▶ kubernetes ─┬─▶ Listing ─▶ filter ─▶ tracker ─▶ feed ─▶ pools
//!       └─▶ consul ─────┘                           └─▶ store, report
//! ```

mod client;
mod consul;
mod drains;
mod feed;
mod filter;
mod hosts;
mod kubernetes;
mod lifecycle;
mod listing;
mod overlap;
mod preflight;
mod readiness;
mod relay;
mod replacements;
mod report;
mod store;
mod tracker;
mod watch_health;
mod watcher;
mod watches;

pub use self::consul::health::Health;
pub(super) use self::feed::ServiceStates;
pub use self::kubernetes::slices::Slices;
pub use self::listing::Listing;
pub(super) use self::relay::RELAY_INTERVAL;
pub(super) use self::replacements::EmptyServices;
pub(super) use self::store::SavedList;
pub(super) use self::watches::Watches;
