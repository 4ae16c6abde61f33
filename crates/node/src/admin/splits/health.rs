//! Checks, before a split, that every node can serve the groups that gain traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::splits::{SplitProgress, SplitRequest};
use tidegate_admin::humanize::short_list;
use tidegate_base::common::time;
use tidegate_cluster::overrides::Split;
use tidegate_proxy::upstream::Pool;

use super::{Group, SplitCommands, pool_names};
use crate::availability::{Availability, RECHECK_TIMEOUT, Recheck};
use crate::peers::peer_calls::{PeerError, PeerQuery, Reply};

/// How long one query waits for check results. This is shorter than the timeout of a peer call.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1200);

/// A node's response to [`PeerQuery::CheckSplit`]. The field names are a wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupHealth {
    /// Some results are outstanding. The other fields count their backends as down.
    is_pending: bool,
    /// A phrase for each group that gains traffic, and in which no backend responds.
    failures: Vec<String>,
    /// Requests that succeed now would reach such a group.
    loses_requests: bool,
}

impl SplitCommands {
    /// Reports whether every group that would gain traffic is healthy on every node.
    ///
    /// # Errors
    /// The request is invalid, or waiting for the split could never succeed.
    pub(crate) async fn check_split(
        &self,
        request: &SplitRequest,
    ) -> Result<SplitProgress, CommandError> {
        let (split, _) = self.plan_split(request)?;
        let mut replies = self.cluster_health(&split).await;
        if request.allow_missing {
            self.delivery.omit_missing_nodes(&mut replies);
        }
        let mut remaining = Vec::new();
        for Reply { node, result } in replies {
            match result {
                Ok(health) => {
                    remaining.extend(health.failures.iter().map(|text| format!("{node} {text}")));
                }
                Err(PeerError::Unsupported) => {
                    return Err(CommandError::Conflict(format!(
                        "{node} runs an older version, which cannot check or report its groups; \
                         upgrade it, or omit `--wait`"
                    )));
                }
                Err(why) => remaining.push(format!("{node} {why}")),
            }
        }
        Ok(SplitProgress::new(remaining))
    }

    /// Runs the checks for `split`, which also return recovered backends to service. Returns warnings
    /// to append to the response. A node that does not respond blocks nothing.
    ///
    /// # Errors
    /// Working traffic would move to a group in which no backend responds, and `force` is not set.
    pub(super) async fn guard_split(
        &self,
        split: &Split,
        force: bool,
    ) -> Result<String, CommandError> {
        let (mut warnings, mut nodes_by_failure) = (String::new(), BTreeMap::<_, Vec<_>>::new());
        for Reply { node, result } in self.cluster_health(split).await {
            match result {
                Ok(health) if health.loses_requests && !force => {
                    nodes_by_failure.entry(health.failures.join(", and ")).or_default().push(node);
                }
                Err(PeerError::Unsupported) => {
                    warnings += &format!(
                        "\nwarning: {node} has not checked the groups, because it runs an older version"
                    );
                }
                // The confirmation of the split reports the other errors.
                Ok(_) | Err(_) => {}
            }
        }
        let Some((failure, nodes)) = nodes_by_failure.into_iter().next() else {
            return Ok(warnings);
        };
        let others = match &nodes[1..] {
            [] => String::new(),
            others => format!(" (also {})", short_list(others.iter().map(|node| &*node.0))),
        };
        Err(CommandError::Conflict(format!(
            "{}{others} {failure}, so clients of {} would be rejected; add `--wait` if the group is \
             starting, or add `--force` to proceed",
            nodes[0], split.route
        )))
    }

    /// Checks the groups of `split` on this node, or follows the same checks if the query `is_repeated`.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn local_health(
        &self,
        split: &Split,
        is_repeated: bool,
    ) -> Result<GroupHealth, String> {
        let groups = self.groups(split)?;
        let gaining = gaining_groups(&groups);
        if gaining.is_empty() {
            return Ok(GroupHealth::default());
        }
        let (now, used) = (time::now(), groups.iter().filter(|g| g.current > 0 || g.next > 0));
        let pools = Vec::from_iter(used.map(|group| &group.pool));
        let recheck = if is_repeated { Recheck::resume(pools) } else { Recheck::start(pools, now) };
        if !is_repeated {
            self.old_processes.recheck_pools(pool_names(gaining.iter().copied())).await;
        }
        let gaining_checks = Recheck::resume(gaining.iter().map(|group| &group.pool));
        let mut is_done = gaining_checks.wait(now + QUERY_TIMEOUT, |_| false).await;
        let (mut failures, mut stays_in_rotation) = (Vec::new(), false);
        for Group { name, pool, .. } in gaining {
            if let Some(cause) = failure(&recheck, pool) {
                failures.push(format!("has no available backend in group {name} ({cause})"));
                // Other groups take over the share of a group only once it is marked down.
                stays_in_rotation |= pool.has_available_backend();
            }
        }
        if failures.is_empty() {
            return Ok(GroupHealth { is_pending: !is_done, ..GroupHealth::default() });
        }
        is_done &= recheck.wait(now + QUERY_TIMEOUT, |_| false).await;
        let responding =
            Vec::from_iter(groups.iter().filter(|group| failure(&recheck, &group.pool).is_none()));
        let serves_now = responding.iter().any(|group| group.current > 0);
        let serves_next = responding.iter().any(|group| group.next > 0);
        let loses_requests = serves_now && (stays_in_rotation || !serves_next);
        Ok(GroupHealth { is_pending: !is_done, failures, loses_requests })
    }

    /// Collects the results of all nodes. A check can take longer than a peer call, so the query is
    /// repeated while results are outstanding.
    async fn cluster_health(&self, split: &Split) -> Vec<Reply<GroupHealth>> {
        let (deadline, mut is_repeated) = (time::now() + RECHECK_TIMEOUT, false);
        loop {
            let query = PeerQuery::CheckSplit { split: split.into(), is_repeated };
            let local = self.local_health(split, is_repeated);
            let replies = self.delivery.query_every_node(&query, local).await;
            let mut results = replies.iter().flat_map(|reply| &reply.result);
            if !results.any(|health| health.is_pending) || time::now() >= deadline {
                return replies;
            }
            is_repeated = true;
        }
    }
}

/// The groups whose share of the total weight increases.
fn gaining_groups(groups: &[Group]) -> Vec<&Group> {
    let current_total: u64 = groups.iter().map(|group| u64::from(group.current)).sum();
    let next_total: u64 = groups.iter().map(|group| u64::from(group.next)).sum();
    let gains = |group: &&Group| {
        u64::from(group.next) * current_total > u64::from(group.current) * next_total
    };
    groups.iter().filter(gains).collect()
}

/// Why no backend of `pool` responds, or `None` if one does.
fn failure(recheck: &Recheck, pool: &Pool) -> Option<String> {
    let status = recheck.status(pool);
    match Availability::of_backends(pool.plan(), &Vec::from_iter(&status.backends)) {
        Some(Availability::Serving) => None,
        Some(Availability::Unknown(cause) | Availability::Down(cause)) => Some(cause),
        None => Some("it has no backends".to_owned()),
    }
}
