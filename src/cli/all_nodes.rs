//! `--all-nodes`: a view of every node in the cluster, collected by the queried node.

use std::collections::HashSet;

use crate::admin::api_types::{FromNodes, Members, NodeMissing};
use crate::admin::tables::Width;
use clap::Args;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::admin_api::{Format, ViewArgs, client, view};
use super::console::{CliError, block_on, failed, print, terminal_width};

#[derive(Args, Clone, Debug)]
pub(super) struct NodeScopeArgs {
    #[command(flatten)]
    pub(super) view: ViewArgs,
    /// Show every node in the cluster, with totals, and list the nodes that did not respond
    #[arg(long)]
    all_nodes: bool,
}

/// Prints the view at `path` for the queried node or for all nodes.
pub(super) fn show<T: DeserializeOwned>(
    args: &NodeScopeArgs,
    path: &str,
    single_node: impl Fn(&T, Width) -> String,
    all_nodes: impl Fn(&FromNodes<T>, Width) -> String,
) -> Result<(), CliError> {
    if !args.all_nodes {
        return view(&args.view, path, single_node);
    }
    let (client, path) = (client(&args.view.node)?, format!("{path}?nodes=all"));
    let (_, mut response) = block_on(client.view::<Value>(&path))?.map_err(failed)?;
    // Version 0.1.0 ignores the query and returns its own view.
    if response.get("nodes").is_none() {
        return Err(failed(
            "this node runs an older version that cannot query its peers; select another node with \
             --admin, or omit --all-nodes",
        ));
    }
    let mut all = FromNodes::<T>::deserialize(&response).map_err(failed)?;
    let (_, members) = block_on(client.view("/api/v1/members"))?.map_err(failed)?;
    add_failed_members(&mut all, members);
    print(&match args.view.format {
        Format::Json => {
            // The views stay as the nodes sent them, including fields of newer versions.
            response["missing"] = serde_json::to_value(&all.missing).map_err(failed)?;
            format!("{response}\n")
        }
        Format::Table => all_nodes(&all, terminal_width()),
    })
}

/// The API leaves out failed members, but they may be partitioned and still serving traffic.
fn add_failed_members<T>(all: &mut FromNodes<T>, members: Members) {
    let responded = all.nodes.iter().map(|entry| entry.node.clone());
    let mut listed: HashSet<String> =
        responded.chain(all.missing.iter().map(|entry| entry.node.clone())).collect();
    for member in members.members {
        if member.state == "failed" && listed.insert(member.name.clone()) {
            all.missing.push(NodeMissing { node: member.name, why: "has failed".to_owned() });
        }
    }
}
