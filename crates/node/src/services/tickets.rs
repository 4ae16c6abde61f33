//! Rotates the TLS session ticket keys of a standalone node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::tickets::{LocalRotation, system_random};
use tidegate_net::tls::TicketKeys;

/// Interval between rotation checks, which limits the precision of epoch changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Publishes the first keys immediately, and returns a future that rotates them.
pub(crate) fn rotate_tickets(keys: &Arc<TicketKeys>) -> impl Future<Output = ()> + use<> {
    let mut rotation = LocalRotation::new(time::unix_ms(), &keys.current(), system_random());
    keys.publish(rotation.advance(time::unix_ms()));
    let keys: Weak<TicketKeys> = Arc::downgrade(keys);
    async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(keys) = keys.upgrade() else { return };
            keys.publish(rotation.advance(time::unix_ms()));
        }
    }
}
