//! The commands of the credential store.

pub(crate) mod api_keys;
pub(crate) mod migration;
pub(crate) mod tokens;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidegate_admin::Client;
use tidegate_admin::api::credentials::StoreReceipt;
use tidegate_admin::operations::Operation;

use crate::admin_api::{NodeArgs, admin_client, with_query};
use crate::console::{CliError, block_on, failed, print_note};

/// Longer than a node waits for its peers.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(crate) struct StoreChangeArgs {
    /// Succeed if this many nodes have saved the change [default: 2 in a cluster]
    #[arg(long, value_name = "COUNT")]
    min_copies: Option<NonZeroUsize>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Makes the calls of one command. The token is read only once, because its file may be a pipe.
struct StoreClient {
    client: Client,
    min_copies: Option<String>,
    /// The warnings that have been printed.
    warnings: BTreeSet<String>,
}

impl StoreChangeArgs {
    fn client(&self) -> Result<StoreClient, CliError> {
        let min_copies = self.min_copies.map(|count| count.to_string());
        Ok(StoreClient { min_copies, ..StoreClient::new(&self.node)? })
    }
}

impl StoreClient {
    fn new(node: &NodeArgs) -> Result<Self, CliError> {
        let client = admin_client(node)?.with_timeout(TIMEOUT);
        Ok(StoreClient { client, min_copies: None, warnings: BTreeSet::new() })
    }

    fn call<O: Operation>(
        &self,
        parameters: &[(&str, Option<&str>)],
        body: &impl Serialize,
    ) -> Result<O::Response, CliError> {
        let parameters = [parameters, &[("min_copies", self.min_copies.as_deref())]].concat();
        let result = block_on(self.client.call_with::<O>(&with_query("", &parameters), body))?;
        Ok(result.map_err(failed)?.1)
    }

    /// Prints the warnings of `receipt` and the nodes that lack the change, and returns its count.
    fn report(&mut self, receipt: StoreReceipt) -> usize {
        for missing in receipt.missing {
            self.warn(format!("not confirmed: {} {}", missing.node, missing.why));
        }
        receipt.warnings.into_iter().for_each(|warning| self.warn(warning));
        receipt.count
    }

    fn warn(&mut self, warning: String) {
        if self.warnings.insert(warning.clone()) {
            print_note(format_args!("warning: {warning}"));
        }
    }
}

fn key_count(count: usize) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
