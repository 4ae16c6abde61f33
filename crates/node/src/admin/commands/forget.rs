//! `tidegate forget`: makes the cluster stop expecting a node that is gone.

use std::collections::BTreeMap;

use tidegate_admin::api::commands::CommandError;
use tidegate_base::common::events::EventKind;
use tidegate_cluster::MemberView;

use super::{Commands, LOG_TARGET};

impl Commands {
    /// Forgets the failed or departed members with the name, gossip address or ID `node`, and reports
    /// an `event` for each.
    pub(super) async fn forget_node(
        &self,
        node: &str,
        event: EventKind,
    ) -> Result<String, CommandError> {
        let Some(cluster) = &self.node.cluster else {
            let error = "this node is not in a cluster, so it has no members to forget";
            return Err(CommandError::Conflict(error.to_owned()));
        };
        let members = cluster.members();
        let mut forgotten = BTreeMap::new();
        for MemberView { name, address, node_id, .. } in select_departed(&members, node)? {
            if !cluster.forget(*node_id).await {
                let error = format!("{name} is still a member; check `tidegate members` and retry");
                return Err(CommandError::Conflict(error));
            }
            forgotten.insert(address.0, name.to_string());
        }
        if forgotten.is_empty() {
            // An expected node stays in the register after the member list has dropped it.
            forgotten.extend(self.attendance.find_registered(node));
        }
        if forgotten.is_empty() {
            return Err(CommandError::NotFound(format!(
                "no member is called `{}`; `tidegate members` lists the names and addresses. If \
                 the node has never joined, remove it from `cluster.peers`",
                node.escape_debug()
            )));
        }
        let mut messages = Vec::new();
        for (address, name) in forgotten {
            self.attendance.forget(address, &name).await;
            let message =
                format!("{name} ({address}) is forgotten; the cluster no longer expects it");
            tracing::info!(target: LOG_TARGET, "command accepted: {message}");
            self.node.events.tell(event, name, &message);
            messages.push(message);
        }
        Ok(messages.join("\n"))
    }
}

/// Returns the failed or departed members whose name, gossip address or ID is `node`. Several can
/// share a name. Fails if `node` matches only live members.
fn select_departed<'a>(
    members: &'a [MemberView],
    node: &str,
) -> Result<Vec<&'a MemberView>, CommandError> {
    let matches = |member: &&MemberView| {
        [member.name.to_string(), member.address.to_string(), member.node_id.to_string()]
            .iter()
            .any(|text| text == node)
    };
    let (live, departed): (Vec<_>, Vec<_>) = members
        .iter()
        .filter(matches)
        .partition(|member| member.is_local || member.state.is_active());
    match live.first() {
        Some(member) if departed.is_empty() => Err(CommandError::Conflict(format!(
            "cannot forget {}: it is {}; stop it with `tidegate leave`, or wait until it has failed",
            member.name,
            member.state.label()
        ))),
        _ => Ok(departed),
    }
}
