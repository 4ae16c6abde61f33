//! The part of the survey that requests the evidence of the seeds. A decision waits for each of these
//! rounds, so they run on demand and with a new lookup.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tidegate_base::common::time;
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_net::Resolver;

use super::seed_client::{SeedClient, initial_seeds};
use crate::admission::{MAX_QUERIED_SEEDS, Predecessor, SeedCheck, StateOwner, request_evidence};

/// Runs [`StateOwner::claim`] with the first round of the survey. Returns `None` for a standalone
/// node.
pub(crate) async fn claim_state(
    plan: &Plan,
    resolver: &Resolver,
    predecessor: Option<Predecessor>,
) -> Result<Option<StateOwner>, String> {
    let Some(cluster) = &plan.cluster else { return Ok(None) };
    let inspect_seeds = |channel: Arc<Channel>, skipped: BTreeSet<SocketAddr>| async move {
        let mut queries = Vec::new();
        for seed in initial_seeds(resolver, cluster).await {
            if !skipped.contains(&seed) && queries.len() < MAX_QUERIED_SEEDS {
                queries.push(request_evidence(cluster, &channel, seed, None));
            }
        }
        let responses = join_all(queries).await;
        Vec::from_iter(responses.into_iter().flatten())
    };
    StateOwner::claim(plan, cluster, predecessor, inspect_seeds).await.map(Some)
}

impl SeedClient {
    /// Whether the seeds exclude the peer of `check`. The first conclusive response decides, so a seed
    /// that is down rarely delays the join.
    pub(crate) async fn excludes(&self, channel: &Channel, mut check: SeedCheck<'_>) -> bool {
        let mut queries = FuturesUnordered::new();
        for seed in check.select(initial_seeds(&self.resolver, &self.plan).await) {
            queries.push(request_evidence(&self.plan, channel, seed, None));
        }
        while let Some(response) = queries.next().await {
            if response.is_some_and(|seed| check.record(&seed, time::unix_ms())) {
                break;
            }
        }
        check.excludes_peer()
    }
}
