//! `tidegate forget`: removes a node that is gone from the member list.

use crate::admin::commands::CommandKind;
use clap::Args;
use serde_json::json;

use super::admin_api::NodeArgs;
use super::console::CliError;
use super::overrides::run_command;

#[derive(Args, Clone, Debug)]
pub(super) struct ForgetArgs {
    /// Name, gossip address or ID of a failed node, as `tidegate members` shows it
    #[arg(value_name = "NODE")]
    member: String,
    #[command(flatten)]
    node: NodeArgs,
}

/// Runs `tidegate forget`: asks the cluster to stop expecting a failed node.
pub(super) fn forget(args: &ForgetArgs) -> Result<(), CliError> {
    run_command(&args.node, CommandKind::Forget, &json!({ "node": args.member }))
}
