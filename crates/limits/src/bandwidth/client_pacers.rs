//! Per-client bandwidth limits. All connections or requests of a client share its pacers. The
//! pacers persist after the last one ends until their debt is repaid, so reconnecting gains a
//! client nothing.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::shared_pacers::SharedPacers;
use crate::caps::permits::CapKey;
use crate::client_key::{client_hash, client_key};
use crate::plan::Rates;
use crate::refusals::ClientName;
use tidegate_base::common::{KeyHash, LimitId, stable_hash};
use tidegate_base::pacing::Pacer;

const SHARDS: usize = 64;
/// The number of disconnected clients checked for removal on each arrival. With two, entries are
/// removed faster than they accumulate.
const EVICTION_BATCH: usize = 2;

/// The pacers of all connected clients.
#[derive(Debug)]
pub struct ClientPacers {
    rates: Rates,
    /// For a cluster-wide limit: the shared pacers, the rule's ID and the key salt.
    shared: Option<(Arc<SharedPacers>, LimitId, u64)>,
    ipv6_prefix: u8,
    clients: Box<[Mutex<Shard>]>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Shard {
    clients: HashMap<PacedClient, Entry>,
    /// Disconnected clients that may still be in debt. Each appears once.
    disconnected: VecDeque<PacedClient>,
}

/// The key that groups a client's connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum PacedClient {
    /// An address, normalized by [`client_key`].
    Address(IpAddr),
    /// A client's identity.
    Name(Arc<str>),
}

impl PacedClient {
    fn hash(&self, salt: u64) -> KeyHash {
        match self {
            PacedClient::Address(address) => client_hash(*address, salt),
            // Use a different salt, so that a name never hashes like an address.
            PacedClient::Name(name) => {
                KeyHash(stable_hash(stable_hash(salt, b"identity"), name.as_bytes()))
            }
        }
    }
}

#[derive(Debug)]
struct Entry {
    pacers: PacerPair,
    connections: u32,
    /// Whether the client is in [`Shard::disconnected`].
    awaits_eviction: bool,
}

#[derive(Clone, Debug, Default)]
struct PacerPair {
    upload: Option<Arc<Pacer>>,
    download: Option<Arc<Pacer>>,
}

impl PacerPair {
    fn iter(&self) -> impl Iterator<Item = &Arc<Pacer>> {
        self.upload.iter().chain(&self.download)
    }
}

impl Shard {
    /// Removes a few disconnected clients whose traffic has been paid for. The others are
    /// kept, so that reconnecting does not bypass the limit.
    fn evict_repaid(&mut self, now: Instant) {
        for _ in 0..EVICTION_BATCH {
            let Some(client) = self.disconnected.pop_front() else { return };
            let Some(entry) = self.clients.get_mut(&client) else { continue };
            if entry.connections > 0 {
                entry.awaits_eviction = false;
            } else if entry.pacers.iter().any(|pacer| !pacer.is_settled(now)) {
                self.disconnected.push_back(client);
            } else {
                self.clients.remove(&client);
            }
        }
    }
}

/// Maximum number of throttled clients to list. There can be one per connection.
const MAX_LISTED: usize = 1000;

/// The clients that are being throttled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldBackClients {
    /// Up to 1,000 throttled clients.
    pub named: Vec<HeldBack>,
    /// The number of throttled clients not listed.
    pub others: u64,
}

/// A client that is being throttled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldBack {
    /// The client's name.
    pub name: ClientName,
    /// `upload` or `download`.
    pub direction: &'static str,
    /// The client's limit in bytes per second.
    pub rate: NonZeroU64,
}

/// A handle to a client's pacers, held by one connection or request.
#[derive(Debug)]
pub struct ClientPacer {
    pacers: PacerPair,
    client: PacedClient,
    registry: Arc<ClientPacers>,
}

impl ClientPacers {
    /// Limits each client to `rates`. IPv6 clients are grouped by their first `ipv6_prefix` bits.
    pub fn new(rates: Rates, ipv6_prefix: u8) -> Self {
        ClientPacers {
            rates,
            shared: None,
            ipv6_prefix,
            clients: (0..SHARDS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
        }
    }

    /// Makes the limits cluster-wide. `rule` is the rule's ID, and `salt` is used to hash keys.
    pub fn with_shared(
        mut self,
        shared_pacers: &Arc<SharedPacers>,
        rule: LimitId,
        salt: u64,
    ) -> Self {
        self.shared = Some((Arc::clone(shared_pacers), rule, salt));
        self
    }

    /// Creates the pacer for one `direction` of a client's traffic, or `None` if it is unlimited.
    fn create_pacer(
        &self,
        rate: Option<NonZeroU64>,
        client: &PacedClient,
        direction: &str,
        now: Instant,
    ) -> Option<Arc<Pacer>> {
        let rate = rate?;
        Some(match &self.shared {
            None => Arc::new(Pacer::new(rate, now)),
            Some((shared_pacers, rule, salt)) => {
                let limit = rule.part("client").part(direction);
                shared_pacers.pacer(CapKey { limit, key: client.hash(*salt) }, rate, now)
            }
        })
    }

    /// Returns the pacers for the address `client`, creating them if necessary.
    pub fn for_address(self: &Arc<Self>, client: IpAddr, now: Instant) -> ClientPacer {
        self.acquire(PacedClient::Address(client_key(client, self.ipv6_prefix)), now)
    }

    /// Returns the pacers for the identity `name`, regardless of its address.
    pub fn for_identity(self: &Arc<Self>, name: &str, now: Instant) -> ClientPacer {
        self.acquire(PacedClient::Name(name.into()), now)
    }

    /// Counts a new connection of `client` and returns a handle to its pacers, creating them if
    /// necessary.
    fn acquire(self: &Arc<Self>, client: PacedClient, now: Instant) -> ClientPacer {
        let mut shard = self.shard(&client).lock();
        shard.evict_repaid(now);
        let entry = shard.clients.entry(client.clone()).or_insert_with(|| {
            let pacers = PacerPair {
                upload: self.create_pacer(self.rates.upload, &client, "upload", now),
                download: self.create_pacer(self.rates.download, &client, "download", now),
            };
            Entry { pacers, connections: 0, awaits_eviction: false }
        });
        entry.connections += 1;
        ClientPacer { pacers: entry.pacers.clone(), client, registry: Arc::clone(self) }
    }

    /// Returns the connected clients whose next read is delayed at `now`.
    pub fn held_back(&self, now: Instant) -> HeldBackClients {
        let mut throttled = HeldBackClients::default();
        for shard in &self.clients {
            for (client, Entry { pacers, connections, .. }) in &shard.lock().clients {
                let directions = [("upload", &pacers.upload), ("download", &pacers.download)];
                for (direction, pacer) in directions {
                    let Some(pacer) = pacer else { continue };
                    if *connections == 0 || pacer.wait(now).is_zero() {
                        continue;
                    }
                    if throttled.named.len() == MAX_LISTED {
                        throttled.others += 1;
                        continue;
                    }
                    let name = match client {
                        PacedClient::Address(ip) => ClientName::address(*ip, self.ipv6_prefix),
                        PacedClient::Name(name) => ClientName::identity(name),
                    };
                    throttled.named.push(HeldBack { name, direction, rate: pacer.rate() });
                }
            }
        }
        throttled
    }

    /// Whether the limits are cluster-wide.
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns the number of clients with at least one connection.
    pub fn clients(&self) -> usize {
        let count_connected = |shard: &Mutex<Shard>| {
            shard.lock().clients.values().filter(|client| client.connections > 0).count()
        };
        self.clients.iter().map(count_connected).sum()
    }

    fn shard(&self, client: &PacedClient) -> &Mutex<Shard> {
        &self.clients[self.hasher.hash_one(client) as usize % SHARDS]
    }
}

impl ClientPacer {
    /// Returns the pacer for data from the client, or `None` if it is unlimited.
    pub fn upload(&self) -> Option<&Arc<Pacer>> {
        self.pacers.upload.as_ref()
    }

    /// Returns the pacer for data to the client, or `None` if it is unlimited.
    pub fn download(&self) -> Option<&Arc<Pacer>> {
        self.pacers.download.as_ref()
    }
}

impl Drop for ClientPacer {
    fn drop(&mut self) {
        let mut shard = self.registry.shard(&self.client).lock();
        let Shard { clients, disconnected } = &mut *shard;
        let Some(entry) = clients.get_mut(&self.client) else { return };
        entry.connections -= 1;
        if entry.connections > 0 || entry.awaits_eviction {
            return;
        }
        // Keep pacers that may still impose a delay, so that reconnecting does not avoid it.
        if entry.pacers.iter().any(|pacer| pacer.was_used()) {
            entry.awaits_eviction = true;
            disconnected.push_back(self.client.clone());
        } else {
            clients.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::PacerControl as _;
    use tidegate_base::common::time::now;

    fn pacers() -> Arc<ClientPacers> {
        let rates = Rates { upload: NonZeroU64::new(1000), download: None };
        Arc::new(ClientPacers::new(rates, 64))
    }

    #[test]
    fn connections_from_one_address_share_a_pacer() {
        let (pacers, now) = (pacers(), now());
        let first = pacers.for_address("192.0.2.1".parse().unwrap(), now);
        let same = pacers.for_address("::ffff:192.0.2.1".parse().unwrap(), now);
        let other = pacers.for_address("192.0.2.2".parse().unwrap(), now);
        first.upload().unwrap().charge(1000, now);
        assert_eq!(same.upload().unwrap().wait(now), Duration::from_secs(1));
        assert_eq!(other.upload().unwrap().wait(now), Duration::ZERO);
        assert!(first.download().is_none());
    }

    #[test]
    fn connections_with_one_identity_share_a_pacer() {
        let (pacers, now) = (pacers(), now());
        let first = pacers.for_identity("client.a", now);
        let (same, other) =
            (pacers.for_identity("client.a", now), pacers.for_identity("client.b", now));
        first.upload().unwrap().charge(1000, now);
        assert_eq!(same.upload().unwrap().wait(now), Duration::from_secs(1));
        assert_eq!(other.upload().unwrap().wait(now), Duration::ZERO);
        drop((first, same, other));
        assert_eq!(pacers.clients(), 0);
    }

    #[test]
    fn debt_persists_across_reconnects() {
        let (pacers, now) = (pacers(), now());
        let address = "192.0.2.1".parse().unwrap();
        pacers.for_address(address, now).upload().unwrap().charge(1000, now);
        let reconnected = pacers.for_address(address, now);
        assert_eq!(reconnected.upload().unwrap().wait(now), Duration::from_secs(1));
        drop(reconnected);
        assert_eq!(pacers.clients(), 0, "disconnected clients are not counted");
    }

    #[test]
    fn traffic_is_reported_to_the_cluster_after_a_reconnect() {
        let (shared, now) = (Arc::new(SharedPacers::default()), now());
        let rates = Rates { upload: NonZeroU64::new(1000), download: None };
        let pacers = Arc::new(ClientPacers::new(rates, 64).with_shared(&shared, LimitId(1), 0));
        let (later, mut demands) = (now + Duration::from_secs(1), Vec::new());
        shared.sample(now, &mut demands);
        for at in [now, later] {
            pacers.for_identity("client.a", at).upload().unwrap().charge(100, at);
        }
        shared.sample(later, &mut demands);
        assert_eq!(demands[0].moved, 200);
    }

    #[test]
    fn list_of_throttled_clients_is_bounded() {
        let (pacers, now) = (pacers(), now());
        let pacer_for =
            |host: u32| pacers.for_address(IpAddr::V4((0x0a00_0000 + host).into()), now);
        let clients: Vec<_> = (0..1500).map(pacer_for).collect();
        for client in &clients[..1200] {
            client.upload().unwrap().charge(1000, now);
        }
        let throttled = pacers.held_back(now);
        assert_eq!((throttled.named.len(), throttled.others), (1000, 200));
        drop(clients);
        assert_eq!(pacers.held_back(now), HeldBackClients::default());
    }

    /// 1,000 clients exceed their rate and disconnect. Once their delay has passed, the arrival of
    /// other clients removes their entries.
    #[test]
    fn disconnected_clients_are_evicted_once_repaid() {
        let (pacers, now) = (pacers(), now());
        let later = now + Duration::from_secs(2);
        for host in 0..1000_u32 {
            let address = IpAddr::V4((0x0a00_0000 + host).into());
            pacers.for_address(address, now).upload().unwrap().charge(1000, now);
        }
        let entry_count =
            || pacers.clients.iter().map(|shard| shard.lock().clients.len()).sum::<usize>();
        assert_eq!(entry_count(), 1000);
        for host in 0..2000_u32 {
            drop(pacers.for_address(IpAddr::V4((0x0b00_0000 + host).into()), later));
        }
        assert_eq!(entry_count(), 0);
    }

    #[test]
    fn entry_is_removed_with_the_last_connection() {
        let (pacers, now) = (pacers(), now());
        let first = pacers.for_address("2001:db8::1".parse().unwrap(), now);
        let same = pacers.for_address("2001:db8::2".parse().unwrap(), now);
        drop(first);
        assert_eq!(pacers.clients(), 1);
        drop(same);
        assert_eq!(pacers.clients(), 0);
    }
}
