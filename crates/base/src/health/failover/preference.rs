//! The one order of preference in which a client tries a pool's backends:
//!
//! 1. healthy backends;
//! 2. backends without a check result;
//! 3. ejected backends;
//! 4. backends that are down.
//!
//! Within each class, primaries come before backups, and a slow backend comes after the other
//! backends of its rank. The first class that has a backend is in service. A client reaches the later
//! classes only after all earlier backends have failed for it.
//!
//! An ejected backend that keeps its clients also stays ahead of the healthy backups.

use crate::common::Ratio;
use crate::health::{BackupPolicy, CombinedVerdict, Eligibility, select};

/// Whether a client depends on reaching the same backend every time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Affinity {
    /// Any primary can serve the client.
    Free,
    /// A sticky cookie or a hash of the client selects the backend, which may have its session.
    Tied,
}

/// The position of a backend in the order, beyond what its [`Eligibility`] determines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Passes its checks.
    Healthy,
    /// Passes its checks, but responds far more slowly than its peers.
    Slow,
    /// Has no check result yet.
    Unchecked,
    /// Passes its checks, but is ejected or has an open circuit.
    Ejected,
    /// Fails its checks, but may have recovered since the last one.
    Down,
    /// Is not a last resort.
    Barred,
}

impl Standing {
    /// The standing of a backend that is not slow. `is_last_resort` means that its check allows it to
    /// be tried without a positive verdict.
    pub fn of(verdict: CombinedVerdict, is_ejected: bool, is_last_resort: bool) -> Self {
        match verdict {
            CombinedVerdict::Good | CombinedVerdict::Doubted if is_ejected => Standing::Ejected,
            CombinedVerdict::Good | CombinedVerdict::Doubted => Standing::Healthy,
            CombinedVerdict::Unknown if is_last_resort => Standing::Unchecked,
            CombinedVerdict::Bad if is_last_resort => Standing::Down,
            CombinedVerdict::Unknown | CombinedVerdict::Bad => Standing::Barred,
        }
    }
}

/// A backend that a client may use.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The weight and the health.
    pub eligibility: Eligibility,
    /// The position if `eligibility` does not select the backend, or if it is slow.
    pub standing: Standing,
    /// 0 for a primary.
    pub rank: u32,
    /// The backend serves its tied clients, even if it is ejected.
    pub keeps_clients: bool,
}

/// Backends that are equally preferred. The balancing algorithm chooses among them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreferenceTier {
    /// The index and effective weight of each backend.
    pub backends: Vec<(usize, u32)>,
    /// The backends are slow, and otherwise belong to the previous tier. They also take the clients
    /// for which that tier has no room.
    pub extends_previous: bool,
}

/// The order of preference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// No tier is empty.
    pub tiers: Vec<PreferenceTier>,
    /// The number of leading tiers that are in service.
    pub in_service: usize,
    /// Too few backends are healthy, so all are in service.
    pub panic: bool,
    /// The backends in service are all down.
    pub is_last_resort: bool,
}

/// Backends with equal keys form a tier, and lower keys are preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TierKey {
    class: Standing,
    precedence: (u32, usize),
    /// Orders the backends of one class and precedence.
    standing: Standing,
}

impl Preference {
    /// Orders `candidates`. With `keeps_slow`, slow backends keep their position, because the
    /// algorithm ties clients to them.
    pub fn new(
        candidates: &[Candidate],
        panic_threshold: Ratio,
        backup_policy: BackupPolicy,
        keeps_slow: bool,
    ) -> Self {
        let eligibility: Vec<_> = candidates.iter().map(|backend| backend.eligibility).collect();
        let selection = select(&eligibility, panic_threshold);
        let mut selected_weights = vec![None; candidates.len()];
        for (index, weight) in selection.first.into_iter().chain(selection.then) {
            selected_weights[index] = Some(weight);
        }
        let precedence_of = |index: usize| backup_policy.precedence(candidates[index].rank, index);
        let selected = (0..candidates.len()).filter(|index| selected_weights[*index].is_some());
        let last_selected = selected.map(precedence_of).max();
        let mut keyed = Vec::with_capacity(candidates.len());
        for (index, candidate) in candidates.iter().enumerate() {
            let Candidate { eligibility, standing, keeps_clients, .. } = *candidate;
            let precedence = precedence_of(index);
            let (class, standing) = match selected_weights[index] {
                Some(_) if standing == Standing::Slow && !keeps_slow => {
                    (Standing::Healthy, standing)
                }
                Some(_) => (Standing::Healthy, Standing::Healthy),
                None if eligibility.weight == 0 => continue,
                None if keeps_clients && Some(precedence) < last_selected => {
                    (Standing::Healthy, Standing::Ejected)
                }
                None if standing == Standing::Barred => continue,
                None => (standing, standing),
            };
            // Effective weights are in hundredths.
            let weight = selected_weights[index].unwrap_or(eligibility.weight.saturating_mul(100));
            keyed.push((TierKey { class, precedence, standing }, (index, weight)));
        }
        keyed.sort_by_key(|(key, _)| *key);
        if backup_policy == BackupPolicy::First {
            // A failed connect must not send one client to a second backup while the other clients
            // still use the first.
            let mut has_backup = false;
            keyed.retain(|(key, _)| {
                key.precedence.0 == 0 || !std::mem::replace(&mut has_backup, true)
            });
        }
        Preference { panic: selection.panic, ..Preference::from_sorted(&keyed) }
    }

    /// Groups backends with equal keys into tiers. `keyed` is sorted with the most preferred key
    /// first, and pairs each key with a backend's index and weight. The tiers of the best class are
    /// in service.
    fn from_sorted(keyed: &[(TierKey, (usize, u32))]) -> Self {
        let Some(&(TierKey { class: best, .. }, _)) = keyed.first() else {
            return Preference::default();
        };
        let mut preference =
            Preference { is_last_resort: best == Standing::Down, ..Preference::default() };
        let mut previous = None;
        for tier in keyed.chunk_by(|left, right| left.0 == right.0) {
            let key = tier[0].0;
            preference.in_service += usize::from(key.class == best);
            preference.tiers.push(PreferenceTier {
                backends: tier.iter().map(|(_, backend)| *backend).collect(),
                extends_previous: key.standing == Standing::Slow
                    && previous == Some(TierKey { standing: Standing::Healthy, ..key }),
            });
            previous = Some(key);
        }
        preference
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Barred, Down, Ejected, Healthy, Slow, Unchecked};
    use super::*;
    use crate::health::Condition;

    fn candidate(&(rank, standing): &(u32, Standing)) -> Candidate {
        let condition = match standing {
            Healthy | Slow => Condition::Usable { percent: 100 },
            Unchecked => Condition::Unknown,
            Ejected | Down | Barred => Condition::Out,
        };
        Candidate {
            eligibility: Eligibility { weight: 1, backup: rank > 0, condition },
            standing,
            rank,
            keeps_clients: false,
        }
    }

    fn preference(policy: BackupPolicy, backends: &[(u32, Standing)]) -> Preference {
        let candidates: Vec<_> = backends.iter().map(candidate).collect();
        Preference::new(&candidates, Ratio::percent(0.0), policy, false)
    }

    fn indexes(preference: &Preference) -> Vec<Vec<usize>> {
        let of_tier = |tier: &PreferenceTier| tier.backends.iter().map(|pair| pair.0).collect();
        preference.tiers.iter().map(of_tier).collect()
    }

    #[test]
    fn order_ends_with_ejected_and_down_backends() {
        let backends = [
            (0, Down),
            (0, Ejected),
            (0, Barred),
            (0, Unchecked),
            (2, Healthy),
            (1, Healthy),
            (0, Slow),
            (0, Healthy),
        ];
        let order = preference(BackupPolicy::All, &backends);
        assert_eq!(indexes(&order), [[7], [6], [5], [4], [3], [1], [0]]);
        assert_eq!((order.in_service, order.is_last_resort), (4, false));
        let extending: Vec<_> = order.tiers.iter().map(|tier| tier.extends_previous).collect();
        assert_eq!(extending, [false, true, false, false, false, false, false]);
    }

    #[test]
    fn ejected_backend_that_keeps_its_clients_is_in_service_only_ahead_of_a_backup() {
        let mut candidates = [(0, Ejected), (0, Healthy), (1, Healthy)].each_ref().map(candidate);
        candidates[0].keeps_clients = true;
        let order =
            |candidates| Preference::new(candidates, Ratio::percent(0.0), BackupPolicy::All, false);
        let with_backup = order(&candidates[..]);
        assert_eq!(indexes(&with_backup), [[1], [0], [2]]);
        assert!(!with_backup.tiers[1].extends_previous, "a full primary must not overflow into it");
        assert_eq!((with_backup.in_service, order(&candidates[..2]).in_service), (3, 1));
    }

    #[test]
    fn best_remaining_class_is_in_service() {
        let order = preference(BackupPolicy::All, &[(0, Down), (1, Down), (0, Down)]);
        assert_eq!(indexes(&order), [vec![0, 2], vec![1]]);
        assert_eq!((order.in_service, order.is_last_resort), (2, true));
        assert_eq!(preference(BackupPolicy::All, &[(0, Barred)]), Preference::default());
    }

    #[test]
    fn first_policy_offers_a_single_backup() {
        let backends = [(0, Down), (1, Ejected), (1, Healthy), (1, Healthy)];
        assert_eq!(indexes(&preference(BackupPolicy::First, &backends)), [[2], [0]]);
    }

    #[test]
    fn backups_follow_the_policy_and_their_ranks() {
        let tiers = |policy, backends: &[_]| indexes(&preference(policy, backends));
        let (all, first) = (BackupPolicy::All, BackupPolicy::First);
        let backends = [(0, Healthy), (0, Healthy), (1, Barred), (1, Healthy), (1, Healthy)];
        assert_eq!(tiers(first, &backends), [vec![0, 1], vec![3]]);
        assert_eq!(tiers(all, &backends), [vec![0, 1], vec![3, 4]]);
        let backends = [(3, Healthy), (0, Barred), (2, Healthy), (1, Healthy), (1, Healthy)];
        assert_eq!(tiers(all, &backends), [vec![3, 4], vec![2], vec![0]]);
        assert_eq!(tiers(first, &backends), [vec![3]]);
    }

    #[test]
    fn drained_backend_is_never_offered_and_hashing_keeps_slow_backends() {
        let mut candidates = [(0, Ejected), (0, Slow), (0, Healthy)].each_ref().map(candidate);
        candidates[0].eligibility.weight = 0;
        let order = Preference::new(&candidates, Ratio::percent(0.0), BackupPolicy::All, true);
        assert_eq!(indexes(&order), [[1, 2]]);
    }
}
