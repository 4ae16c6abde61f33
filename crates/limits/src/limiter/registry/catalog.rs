//! Describes a node's limits for the cluster.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_base::common::id::stable_hash;

use crate::cluster_api::LimitCatalog;
use crate::limiter::Limiter;
use crate::limiter::reload::renames::Renames;
use crate::limiter::tiers::tier_name;
use crate::plan::{Consistency, LimitScope};

/// Builds the ID mappings for peers that know a limit by another ID: its ID before a reload or
/// restart. An alias never shadows a current ID.
pub(super) fn build_catalog(
    shared: &HashMap<LimitId, Arc<Limiter>>,
    all: &[Arc<Limiter>],
    renames: &Renames,
) -> LimitCatalog {
    let mut catalog = LimitCatalog::default();
    let node_limiters = all.iter().filter(|limiter| limiter.plan().scope == LimitScope::Node);
    catalog.node_limits.extend(node_limiters.map(|limiter| limiter.family()));
    catalog.aliases.extend(renames.iter().filter(|(_, new)| shared.contains_key(*new)));
    for (id, limiter) in shared {
        match limiter.parent {
            Some(parent) => _ = catalog.parents.insert(*id, parent),
            None => _ = catalog.base_limits.insert(*id),
        }
        if limiter.counts_logins {
            catalog.login_limits.insert(*id);
        }
        if limiter.is_metered() {
            catalog.metered.insert(*id);
        }
        if limiter.plan().sharing.consistency == Consistency::Strict {
            catalog.strict.insert(*id);
        }
        if let Some(index) =
            limiter.tier_index.lock().as_ref().filter(|index| index.plans.len() > 1)
        {
            catalog.plans.insert(*id, Arc::clone(&index.plans));
        }
        catalog.configured.insert(*id);
        if let Some(previous) = limiter.alternate_ids().and_then(|ids| ids.previous)
            && !shared.contains_key(&previous)
        {
            catalog.aliases.insert(previous, *id);
        }
    }
    for limit in shared.values().filter(|limiter| limiter.parent.is_none()) {
        add_slow_leases(&mut catalog, limit, shared);
    }
    catalog.lease_digest |= 1;
    catalog
}

/// Adds `limit` and its tiers to the slow limits with leases. Retired tiers are omitted, because a
/// node that has restarted lacks them.
fn add_slow_leases(
    catalog: &mut LimitCatalog,
    limit: &Limiter,
    shared: &HashMap<LimitId, Arc<Limiter>>,
) {
    let index = limit.tier_index.lock().clone().unwrap_or_default();
    // A tier's ID covers its quota. The sums do not depend on the order of the entries.
    let mut digest = stable_hash(limit.plan.id.0, tier_name(limit.plan.algorithm).as_bytes());
    let mut tiers = BTreeSet::from([limit.plan.id]);
    for plan in index.plans.iter().skip(1) {
        digest = digest.wrapping_add(plan.0);
        tiers.insert(*plan);
    }
    for (key, tier) in index.overrides() {
        digest = digest.wrapping_add(key.0.wrapping_mul(tier.0 | 1));
        tiers.insert(tier);
    }
    for tier in tiers.iter().filter_map(|id| shared.get(id)).filter(|tier| tier.has_slow_leases()) {
        catalog.slow_leases.insert(tier.plan.id, tier.spec.meter.burst() as u32);
        let tier_digest = stable_hash(digest, &tier.plan.id.0.to_le_bytes());
        catalog.lease_digest = catalog.lease_digest.wrapping_add(tier_digest);
    }
}
