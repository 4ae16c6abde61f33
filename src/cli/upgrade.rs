//! `tidegate upgrade`: replaces a node's binary without a restart.

use std::time::Duration;

use clap::Args;

use super::admin_api::{NodeArgs, admin_client};
use super::console::{CliError, block_on, failed, print};
use crate::admin::api_types::Upgraded;
use crate::admin::{ClientError, upgrade};

#[derive(Args, Debug)]
pub(super) struct UpgradeArgs {
    /// Cancel the upgrade if the new process is not ready within this time (at most 90s)
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = upgrade::parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) fn run(args: &UpgradeArgs) -> Result<(), CliError> {
    match block_on(admin_client(&args.node)?.upgrade(args.timeout))? {
        Ok(upgraded) => print(&describe(&upgraded)),
        Err(ClientError::Rejected(_, reason)) => {
            Err(CliError::Failed(format!("the node was not upgraded: {reason}")))
        }
        Err(error) => Err(failed(error)),
    }
}

fn describe(Upgraded { previous, current, connections }: &Upgraded) -> String {
    let summary = format!(
        "upgraded from {} (pid {}) to {} (pid {})\n",
        previous.version, previous.pid, current.version, current.pid
    );
    match connections {
        0 => summary,
        1 => summary + "the old process is draining 1 connection\n",
        _ => format!("{summary}the old process is draining {connections} connections\n"),
    }
}
