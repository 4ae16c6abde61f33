//! Decides which of the addresses that a name has kept now belong to another name.
//!
//! A name keeps its addresses while its lookups fail. It loses such an address if another name has
//! acquired the address since the last lookup that confirmed it. Names that have long shared an
//! address acquire nothing, and no name does while the name servers are down.
//!
//! Ports are ignored, because a container that takes over an IP address takes over all its ports.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::query::Query;
use super::schedule::is_short_name;

/// How long a name can omit an address and still return to it without acquiring it.
const ROTATION_MEMORY: Duration = Duration::from_secs(3600);

/// The kept addresses that a name has lost, each with the name that acquired it.
pub(in crate::upstream) type Reassigned = BTreeMap<IpAddr, Query>;

/// The addresses of all backend names.
#[derive(Debug, Default)]
pub(super) struct Claims {
    by_name: HashMap<Query, HashMap<IpAddr, Claim>>,
    by_address: HashMap<IpAddr, Holders>,
    /// When each name last returned each address, because a response can list only some of a load
    /// balancer's addresses. Short names have no such memory: Docker lists all addresses, and a
    /// container that returns to an address takes it from another container.
    recent: HashMap<Query, HashMap<IpAddr, Instant>>,
}

/// A successful lookup.
pub(super) struct Confirmation<'a> {
    /// The addresses that the lookup returned.
    pub(super) confirmed: &'a HashSet<IpAddr>,
    /// The same, plus the addresses that were kept because a part of the lookup failed.
    pub(super) listed: &'a HashSet<IpAddr>,
    pub(super) started_at: Instant,
    /// When the name acquired its new addresses, or `None` if they are no evidence of a change.
    pub(super) acquired_at: Option<Instant>,
}

/// The claim of one name to one address.
#[derive(Debug)]
struct Claim {
    /// The start of the last lookup that returned the address. `None` precedes all times.
    confirmed_at: Option<Instant>,
    lost_to: Option<Query>,
}

/// The names that claim one address.
#[derive(Debug, Default)]
struct Holders {
    count: usize,
    /// The claims that no acquisition has challenged, oldest confirmation first. An acquisition visits
    /// only the claims that it challenges, because thousands of names can share an address.
    unchallenged: BTreeSet<(Option<Instant>, Query)>,
    last_acquisition: Option<(Instant, Query)>,
}

impl Claims {
    /// Adds addresses that `name` had in an earlier pool or process. They challenge no other name.
    pub(super) fn inherit(
        &mut self,
        name: &Query,
        ips: impl Iterator<Item = IpAddr>,
        confirmed_at: Option<Instant>,
    ) {
        let claims = self.by_name.entry(name.clone()).or_default();
        for ip in ips {
            if let Entry::Vacant(entry) = claims.entry(ip) {
                entry.insert(Claim { confirmed_at, lost_to: None });
                self.by_address.entry(ip).or_default().add(name, confirmed_at);
            }
        }
    }

    /// Records a successful lookup of `name`. Returns the names that must confirm their addresses
    /// again. These include `name` if another name acquired one of its addresses during the lookup.
    pub(super) fn confirm(&mut self, name: &Query, lookup: &Confirmation<'_>) -> Vec<Query> {
        self.release(name, |ip| !lookup.listed.contains(ip));
        let claims = self.by_name.entry(name.clone()).or_default();
        let recent = self.recent.entry(name.clone()).or_default();
        recent.retain(|_, returned_at| lookup.started_at < *returned_at + ROTATION_MEMORY);
        let (confirmed_at, mut challenged) = (Some(lookup.started_at), Vec::new());
        for ip in lookup.confirmed {
            let holders = self.by_address.entry(*ip).or_default();
            let previous = claims.insert(*ip, Claim { confirmed_at, lost_to: None });
            if let Some(previous) = &previous {
                holders.remove(name, previous.confirmed_at);
            }
            let is_new = match previous {
                Some(claim) => claim.lost_to.is_some(),
                None => !recent.contains_key(ip),
            };
            if is_new && let Some(acquired_at) = lookup.acquired_at {
                holders.acquire(name, acquired_at, &mut challenged);
            }
            if !is_short_name(name.name()) {
                recent.insert(*ip, lookup.started_at);
            }
            holders.add(name, confirmed_at);
            if holders.challenger(name, confirmed_at).is_some() {
                challenged.push(name.clone());
            }
        }
        challenged
    }

    /// Marks the challenged addresses of `name` as lost, except for the `confirmed` addresses of its
    /// latest lookup. Returns all addresses that it has lost.
    pub(super) fn settle(&mut self, name: &Query, confirmed: &HashSet<IpAddr>) -> Reassigned {
        let mut reassigned = Reassigned::new();
        for (ip, claim) in self.by_name.get_mut(name).into_iter().flatten() {
            if claim.lost_to.is_none()
                && !confirmed.contains(ip)
                && let Some(holders) = self.by_address.get(ip)
            {
                claim.lost_to = holders.challenger(name, claim.confirmed_at).cloned();
            }
            if let Some(new_name) = &claim.lost_to {
                reassigned.insert(*ip, new_name.clone());
            }
        }
        reassigned
    }

    /// Forgets a name that no pool lists.
    pub(super) fn remove(&mut self, name: &Query) {
        self.release(name, |_| true);
        self.by_name.remove(name);
        self.recent.remove(name);
    }

    fn release(&mut self, name: &Query, is_released: impl Fn(&IpAddr) -> bool) {
        let Some(claims) = self.by_name.get_mut(name) else { return };
        claims.retain(|ip, claim| {
            if !is_released(ip) {
                return true;
            }
            if let Entry::Occupied(mut holders) = self.by_address.entry(*ip) {
                holders.get_mut().remove(name, claim.confirmed_at);
                if holders.get().count == 0 {
                    holders.remove();
                }
            }
            false
        });
    }
}

impl Holders {
    fn add(&mut self, name: &Query, confirmed_at: Option<Instant>) {
        self.count += 1;
        self.unchallenged.insert((confirmed_at, name.clone()));
    }

    fn remove(&mut self, name: &Query, confirmed_at: Option<Instant>) {
        self.count -= 1;
        self.unchallenged.remove(&(confirmed_at, name.clone()));
    }

    /// Records that `name` acquired the address `at` that time, and adds the names with an older
    /// confirmation to `challenged`.
    fn acquire(&mut self, name: &Query, at: Instant, challenged: &mut Vec<Query>) {
        if self.last_acquisition.as_ref().is_none_or(|(last, _)| *last <= at) {
            self.last_acquisition = Some((at, name.clone()));
        }
        while self.unchallenged.first().is_some_and(|(confirmed_at, _)| *confirmed_at < Some(at)) {
            challenged.extend(self.unchallenged.pop_first().map(|(_, holder)| holder));
        }
    }

    /// The other name that has acquired the address since `name` confirmed it.
    fn challenger(&self, name: &Query, confirmed_at: Option<Instant>) -> Option<&Query> {
        let (acquired_at, acquirer) = self.last_acquisition.as_ref()?;
        (acquirer != name && confirmed_at < Some(*acquired_at)).then_some(acquirer)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    /// Claims with a clock that advances by one second for each lookup.
    struct Fixture {
        claims: Claims,
        now: Instant,
    }

    fn query(name: &str) -> Query {
        Query::Host(name.into())
    }

    fn ips(octets: &[u8]) -> HashSet<IpAddr> {
        octets.iter().map(|octet| IpAddr::from([192, 0, 2, *octet])).collect()
    }

    impl Fixture {
        fn new() -> Self {
            Fixture { claims: Claims::default(), now: time::now() }
        }

        /// Returns the challenged names.
        fn resolve(&mut self, name: &str, confirmed: &[u8], kept: &[u8]) -> Vec<Query> {
            self.now += Duration::from_secs(1);
            let (listed, confirmed) = (ips(&[confirmed, kept].concat()), ips(confirmed));
            let (started_at, acquired_at) = (self.now, Some(self.now));
            let lookup =
                Confirmation { confirmed: &confirmed, listed: &listed, started_at, acquired_at };
            self.claims.confirm(&query(name), &lookup)
        }

        /// Returns the addresses that a failed lookup of `name` costs it.
        fn fail(&mut self, name: &str) -> HashSet<IpAddr> {
            self.claims.settle(&query(name), &ips(&[])).into_keys().collect()
        }
    }

    #[test]
    fn name_loses_only_the_address_that_another_name_has_acquired() {
        let mut fixture = Fixture::new();
        fixture.resolve("shop", &[1, 2], &[]);
        fixture.resolve("office", &[3], &[]);
        assert_eq!(fixture.fail("shop"), ips(&[]));
        assert_eq!(fixture.resolve("office", &[1], &[]), [query("shop")]);
        // The address stays lost after the other name has left it.
        fixture.claims.remove(&query("office"));
        assert_eq!(fixture.fail("shop"), ips(&[1]));
        fixture.resolve("shop", &[1, 2], &[]);
        assert_eq!(fixture.fail("shop"), ips(&[]));
    }

    #[test]
    fn names_that_share_an_address_keep_it_through_an_outage() {
        let mut fixture = Fixture::new();
        for name in ["www", "api", "www"] {
            fixture.resolve(name, &[1], &[]);
        }
        assert_eq!([fixture.fail("www"), fixture.fail("api")], [ips(&[]), ips(&[])]);
        assert_eq!(fixture.resolve("api", &[1], &[]), []);
        assert_eq!(fixture.fail("www"), ips(&[]));
    }

    #[test]
    fn swap_costs_neither_name_its_new_address() {
        let mut fixture = Fixture::new();
        fixture.resolve("shop", &[1], &[]);
        fixture.resolve("office", &[2], &[]);
        assert_eq!(fixture.resolve("shop", &[2], &[]), [query("office")]);
        assert_eq!(fixture.fail("office"), ips(&[2]));
        assert_eq!(fixture.resolve("office", &[1], &[]), []);
        assert_eq!([fixture.fail("shop"), fixture.fail("office")], [ips(&[]), ips(&[])]);
    }

    #[test]
    fn name_that_returns_to_a_lost_address_acquires_it() {
        let mut fixture = Fixture::new();
        fixture.resolve("shop", &[1], &[]);
        fixture.resolve("office", &[1], &[]);
        assert_eq!(fixture.fail("shop"), ips(&[1]));
        assert_eq!(fixture.resolve("shop", &[1], &[]), [query("office")]);
        assert_eq!(fixture.fail("office"), ips(&[1]));
    }

    #[test]
    fn rotating_name_acquires_an_address_again_only_after_a_long_absence() {
        let mut fixture = Fixture::new();
        for (name, octet) in [("api.test", 1), ("api.test", 2), ("www.test", 1)] {
            fixture.resolve(name, &[octet], &[]);
        }
        for octet in [1, 2, 1, 2] {
            assert_eq!(fixture.resolve("api.test", &[octet], &[]), []);
            assert_eq!(fixture.fail("www.test"), ips(&[]));
        }
        fixture.now += ROTATION_MEMORY;
        assert_eq!(fixture.resolve("api.test", &[1], &[]), [query("www.test")]);
    }

    #[test]
    fn container_that_returns_to_its_former_address_acquires_it() {
        let mut fixture = Fixture::new();
        for (name, octet) in [("shop", 1), ("shop", 2), ("office", 1)] {
            fixture.resolve(name, &[octet], &[]);
        }
        assert_eq!(fixture.resolve("shop", &[1], &[]), [query("office")]);
        assert_eq!(fixture.fail("office"), ips(&[1]));
    }

    #[test]
    fn partial_lookup_loses_only_its_kept_addresses() {
        let mut fixture = Fixture::new();
        fixture.resolve("shop", &[1, 2], &[]);
        fixture.resolve("office", &[1, 2], &[]);
        fixture.resolve("shop", &[1], &[2]);
        let lost = fixture.claims.settle(&query("shop"), &ips(&[1]));
        assert_eq!(lost, Reassigned::from([([192, 0, 2, 2].into(), query("office"))]));
    }

    #[test]
    fn inherited_addresses_challenge_no_name_but_can_be_lost() {
        let mut fixture = Fixture::new();
        for name in ["www", "api"] {
            fixture.claims.inherit(&query(name), ips(&[1]).into_iter(), None);
        }
        assert_eq!(fixture.resolve("api", &[1], &[]), []);
        assert_eq!(fixture.fail("www"), ips(&[]));
        fixture.resolve("office", &[1], &[]);
        assert_eq!(fixture.fail("www"), ips(&[1]));
    }

    #[test]
    fn each_name_is_challenged_once_and_leaves_nothing_behind() {
        let mut fixture = Fixture::new();
        let names: Vec<_> = (0..100).map(|index| format!("site{index}")).collect();
        let count: usize = names.iter().map(|name| fixture.resolve(name, &[1], &[]).len()).sum();
        assert_eq!(count, 99);
        names.iter().for_each(|name| fixture.claims.remove(&query(name)));
        assert!(fixture.claims.by_name.is_empty() && fixture.claims.by_address.is_empty());
        assert!(fixture.claims.recent.is_empty());
    }
}
