//! Consistent hashing by weighted rendezvous (Thaler, Ravishankar 1998; weights after
//! Schindelhauer, Schomaker 2005) with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2016).
//!
//! Each backend has a score for each client, and the highest score wins. When a backend is removed,
//! only its clients move. When a weight grows, clients move only to that backend. All nodes agree,
//! because a score depends only on the client's and the backend's address.

use super::WeightedBackend;
use super::pick::mix;

/// Extra connections allowed above the bound. Without them, affinity would break at low load: with
/// two connections in total, an even split allows one per backend.
const SLACK: u64 = 64;
/// With a [`HashBalanceFactor`], a backend may always exceed its share by this much. The slack is not
/// added to the multiple, because the sum would overload a backend that has only a few workers.
const FACTOR_SLACK: u64 = 2;

/// The multiple of its share of the load above which a backend passes keys on to other backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HashBalanceFactor {
    percent: u16,
}

impl HashBalanceFactor {
    /// Keeps every key on its backend, whatever the load.
    pub const UNBOUNDED: Self = HashBalanceFactor { percent: u16::MAX };

    /// Returns `None` unless `factor` is from 1 to 10.
    pub fn new(factor: f64) -> Option<Self> {
        let percent = (factor * 100.0).round() as u16;
        (1.0..=10.0).contains(&factor).then_some(HashBalanceFactor { percent })
    }

    /// The factor, rounded to two decimals.
    pub fn get(self) -> f64 {
        f64::from(self.percent) / 100.0
    }
}

/// The score of `backend` for `client`, in (0, ∞). Higher is better.
pub(super) fn score(client: u64, backend: &WeightedBackend) -> f64 {
    let bits = mix(client ^ mix(backend.id));
    // Uniform in (0, 1): 53 bits plus half a step, which excludes both ends.
    let uniform = ((bits >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
    f64::from(backend.weight) / -uniform.ln()
}

/// Whether `client` hashes to `backend` rather than to any of the `others`, ignoring load bounds.
pub fn belongs_to(
    client: u64,
    backend: &WeightedBackend,
    mut others: impl Iterator<Item = WeightedBackend>,
) -> bool {
    let backend_score = score(client, backend);
    others.all(|other| score(client, &other) <= backend_score)
}

/// The connection bound for a backend of `weight` when a pool with `load` connections gets one
/// more: `factor` times its share, or by default 5/4 of its share plus slack.
pub(super) fn load_bound(
    load: u64,
    weight: u32,
    total_weight: u64,
    factor: Option<HashBalanceFactor>,
) -> u64 {
    let percent_of_share = |percent: u16| {
        let scaled = u128::from(load + 1) * u128::from(weight) * u128::from(percent);
        scaled.div_ceil(u128::from(total_weight.max(1)) * 100) as u64
    };
    match factor {
        None => percent_of_share(125).saturating_add(SLACK),
        Some(HashBalanceFactor::UNBOUNDED) => u64::MAX,
        Some(factor) => {
            percent_of_share(factor.percent).max(percent_of_share(100).saturating_add(FACTOR_SLACK))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_bound_is_125_percent_of_share_plus_slack() {
        assert_eq!(load_bound(999, 1, 2, None), 625 + SLACK);
        assert_eq!(load_bound(999, 1, 4, None), 313 + SLACK);
        assert_eq!(load_bound(0, 1, 3, None), 1 + SLACK);
    }

    #[test]
    fn factor_replaces_the_multiple_and_the_slack() {
        let factor = HashBalanceFactor::new(1.5);
        assert_eq!(load_bound(7, 1, 4, factor), 2 + FACTOR_SLACK);
        assert_eq!(load_bound(999, 2, 4, factor), 750);
        assert_eq!(load_bound(999, 1, 1000, Some(HashBalanceFactor::UNBOUNDED)), u64::MAX);
        assert_eq!([0.9, 150.0, f64::NAN].map(HashBalanceFactor::new), [None; 3]);
    }

    #[test]
    fn every_client_belongs_to_one_backend() {
        let backends = [1, 2, 3].map(|id| WeightedBackend { id, weight: 1 });
        let owner_count = |client| {
            backends
                .iter()
                .filter(|backend| belongs_to(client, backend, backends.iter().copied()))
                .count()
        };
        assert!((0..1000).all(|client| owner_count(client) == 1));
    }

    #[test]
    fn wins_are_proportional_to_weight() {
        let light = WeightedBackend { id: 1, weight: 1 };
        let heavy = WeightedBackend { id: 2, weight: 3 };
        let wins = (0..40_000).filter(|&c| score(mix(c), &heavy) > score(mix(c), &light)).count();
        assert!((29_400..30_600).contains(&wins), "{wins}");
    }
}
