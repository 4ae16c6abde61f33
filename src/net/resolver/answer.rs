//! Combines the A and AAAA answers for one name.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::{Family, MIN_TTL, Resolved};

/// The answer for one name and one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Addresses {
        addresses: Vec<IpAddr>,
        valid_until: Instant,
    },
    /// This host cannot reach any of the returned addresses.
    Unreachable,
    /// NXDOMAIN, or no address of this family.
    NoRecords,
    /// NXDOMAIN from a fallback server after an earlier server failed. The fallback is often a
    /// public resolver that does not know internal names.
    FallbackNxDomain,
    /// All servers failed.
    Failed(String),
}

/// The combined result for one candidate name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// The name has an address in at least one family, which ends the search for both.
    Found(Resolved),
    /// The name has no usable address, so the next search domain is tried.
    NotFound { unreachable: bool },
    /// The lookup failed. This ends the search, because the next search domain could resolve to a
    /// different host.
    Failed(String),
}

/// Combines the IPv4 and IPv6 answers for one name.
pub(super) fn combine(v4: Answer, v6: Answer, now: Instant) -> Lookup {
    let unreachable = [&v4, &v6].contains(&&Answer::Unreachable);
    let mut addresses = Vec::new();
    let mut valid_for = Duration::MAX;
    let (mut failed, mut nx_domain) = (None, None);
    for (family, answer) in [(Family::V4, v4), (Family::V6, v6)] {
        match answer {
            Answer::Addresses { addresses: found, valid_until } => {
                addresses.extend(found);
                valid_for = valid_for.min(valid_until.saturating_duration_since(now));
            }
            Answer::Unreachable | Answer::NoRecords => {}
            Answer::FallbackNxDomain => nx_domain = Some(family),
            Answer::Failed(error) => failed = Some((family, error)),
        }
    }
    match failed {
        _ if !addresses.is_empty() => Lookup::Found(Resolved {
            addresses: sorted(addresses),
            valid_for: valid_for.max(MIN_TTL),
            // The name has an address, so it exists, and the NXDOMAIN counts as a failed lookup.
            unanswered: failed.map(|(family, _)| family).or(nx_domain),
        }),
        Some((_, error)) => Lookup::Failed(error),
        None => Lookup::NotFound { unreachable },
    }
}

/// Sorts with IPv4 first and removes duplicates.
pub(super) fn sorted(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn found(texts: &[&str], now: Instant, secs: u64) -> Answer {
        Answer::Addresses { addresses: ips(texts), valid_until: now + Duration::from_secs(secs) }
    }

    fn outage() -> Answer {
        Answer::Failed("timed out".to_owned())
    }

    #[test]
    fn either_family_is_enough_to_resolve() {
        let now = time::now();
        let v4 = || found(&["10.0.0.2", "10.0.0.1", "10.0.0.2"], now, 60);
        let v6 = || found(&["fd00::1"], now, 30);
        let resolved = |addresses: &[&str], secs, unanswered| {
            let valid_for = Duration::from_secs(secs);
            Lookup::Found(Resolved { addresses: ips(addresses), valid_for, unanswered })
        };
        let both = resolved(&["10.0.0.1", "10.0.0.2", "fd00::1"], 30, None);
        assert_eq!(combine(v4(), v6(), now), both);
        let only_v4 = resolved(&["10.0.0.1", "10.0.0.2"], 60, None);
        assert_eq!(combine(v4(), Answer::NoRecords, now), only_v4);
        let v4_unanswered = resolved(&["fd00::1"], 30, Some(Family::V4));
        assert_eq!(combine(outage(), v6(), now), v4_unanswered);
        assert_eq!(combine(Answer::FallbackNxDomain, v6(), now), v4_unanswered);
    }

    #[test]
    fn failure_of_one_family_is_not_a_negative_answer() {
        let now = time::now();
        let unknown = Lookup::Failed("timed out".to_owned());
        assert_eq!(combine(outage(), Answer::NoRecords, now), unknown);
        assert_eq!(combine(Answer::NoRecords, outage(), now), unknown);
        assert_eq!(combine(Answer::Unreachable, outage(), now), unknown);
        let next = Lookup::NotFound { unreachable: false };
        assert_eq!(combine(Answer::NoRecords, Answer::NoRecords, now), next);
        assert_eq!(combine(Answer::FallbackNxDomain, Answer::FallbackNxDomain, now), next);
        let next = Lookup::NotFound { unreachable: true };
        assert_eq!(combine(Answer::NoRecords, Answer::Unreachable, now), next);
    }

    #[test]
    fn known_addresses_of_a_failed_family_are_kept() {
        let known = ips(&["10.0.0.1", "10.0.0.2", "fd00::1"]);
        let merged = |addresses: &[&str], unanswered| {
            let valid_for = MIN_TTL;
            Resolved { addresses: ips(addresses), valid_for, unanswered }.with_known(&known)
        };
        assert_eq!(merged(&["fd00::2"], None), ips(&["fd00::2"]));
        let kept = ips(&["10.0.0.1", "10.0.0.2", "fd00::2"]);
        assert_eq!(merged(&["fd00::2"], Some(Family::V4)), kept);
        assert_eq!(merged(&["10.0.0.3"], Some(Family::V6)), ips(&["10.0.0.3", "fd00::1"]));
    }
}
