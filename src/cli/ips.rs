//! `tidegate ips`: lists the floating IPs, and moves one to another node.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use serde_json::json;

use super::admin_api::{NodeArgs, ViewArgs, print_view};
use super::console::CliError;
use super::overrides::run_command;
use crate::admin::commands::CommandKind;
use crate::admin::tables;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct IpsArgs {
    #[command(subcommand)]
    command: Option<IpsCommand>,
    #[command(flatten)]
    view: ViewArgs,
}

#[derive(Clone, Debug, Subcommand)]
enum IpsCommand {
    /// Move a floating IP to another node. Open connections to the address break
    Move {
        /// The floating IP
        address: IpAddr,
        /// Name of a standby node, as `tidegate ips` shows it
        #[arg(value_name = "NODE")]
        target: String,
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// Runs `tidegate ips`.
pub(super) fn ips(args: &IpsArgs) -> Result<(), CliError> {
    match &args.command {
        None => print_view(&args.view, "/api/v1/ips", tables::render_floating_ips),
        Some(IpsCommand::Move { address, target, node }) => {
            run_command(node, CommandKind::MoveIp, &json!({ "address": address, "node": target }))
        }
    }
}
