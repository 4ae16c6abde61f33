//! Continues the IDs of the previous process, before the node builds any limiter.

use std::path::Path;

use tidegate_base::common::{stable_hash, time};
use tidegate_cluster::limits::usage_file::{self, SavedIds};
use tidegate_cluster::limits::usage_store;
use tidegate_config::Plan;
use tidegate_limits::LimiterRegistry;
use tidegate_limits::usage_ids::{Salt, UsageIds};

use super::edit::follow_edit;
use crate::admission::OwnerRecord;
use crate::storage::registry::{OWNER, USAGE};

/// The admissions that are assumed for a process that saved no weight.
const UNKNOWN_ADMISSIONS: u64 = 10_000;

/// The knowledge of how the usage that this process will restore was counted.
pub(crate) enum PreviousUsage {
    Known(UsageIds),
    /// A file of 0.7.0 or earlier has no IDs, and its salt follows from the `cluster` section.
    Derived {
        is_clustered: bool,
        is_plaintext: bool,
    },
}

impl PreviousUsage {
    /// Reads the state directory of `plan`. A damaged file is reported when its usage is restored.
    pub(crate) fn read(plan: &Plan) -> Option<Self> {
        let dir: &Path = match &plan.cluster {
            Some(cluster) => cluster.state_dir.as_deref()?,
            None => plan.state_dir.as_deref()?,
        };
        let bytes = usage_store::read(&USAGE.path(dir)).ok()?;
        let SavedIds { ids, has_owner_table } = usage_file::read_ids(&bytes).ok()?;
        if let Some(ids) = ids {
            return Some(PreviousUsage::Known(ids));
        }
        let record = OwnerRecord::read(dir);
        Some(PreviousUsage::Derived {
            // After a restore, the file exists but has no complete record yet.
            is_clustered: has_owner_table || OWNER.path(dir).exists(),
            is_plaintext: record.is_some_and(|record| !record.has_keys()),
        })
    }
}

/// Sets the IDs with which `limiters` start. A node without `previous` usage takes its salt from `plan`.
/// `last_good` loads the configuration that ran last, which describes usage that has no layout.
pub(crate) fn inherit(
    plan: &Plan,
    previous: Option<PreviousUsage>,
    last_good: impl FnOnce() -> Option<Plan>,
    limiters: &LimiterRegistry,
) {
    let has_usage = previous.is_some();
    let cluster = plan.cluster.as_ref();
    let configured = cluster.map_or(0, |cluster| cluster.client_salt());
    let mut ids = match previous {
        Some(PreviousUsage::Known(ids)) => ids,
        Some(PreviousUsage::Derived { is_clustered, is_plaintext }) => {
            let value = match cluster {
                Some(cluster) if is_plaintext => cluster.plaintext_salt(),
                Some(_) if is_clustered => configured,
                _ => 0,
            };
            UsageIds { salt: derived_salt(value, is_clustered), ..UsageIds::default() }
        }
        None => {
            UsageIds { salt: Salt { value: configured, ..Salt::default() }, ..UsageIds::default() }
        }
    };
    if has_usage
        && ids.layout.is_empty()
        && let Some(earlier) = last_good()
    {
        let described = follow_edit(&ids, &earlier.rules, time::unix_ms());
        // The copy may be outdated. A file of 0.7.0 or earlier has no lists that could show this.
        if ids.lists.is_empty() || described.in_use() == ids.in_use() {
            ids = described;
        }
    }
    let is_tentative = !ids.salt.is_clustered;
    if let Some(cluster) = cluster
        && is_tentative
    {
        limiters.expect_standalone_usage(stable_hash(0, cluster.node_name.0.as_bytes()));
    }
    let salt = Salt { is_clustered: cluster.is_some(), ..ids.salt };
    limiters.set_usage_ids(UsageIds { salt, is_tentative, ..ids });
}

/// The salt `value` of usage that was saved without a weight.
pub(crate) fn derived_salt(value: u64, is_clustered: bool) -> Salt {
    Salt { value, weight: 0, is_clustered }.after(UNKNOWN_ADMISSIONS)
}
