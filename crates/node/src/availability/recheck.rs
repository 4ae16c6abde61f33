//! Replaces the stored health of some pools with new check results, before a command moves traffic.
//! With the default settings, a backend that has stopped still counts as up for 9 s.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{RuleName, time};
use tidegate_proxy::upstream::{Pool, PoolStatus};

/// How long a command waits for health checks. A backend without a result then counts as down.
pub(crate) const RECHECK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pools that one command checks. The default has none, and so reports the stored health.
#[derive(Default)]
pub(crate) struct Recheck {
    pools: Vec<Arc<Pool>>,
    names: HashSet<RuleName>,
}

impl Recheck {
    /// Starts the checks of `pools`. A check that began `since` that time need not be repeated.
    pub(crate) fn start<'a>(
        pools: impl IntoIterator<Item = &'a Arc<Pool>>,
        since: Instant,
    ) -> Self {
        let recheck = Recheck::resume(pools);
        recheck.pools.iter().for_each(|pool| pool.recheck(since));
        recheck
    }

    /// Follows the checks that an earlier call of [`Recheck::start`] has started.
    pub(crate) fn resume<'a>(pools: impl IntoIterator<Item = &'a Arc<Pool>>) -> Self {
        let mut recheck = Recheck::default();
        for pool in pools {
            if recheck.names.insert(pool.plan().rule.clone()) {
                recheck.pools.push(Arc::clone(pool));
            }
        }
        recheck
    }

    /// Waits for all results, up to [`RECHECK_TIMEOUT`].
    pub(crate) async fn finish(&self) {
        self.wait(time::now() + RECHECK_TIMEOUT, |_| false).await;
    }

    /// Waits until each pool has all its results, or `is_decided` without the remaining ones.
    /// Returns `false` if `deadline` passes first.
    pub(crate) async fn wait(&self, deadline: Instant, is_decided: impl Fn(&Pool) -> bool) -> bool {
        for pool in &self.pools {
            while pool.is_rechecking() && !is_decided(pool) {
                if time::now() >= deadline {
                    return false;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        true
    }

    /// The status of any pool, with the new results if it is among the checked ones.
    pub(crate) fn status(&self, pool: &Pool) -> PoolStatus {
        if self.names.contains(&pool.plan().rule) {
            pool.rechecked_snapshot()
        } else {
            pool.snapshot()
        }
    }
}
