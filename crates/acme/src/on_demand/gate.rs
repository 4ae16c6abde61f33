//! Bounds the work that unknown server names cause. It does no I/O and reads no clock.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use tidegate_base::common::stable_hash;

/// The number of cache slots. A name displaces the previous name in its slot.
const CACHE_SLOTS: u64 = 8192;
/// How long a rejection is cached. It is short, because customers often try a name just before it
/// is approved.
const REJECTION_TTL: Duration = Duration::from_secs(2);
/// Repeated denials double the time up to this limit, so that busy denied names use few permits.
const MAX_DENIAL_TTL: Duration = Duration::from_secs(10);
/// One client gets this fraction of the permits.
const CLIENT_SHARES: u32 = 10;

/// The result of a handshake's request for a missing certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemandOutcome {
    /// The certificate is installed.
    Issued,
    /// The name cannot have an on-demand certificate.
    InvalidName,
    /// The endpoint denied the name.
    Denied,
    /// The endpoint made no decision.
    AskFailed,
    /// `max_asks_per_second` was reached.
    AskLimit,
    /// `max_orders_per_hour` was reached.
    OrderLimit,
    /// `max_names` was reached.
    NameLimit,
    /// The order has failed, or is still running.
    NotReady,
}

impl DemandOutcome {
    /// All outcomes.
    pub const ALL: [DemandOutcome; 8] = [
        Self::Issued,
        Self::InvalidName,
        Self::Denied,
        Self::AskFailed,
        Self::AskLimit,
        Self::OrderLimit,
        Self::NameLimit,
        Self::NotReady,
    ];

    /// The name in the metrics and the access log.
    pub fn label(self) -> &'static str {
        match self {
            Self::Issued => "issued",
            Self::InvalidName => "invalid_name",
            Self::Denied => "denied",
            Self::AskFailed => "ask_failed",
            Self::AskLimit => "max_asks_per_second",
            Self::OrderLimit => "max_orders_per_hour",
            Self::NameLimit => "max_names",
            Self::NotReady => "not_ready",
        }
    }
}

/// The recent rejections, and the permits for `ask` requests.
#[derive(Debug, Default)]
pub struct AskGate {
    seed: u64,
    max_permits: u32,
    permits: u32,
    permits_by_client: HashMap<IpAddr, u32>,
    rejections: HashMap<u64, CachedRejection>,
}

#[derive(Debug)]
struct CachedRejection {
    name_hash: u64,
    outcome: DemandOutcome,
    since: Instant,
    ttl: Duration,
}

impl AskGate {
    /// Sets the number of permits, and empties the cache. `seed` must be unknown to clients.
    pub fn configure(&mut self, max_permits: u32, seed: u64) {
        (self.max_permits, self.seed) = (max_permits, seed);
        self.rejections.clear();
    }

    /// Takes a permit to ask about `name`.
    ///
    /// # Errors
    /// The name was rejected recently, or no permit is left for `client`.
    pub fn acquire(
        &mut self,
        name: &str,
        client: IpAddr,
        now: Instant,
    ) -> Result<(), DemandOutcome> {
        let name_hash = stable_hash(self.seed, name.as_bytes());
        if let Some(cached) = self.cached(name_hash)
            && now < cached.since + cached.ttl
        {
            return Err(cached.outcome);
        }
        if self.permits >= self.max_permits {
            return Err(DemandOutcome::AskLimit);
        }
        let held = self.permits_by_client.entry(network(client)).or_default();
        if *held >= self.max_permits.div_ceil(CLIENT_SHARES) {
            return Err(DemandOutcome::AskLimit);
        }
        *held += 1;
        self.permits += 1;
        Ok(())
    }

    /// Returns a permit of `client`.
    pub fn release(&mut self, client: IpAddr) {
        let Some(held) = self.permits_by_client.get_mut(&network(client)) else { return };
        *held -= 1;
        self.permits -= 1;
        if *held == 0 {
            self.permits_by_client.remove(&network(client));
        }
    }

    /// Caches `outcome` if it is a rejection.
    pub fn remember(&mut self, name: &str, outcome: DemandOutcome, now: Instant) {
        let name_hash = stable_hash(self.seed, name.as_bytes());
        let ttl = match (outcome, self.cached(name_hash)) {
            (DemandOutcome::Issued, _) => return,
            (DemandOutcome::Denied, Some(previous)) if previous.outcome == outcome => {
                (previous.ttl * 2).min(MAX_DENIAL_TTL)
            }
            _ => REJECTION_TTL,
        };
        let rejection = CachedRejection { name_hash, outcome, since: now, ttl };
        self.rejections.insert(name_hash % CACHE_SLOTS, rejection);
    }

    /// The latest rejection of a name, even if it has expired.
    fn cached(&self, name_hash: u64) -> Option<&CachedRejection> {
        self.rejections
            .get(&(name_hash % CACHE_SLOTS))
            .filter(|cached| cached.name_hash == name_hash)
    }
}

/// Whether a CA could issue a certificate for the server name `name`.
pub fn is_orderable(name: &str) -> bool {
    !name.contains('_')
        && !name.ends_with('.')
        && rustls::pki_types::DnsName::try_from(name).is_ok()
}

/// The address under which a client's permits are counted: its IPv4 address, or its IPv6 /64
/// network, because an IPv6 client usually controls all of that.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn one_client_cannot_take_the_permits_of_others() {
        let (mut gate, now) = (AskGate::default(), time::now());
        gate.configure(20, 1);
        let client = |network, host| IpAddr::from([0x2001u16, 0xdb8, 0, network, 0, 0, 0, host]);
        for network in 0..11 {
            let admitted =
                (0..5).filter(|host| gate.acquire("a.test", client(network, *host), now).is_ok());
            assert_eq!(admitted.count(), if network < 10 { 2 } else { 0 });
        }
        gate.release(client(0, 0));
        assert_eq!(gate.acquire("a.test", client(10, 0), now), Ok(()));
    }

    #[test]
    fn denials_expire_and_their_number_is_bounded() {
        let (mut gate, now, client) =
            (AskGate::default(), time::now(), IpAddr::from([127, 0, 0, 1]));
        gate.configure(20, 1);
        for number in 0..=20_000 {
            gate.remember(&format!("n{number}.test"), DemandOutcome::Denied, now);
        }
        assert!(gate.rejections.len() as u64 <= CACHE_SLOTS);
        assert_eq!(gate.acquire("n20000.test", client, now), Err(DemandOutcome::Denied));
        assert_eq!(gate.acquire("other.test", client, now), Ok(()));
        assert_eq!(gate.acquire("n20000.test", client, now + REJECTION_TTL), Ok(()));
    }

    #[test]
    fn repeated_denials_are_cached_longer() {
        let (mut gate, start, client) =
            (AskGate::default(), time::now(), IpAddr::from([127, 0, 0, 1]));
        gate.configure(20, 1);
        let mut asked_at = Vec::new();
        for second in 0..40 {
            let now = start + Duration::from_secs(second);
            if gate.acquire("a.test", client, now).is_ok() {
                asked_at.push(second);
                gate.remember("a.test", DemandOutcome::Denied, now);
                gate.release(client);
            }
        }
        assert_eq!(asked_at, [0, 2, 6, 14, 24, 34]);
    }

    #[test]
    fn only_host_names_are_orderable() {
        assert!(is_orderable("xn--bcher-kva.example"));
        for name in ["", "*.a.test", "a_b.test", "a.test&x=1", "../a", "a.test.", "192.0.2.1"] {
            assert!(!is_orderable(name), "{name}");
        }
    }
}
