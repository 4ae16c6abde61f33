//! Resolves the instances that are registered by hostname, independently of the API queries.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tidegate_base::common::{Host, time};
use tidegate_net::Resolver;
use tidegate_net::resolver::CacheUse;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const CONCURRENT_LOOKUPS: usize = 32;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time by which a new hostname delays a list.
const NEW_NAME_WAIT: Duration = Duration::from_millis(250);

/// The last known addresses of each hostname. An unresolved name has no entry.
pub(crate) type HostAddresses = HashMap<String, Vec<IpAddr>>;

/// The hostnames of one service.
#[derive(Default)]
pub(crate) struct Hosts {
    pub(crate) changed: Notify,
    addresses: Mutex<HostAddresses>,
    /// The names in the latest response.
    names: Mutex<HashSet<String>>,
    /// When DNS began to report that a name does not exist.
    denied_since: Mutex<HashMap<String, Instant>>,
    requested: Notify,
    finished: Notify,
}

impl Hosts {
    pub(crate) fn addresses(&self) -> HostAddresses {
        self.addresses.lock().clone()
    }

    pub(crate) fn has_unresolved(&self) -> bool {
        let (names, addresses) = (self.names.lock(), self.addresses.lock());
        names.iter().any(|name| !addresses.contains_key(name))
    }

    /// Uses `saved` for the names that have not been resolved.
    pub(crate) fn inherit(&self, mut saved: HostAddresses) {
        let mut addresses = self.addresses.lock();
        saved.extend(addresses.drain());
        *addresses = saved;
        self.changed.notify_one();
    }

    /// Replaces the names, and requests their lookup. Waits briefly if a name is new.
    pub(crate) async fn refresh(&self, names: HashSet<String>) {
        let has_new_name = !names.is_subset(&self.names.lock());
        self.addresses.lock().retain(|name, _| names.contains(name));
        self.denied_since.lock().retain(|name, _| names.contains(name));
        *self.names.lock() = names;
        let finished = self.finished.notified();
        self.requested.notify_one();
        if has_new_name {
            let _ = timeout(NEW_NAME_WAIT, finished).await;
        }
    }

    /// Runs the requested lookups. A name keeps its addresses if its lookup fails, but only for
    /// `grace` if the name no longer exists. Never returns.
    pub(crate) async fn run_lookups(&self, resolver: &Resolver, grace: impl Fn() -> Duration) {
        loop {
            self.requested.notified().await;
            let names = self.names.lock().clone();
            let look_up = |name: String| async move {
                (resolver.lookup(&Host::Name(name.as_str().into()), CacheUse::Allow).await, name)
            };
            let lookups = stream::iter(names).map(look_up).buffer_unordered(CONCURRENT_LOOKUPS);
            let mut lookups = lookups.take_until(sleep(LOOKUP_TIMEOUT)).boxed();
            while let Some((result, name)) = lookups.next().await {
                if result.as_ref().is_err_and(|failure| failure.is_denied) {
                    self.record_denial(&name, grace(), time::now());
                } else {
                    self.denied_since.lock().remove(&name);
                }
                let Ok(resolved) = result else { continue };
                let previous = self.addresses.lock().insert(name, resolved.addresses.clone());
                if previous != Some(resolved.addresses) {
                    self.changed.notify_one();
                }
            }
            self.finished.notify_waiters();
        }
    }

    /// Records that DNS reports `name` as nonexistent, and drops its addresses once that has lasted
    /// for `grace`.
    fn record_denial(&self, name: &str, grace: Duration, now: Instant) {
        let since = *self.denied_since.lock().entry(name.to_owned()).or_insert(now);
        if now - since >= grace && self.addresses.lock().remove(name).is_some() {
            self.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn deleted_name_loses_its_addresses_after_the_grace_period() {
        let (hosts, start, grace) = (Hosts::default(), time::now(), Duration::from_secs(30));
        hosts.inherit(HashMap::from([("a.test".to_owned(), vec![IpAddr::from([192, 0, 2, 1])])]));
        for (now, count) in [(start, 1), (start + grace / 2, 1), (start + grace, 0)] {
            hosts.record_denial("a.test", grace, now);
            assert_eq!(hosts.addresses().len(), count);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_lookups_do_not_delay_changes_or_drop_inherited_addresses() {
        let (hosts, names) = (Hosts::default(), HashSet::from(["a.test".to_owned()]));
        hosts.refresh(names.clone()).await;
        assert!(hosts.has_unresolved());
        let saved = HashMap::from([("a.test".to_owned(), vec![IpAddr::from([192, 0, 2, 1])])]);
        hosts.inherit(saved.clone());
        assert!(hosts.changed.notified().now_or_never().is_some());
        assert!(hosts.refresh(names).now_or_never().is_some());
        assert_eq!(hosts.addresses(), saved);
    }
}
