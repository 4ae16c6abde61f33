//! Backends from Kubernetes and Consul. Each service has one watch, which all its pools share.
//!
//! ```text
//! client ─▶ kubernetes ─┬─▶ Listing ─▶ filter ─▶ tracker ─▶ feed ─▶ pools
//!       └─▶ consul ─────┘                           └─▶ store, report
//! ```

#![forbid(unsafe_code)]

mod client;
mod consul;
mod feed;
mod filter;
mod hosts;
mod kubernetes;
mod listing;
mod overlap;
mod pool_sources;
mod prefetch;
mod readiness;
mod relay;
mod report;
mod store;
mod tracker;
mod watch_health;
mod watcher;
mod watches;

pub use self::consul::health::Health;
pub use self::feed::ServiceStates;
pub use self::kubernetes::slices::Slices;
pub use self::listing::Listing;
pub use self::pool_sources::PoolSources;
pub use self::prefetch::{EmptyService, ListOrigin, QuerySettings};
pub use self::relay::RELAY_INTERVAL;
pub use self::store::SavedList;
pub use self::tracker::Presence;
pub use self::watches::Watches;
