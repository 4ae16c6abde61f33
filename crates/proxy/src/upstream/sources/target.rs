//! The addresses of a listed backend, each with its weight and rank.

use std::net::SocketAddr;
use std::sync::Arc;

use tidegate_base::common::BackendSocket;
use tidegate_net::resolver::SrvRecord;

use super::discovery::Instance;
use crate::upstream::plan::BackendPlan;

/// The rank of a backend with `backup: true`. It follows all SRV priorities of the other backends.
const BACKUP_RANK: u32 = 1 << 16;
/// The highest weight that the configuration allows.
const MAX_WEIGHT: u32 = 65_535;

/// One address of a listed backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::upstream) struct Target {
    pub(in crate::upstream) address: BackendSocket,
    pub(in crate::upstream) weight: u32,
    /// 0 for a primary. A backup is used only if no backend with a lower rank is usable.
    pub(in crate::upstream) rank: u32,
    pub(in crate::upstream) zone: Option<Arc<str>>,
    pub(in crate::upstream) is_draining: bool,
}

impl Target {
    /// An address that has the settings of `plan`.
    pub(in crate::upstream) fn new(plan: &BackendPlan, address: BackendSocket) -> Target {
        Target {
            address,
            weight: plan.weight,
            rank: base_rank(plan),
            zone: plan.zone.clone(),
            is_draining: false,
        }
    }

    /// The addresses of the service `plan`.
    pub(super) fn from_instances(plan: &BackendPlan, instances: &[Instance]) -> Vec<Target> {
        let weight_of = |instance: &Instance| instance.weight.min(MAX_WEIGHT);
        let factor = weight_factor(plan, instances.iter().map(weight_of));
        let target = |instance: &Instance| Target {
            address: BackendSocket::Tcp(instance.address),
            weight: weight_of(instance) * factor,
            rank: base_rank(plan),
            zone: instance.zone.as_ref().or(plan.zone.as_ref()).cloned(),
            is_draining: instance.draining,
        };
        instances.iter().map(target).collect()
    }

    /// The addresses in the sorted `records` of the SRV name `plan`. Each priority is one rank.
    pub(super) fn from_srv(plan: &BackendPlan, records: &[SrvRecord]) -> Vec<Target> {
        // In SRV, weight 0 means "no preference" rather than "no traffic".
        let weight_of = |record: &SrvRecord| u32::from(record.weight.max(1));
        let factor = weight_factor(plan, records.iter().map(weight_of));
        // A priority without addresses keeps its rank, so that backups do not become primaries.
        let priorities = records.chunk_by(|left, right| left.priority == right.priority);
        let mut targets = Vec::new();
        for (rank, records) in (base_rank(plan)..).zip(priorities) {
            for record in records {
                targets.extend(record.addresses.iter().map(|ip| Target {
                    weight: weight_of(record) * factor,
                    rank,
                    ..Target::new(plan, BackendSocket::Tcp(SocketAddr::new(*ip, record.port)))
                }));
            }
        }
        targets
    }
}

/// The multiplier for the `weights` from DNS or service discovery: the configured weight, lowered
/// so that no product exceeds `MAX_WEIGHT`. Capping each product instead would distort their
/// proportions.
fn weight_factor(plan: &BackendPlan, weights: impl Iterator<Item = u32>) -> u32 {
    plan.weight.min(MAX_WEIGHT / weights.fold(1, u32::max))
}

fn base_rank(plan: &BackendPlan) -> u32 {
    if plan.backup { BACKUP_RANK } else { 0 }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::Endpoint;

    use super::*;

    /// The weight and rank for each record, which is given as priority and weight.
    fn targets(weight: u32, backup: bool, records: &[(u16, u16)]) -> Vec<(u32, u32)> {
        let plan = BackendPlan { weight, backup, ..BackendPlan::new(Endpoint::srv("a").unwrap()) };
        let record = |&(priority, weight): &(u16, u16)| SrvRecord {
            priority,
            target: "a.".into(),
            port: 80,
            weight,
            addresses: vec![[10, 0, 0, 1].into()],
        };
        let records: Vec<_> = records.iter().map(record).collect();
        Target::from_srv(&plan, &records).iter().map(|t| (t.weight, t.rank)).collect()
    }

    #[test]
    fn priorities_become_ranks_and_weight_zero_still_gets_traffic() {
        let records = [(10, 0), (10, 3), (20, 1), (900, 1)];
        assert_eq!(targets(1, false, &records), [(1, 0), (3, 0), (1, 1), (1, 2)]);
        assert_eq!(targets(1, true, &records[1..3]), [(3, BACKUP_RANK), (1, BACKUP_RANK + 1)]);
    }

    #[test]
    fn backups_stay_backups_if_the_primary_has_no_address() {
        let plan = BackendPlan::new(Endpoint::srv("a").unwrap());
        let record = |priority: u16, port: u16| SrvRecord {
            priority,
            target: "a.".into(),
            port,
            weight: 1,
            addresses: vec![[10, 0, 0, 1].into()],
        };
        let primary = SrvRecord { addresses: Vec::new(), ..record(10, 80) };
        let targets = Target::from_srv(&plan, &[primary, record(20, 81), record(20, 82)]);
        assert_eq!(targets.iter().map(|target| target.rank).collect::<Vec<_>>(), [1, 1]);
    }

    #[test]
    fn configured_weight_scales_the_records_in_proportion() {
        assert_eq!(targets(2, false, &[(0, 1), (0, 3)]), [(2, 0), (6, 0)]);
        assert_eq!(targets(0, false, &[(0, 1), (0, 3)]), [(0, 0), (0, 0)]);
        assert_eq!(targets(9, false, &[(0, 10_000), (0, 30_000)]), [(20_000, 0), (60_000, 0)]);
    }
}
