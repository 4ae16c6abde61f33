//! `tidegate notify`: checks the webhooks of a running node.

use std::time::Duration;

use clap::Subcommand;
use tidegate_admin::operations::TestWebhooks;

use super::overrides::print_result;
use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed};

/// Outlasts the node's own timeout for a receiver.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send a sample message to each webhook of a node. Exits 1 if a receiver does not accept it
    Test(NodeArgs),
}

/// Runs `tidegate notify`.
pub(crate) fn run(NotifyCommand::Test(args): &NotifyCommand) -> Result<(), CliError> {
    let client = admin_client(args)?.with_timeout(TIMEOUT);
    print_result(&block_on(client.call::<TestWebhooks>())?.map_err(failed)?.done)
}
