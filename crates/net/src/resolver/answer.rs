//! Combines the A and AAAA answers for one name.

use std::net::IpAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::search::QueryFailure;
use super::{Family, MIN_TTL, Resolved};

/// How long the addresses of a container name wait for the other family. Some name servers never
/// respond to AAAA queries, and a container name loses its addresses if a lookup takes 3 s.
const SECOND_FAMILY_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer for one name and one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DnsAnswer {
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
    Failed(QueryFailure),
}

/// The combined result for one candidate name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupResult {
    /// The name has an address in at least one family, which ends the search for both.
    Found(Resolved),
    /// The name has no usable address, so the next search domain is tried.
    NotFound { unreachable: bool },
    /// The lookup failed.
    Failed(QueryFailure),
}

/// Runs the IPv4 and IPv6 queries for one name concurrently.
pub(super) async fn join_queries(
    v4: impl Future<Output = DnsAnswer>,
    v6: impl Future<Output = DnsAnswer>,
    is_container: bool,
) -> (DnsAnswer, DnsAnswer) {
    let (mut v4, mut v6) = (pin!(v4), pin!(v6));
    let (family, first) = tokio::select! {
        biased;
        first = &mut v4 => (Family::V4, first),
        first = &mut v6 => (Family::V6, first),
    };
    let remaining = async {
        match family {
            Family::V4 => v6.await,
            Family::V6 => v4.await,
        }
    };
    let second = if is_container && matches!(first, DnsAnswer::Addresses { .. }) {
        timeout(SECOND_FAMILY_TIMEOUT, remaining).await.unwrap_or_else(|_| {
            DnsAnswer::Failed(QueryFailure {
                message: "no response".to_owned(),
                code: None,
                is_docker_down: false,
            })
        })
    } else {
        remaining.await
    };
    match family {
        Family::V4 => (first, second),
        Family::V6 => (second, first),
    }
}

/// Combines the IPv4 and IPv6 answers for one name.
pub(super) fn combine_answers(v4: DnsAnswer, v6: DnsAnswer, now: Instant) -> LookupResult {
    let unreachable = [&v4, &v6].contains(&&DnsAnswer::Unreachable);
    let mut addresses = Vec::new();
    let mut valid_for = Duration::MAX;
    let (mut failed, mut nx_domain) = (None, None);
    for (family, answer) in [(Family::V4, v4), (Family::V6, v6)] {
        match answer {
            DnsAnswer::Addresses { addresses: found, valid_until } => {
                addresses.extend(found);
                valid_for = valid_for.min(valid_until.saturating_duration_since(now));
            }
            DnsAnswer::Unreachable | DnsAnswer::NoRecords => {}
            DnsAnswer::FallbackNxDomain => nx_domain = Some(family),
            DnsAnswer::Failed(error) => failed = Some((family, error)),
        }
    }
    match failed {
        _ if !addresses.is_empty() => LookupResult::Found(Resolved {
            addresses: sort_and_dedup(addresses),
            valid_for: valid_for.max(MIN_TTL),
            // The name has an address, so it exists, and the NXDOMAIN counts as a failed lookup.
            unanswered: failed.map(|(family, _)| family).or(nx_domain),
            is_container: false,
        }),
        Some((_, error)) => LookupResult::Failed(error),
        None => LookupResult::NotFound { unreachable },
    }
}

/// Sorts with IPv4 first and removes duplicates.
pub(super) fn sort_and_dedup(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_base::common::time;

    fn parse_ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn address_answer(texts: &[&str], now: Instant, secs: u64) -> DnsAnswer {
        DnsAnswer::Addresses {
            addresses: parse_ips(texts),
            valid_until: now + Duration::from_secs(secs),
        }
    }

    fn timeout() -> QueryFailure {
        QueryFailure { message: "timed out".to_owned(), code: None, is_docker_down: false }
    }

    fn failed_answer() -> DnsAnswer {
        DnsAnswer::Failed(timeout())
    }

    #[test]
    fn either_family_is_enough_to_resolve() {
        let now = time::now();
        let v4 = || address_answer(&["10.0.0.2", "10.0.0.1", "10.0.0.2"], now, 60);
        let v6 = || address_answer(&["fd00::1"], now, 30);
        let resolved = |addresses: &[&str], secs, unanswered| {
            let valid_for = Duration::from_secs(secs);
            LookupResult::Found(Resolved {
                addresses: parse_ips(addresses),
                valid_for,
                unanswered,
                is_container: false,
            })
        };
        let both = resolved(&["10.0.0.1", "10.0.0.2", "fd00::1"], 30, None);
        assert_eq!(combine_answers(v4(), v6(), now), both);
        let only_v4 = resolved(&["10.0.0.1", "10.0.0.2"], 60, None);
        assert_eq!(combine_answers(v4(), DnsAnswer::NoRecords, now), only_v4);
        let v4_unanswered = resolved(&["fd00::1"], 30, Some(Family::V4));
        assert_eq!(combine_answers(failed_answer(), v6(), now), v4_unanswered);
        assert_eq!(combine_answers(DnsAnswer::FallbackNxDomain, v6(), now), v4_unanswered);
    }

    #[test]
    fn failure_of_one_family_is_not_a_negative_answer() {
        let now = time::now();
        let failed = LookupResult::Failed(timeout());
        assert_eq!(combine_answers(failed_answer(), DnsAnswer::NoRecords, now), failed);
        assert_eq!(combine_answers(DnsAnswer::NoRecords, failed_answer(), now), failed);
        assert_eq!(combine_answers(DnsAnswer::Unreachable, failed_answer(), now), failed);
        let not_found = LookupResult::NotFound { unreachable: false };
        assert_eq!(combine_answers(DnsAnswer::NoRecords, DnsAnswer::NoRecords, now), not_found);
        assert_eq!(
            combine_answers(DnsAnswer::FallbackNxDomain, DnsAnswer::FallbackNxDomain, now),
            not_found
        );
        let not_found = LookupResult::NotFound { unreachable: true };
        assert_eq!(combine_answers(DnsAnswer::NoRecords, DnsAnswer::Unreachable, now), not_found);
    }

    #[test]
    fn known_addresses_of_a_failed_family_are_kept() {
        let known = parse_ips(&["10.0.0.1", "10.0.0.2", "fd00::1"]);
        let merged = |addresses: &[&str], unanswered| {
            let valid_for = MIN_TTL;
            Resolved { addresses: parse_ips(addresses), valid_for, unanswered, is_container: false }
                .with_known(&known)
        };
        assert_eq!(merged(&["fd00::2"], None), parse_ips(&["fd00::2"]));
        let expected = parse_ips(&["10.0.0.1", "10.0.0.2", "fd00::2"]);
        assert_eq!(merged(&["fd00::2"], Some(Family::V4)), expected);
        assert_eq!(merged(&["10.0.0.3"], Some(Family::V6)), parse_ips(&["10.0.0.3", "fd00::1"]));
    }
}
