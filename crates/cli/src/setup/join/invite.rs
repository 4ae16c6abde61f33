//! `tidegate invite`: prints the command with which one new host joins the cluster.

use std::net::SocketAddr;

use clap::Args;
use tidegate_admin::operations::{CreateInvitation, GetStatus};

use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed, print, print_note};
use crate::setup::init::command::DEFAULT_GOSSIP_PORT;

#[derive(Args, Clone, Debug)]
pub(crate) struct InviteArgs {
    /// Print the address, the token and its expiry time as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn run(args: &InviteArgs) -> Result<(), CliError> {
    let client = admin_client(&args.node)?;
    // A standalone node would report its missing admin token first, which is misleading.
    if block_on(client.call::<GetStatus>())?.map_err(failed)?.gossip.is_none() {
        return Err(failed(
            "this node is not in a cluster; run the command on a member, or create a cluster with \
             `tidegate init --shared-config --start`",
        ));
    }
    let (json, invitation) =
        block_on(client.call_with::<CreateInvitation>("", &()))?.map_err(failed)?;
    if args.json {
        return print(&json);
    }
    let address: SocketAddr = invitation.address.parse().map_err(failed)?;
    if address.ip().is_loopback() {
        print_note(format_args!(
            "note: other hosts cannot reach {}; replace it with another address of the node",
            address.ip()
        ));
    }
    print_note(format_args!(
        "Run this command as root on the new host within an hour. It works once; keep it secret."
    ));
    let member = match address.port() {
        DEFAULT_GOSSIP_PORT => address.ip().to_string(),
        _ => address.to_string(),
    };
    print(&format!("tidegate join {member} {}\n", invitation.token))
}
