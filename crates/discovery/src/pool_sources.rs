//! Determines whether the services of a pool still list an address.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use tidegate_proxy::upstream::Pool;

use crate::feed::Feed;
use crate::tracker::Presence;
use crate::watches::Watches;

/// The origins of a pool's addresses.
#[derive(Default)]
pub struct PoolSources {
    feeds: Vec<Arc<Feed>>,
    /// The addresses that do not come from a service.
    other_addresses: HashSet<SocketAddr>,
    has_dns_name: bool,
}

impl PoolSources {
    /// Looks up the watches of the services in `pool`.
    pub fn of(pool: &Pool, watches: &Watches) -> PoolSources {
        let mut sources = PoolSources::default();
        for members in pool.members().chunk_by(|left, right| left.0 == right.0) {
            let name = &members[0].0;
            if let Some(service) = name.service() {
                sources.feeds.extend(watches.feed(&service));
            } else {
                sources.has_dns_name |= name.fixed_address().is_none();
                let addresses = members.iter().filter_map(|(_, address)| address.tcp());
                sources.other_addresses.extend(addresses);
            }
        }
        sources
    }

    /// Whether the pool's services list `address`. It counts as unlisted only if all of them agree,
    /// and it does not also come from the configuration or from DNS.
    pub fn presence(&self, address: SocketAddr) -> Presence {
        if self.other_addresses.contains(&address) {
            return Presence::Unknown;
        }
        let reports = self.feeds.iter().map(|feed| feed.read(|tracker| tracker.presence(address)));
        reports.max().unwrap_or(Presence::Unknown)
    }

    /// Whether some addresses of the pool come from DNS.
    pub fn has_dns_name(&self) -> bool {
        self.has_dns_name
    }
}
