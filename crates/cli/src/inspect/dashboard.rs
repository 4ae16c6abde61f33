//! `tidegate dashboard`: prints a sign-in link.

use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};

pub(crate) fn run(args: &NodeArgs) -> Result<(), CliError> {
    let client = admin_client(args)?;
    let link = block_on(client.sign_in_link())?.map_err(failed)?;
    print(&format!("{link}\n"))
}
