//! Reports and closes what the groups with weight 0 still serve after a split.

use std::borrow::Cow;

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::splits::{SplitProgress, SplitRequest};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::text::phrases::pluralize;
use tidegate_base::common::time;
use tidegate_cluster::overrides::{IssuedSplit, Split};

use super::{Group, LOG_TARGET, SplitCommands, pool_names};
use crate::change::route_table::RouteTable;
use crate::overrides::split_overrides;
use crate::peers::peer_calls::{PeerQuery, Reply};

/// How long after a split a group counts as busy if another route uses it too. Such a group may never
/// become idle, but the requests from before the split need time to finish.
const SHARED_GROUP_WAIT_MS: u64 = 30_000;

impl SplitCommands {
    /// Reports whether every node has applied the split, and has nothing in flight at its groups with
    /// weight 0.
    ///
    /// # Errors
    /// The request is invalid.
    pub(crate) async fn split_status(
        &self,
        request: &SplitRequest,
    ) -> Result<SplitProgress, CommandError> {
        let (split, _) = self.plan_split(request)?;
        let mut replies = self.cluster_load(&split, false).await;
        if request.allow_missing {
            self.delivery.omit_missing_nodes(&mut replies);
        }
        let mut remaining = Vec::new();
        for Reply { node, result } in replies {
            let phrases = result.unwrap_or_else(|why| vec![why.to_string()]);
            remaining.extend(phrases.iter().map(|phrase| format!("{node} {phrase}")));
        }
        Ok(SplitProgress::new(remaining))
    }

    /// Closes the connections of the groups with weight 0 on every node that has applied the split.
    ///
    /// # Errors
    /// The request is invalid, or its weights are not in effect.
    pub(crate) async fn cut_split(&self, request: &SplitRequest) -> Result<String, CommandError> {
        let (split, _) = self.plan_split(request)?;
        let groups = self.groups(&split).unwrap_or_default();
        if groups.iter().any(|group| group.current != group.next) {
            let problem = "has other weights; list them with `tidegate split`";
            return Err(CommandError::Conflict(format!("{} {problem}", split.route)));
        }
        let mut message = format!(
            "the connections of the groups of {} with weight 0 are closed, except in groups that other routes use",
            split.route
        );
        tracing::info!(target: LOG_TARGET, "command accepted: {message}");
        self.node.events.tell(EventKind::ConnectionsClosed, split.route.to_string(), &message);
        for Reply { node, result } in self.cluster_load(&split, true).await {
            if let Err(why) = result {
                message += &format!("\nwarning: not confirmed: {node} {why}");
            }
        }
        Ok(message)
    }

    /// Returns a phrase for each group with weight 0 that is busy on this node, including its old
    /// processes. With `cut`, the connections of these groups are closed first.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn local_load(&self, split: &Split, cut: bool) -> Result<Vec<String>, String> {
        self.await_split(&split.route, &split.weights).await?;
        let issued = self.pool_overrides.splits_and_resets().remove(&split.route);
        let is_recent = issued
            .is_some_and(|issued| issued.since_ms.abs_diff(time::unix_ms()) < SHARED_GROUP_WAIT_MS);
        let mut groups = self.groups(split)?;
        groups.retain(|group| group.next == 0 && (group.pool.is_idle() || is_recent));
        // This also refreshes the counts that the pools inherit from the old processes.
        let confirmed = self.old_processes.confirm_overrides().await;
        if cut {
            // The connections of the other groups may belong to other routes.
            let idle = Vec::from_iter(groups.iter().filter(|group| group.pool.is_idle()));
            for group in &idle {
                group.pool.cut_all();
            }
            self.old_processes.cut_pools(pool_names(idle)).await;
        }
        confirmed?;
        // A worker may have selected a group just before the split, and not have counted it yet.
        self.snapshots.workers.settled().await;
        let mut phrases = Vec::new();
        for group in groups {
            let count = group.pool.in_flight();
            if count > 0 {
                phrases.push(format!(
                    "has {} in group {}",
                    pluralize(count, "connection"),
                    group.name
                ));
            }
        }
        Ok(phrases)
    }

    /// Warns about each of the `groups` that loses its share, but keeps traffic from another route.
    pub(super) fn shared_group_warnings(&self, split: &Split, groups: &[Group]) -> String {
        let (plan, mut splits) = (self.node.config.plan(), self.pool_overrides.splits());
        let issued_by = self.node.name.clone();
        splits.insert(
            split.route.clone(),
            IssuedSplit { split: split.clone(), issued_by, since_ms: 0 },
        );
        let table = RouteTable::of(&split_overrides::apply(Cow::Borrowed(&*plan), &plan, &splits));
        let mut warnings = String::new();
        for group in groups.iter().filter(|group| group.current > 0 && group.next == 0) {
            let key = &group.pool.plan().rule;
            if let Some(user) =
                table.routes.iter().find(|route| route.active_pools().contains(&key))
            {
                let user =
                    user.reported_name.as_deref().unwrap_or("a mirror").trim_end_matches('/');
                warnings += &format!(
                    "\nwarning: group {} still receives traffic, because {user} uses it too",
                    group.name
                );
            }
        }
        warnings
    }

    async fn cluster_load(&self, split: &Split, cut: bool) -> Vec<Reply<Vec<String>>> {
        let query = PeerQuery::SplitLoad { split: split.into(), cut };
        self.delivery.query_every_node(&query, self.local_load(split, cut)).await
    }
}
