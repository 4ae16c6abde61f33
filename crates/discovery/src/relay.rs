//! Passes the services of the current process on to the old processes of an upgrade. Their open
//! connections need current lists, but watches of their own would multiply the API's connections.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::feed::{Feed, ServiceStates};
use crate::watcher;

/// Maximum time between two messages to an old process.
pub const RELAY_INTERVAL: Duration = Duration::from_secs(2);
/// After this time without a message, an old process watches the APIs again. The current process has
/// then exited.
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);

/// Updates `feed` from the API, except while the current process relays its lists. Never returns.
pub(crate) async fn watch_or_follow(feed: &Feed) {
    let mut relayed = feed.deps.relayed.subscribe();
    // States are already being relayed, so start by following them.
    if !relayed.borrow().is_empty() {
        relayed.mark_changed();
    }
    loop {
        tokio::select! {
            biased;
            _ = relayed.changed() => {}
            () = watcher::run(feed) => {}
        }
        follow(feed, &mut relayed).await;
    }
}

/// Applies the relayed states until they stop arriving.
async fn follow(feed: &Feed, relayed: &mut watch::Receiver<ServiceStates>) {
    let (name, mut applied) = (feed.service.to_string(), None);
    loop {
        let latest = relayed.borrow_and_update().get(&name).cloned();
        if let Some(state) = &latest
            && latest != applied
        {
            feed.modify(|tracker, now| tracker.adopt(state, now));
        }
        applied = latest;
        if timeout(RELAY_TIMEOUT, relayed.changed()).await.is_err() {
            return;
        }
    }
}
