//! `tidegate tokens`, which manages the admin tokens of a cluster.

use clap::Subcommand;
use tidegate_admin::api::credentials::{RevokeTokenRequest, TokenRequest};
use tidegate_admin::operations::{CreateToken, GetTokens, RevokeToken};
use tidegate_admin::tables::render_tokens;

use super::{StoreChangeArgs, StoreClient};
use crate::admin_api::NodeArgs;
use crate::console::{CliError, print, print_note, terminal_width};

/// Subcommands of `tidegate tokens`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokensCommand {
    /// Create a token and print it once. The nodes store only its hash
    Create {
        /// Name the token, for events and for `revoke`
        name: String,
        /// Grant status views (`read`), also splits, drains and backend changes (`deploy`), also one
        /// client's limits, `tail` and `explain` (`support`), the keys of one store, or everything
        #[arg(long, value_parser = ["read", "deploy", "support", "api-keys", "admin"])]
        role: String,
        /// Restrict the role `api-keys` to this store
        #[arg(long, value_name = "NAME", required_if_eq("role", "api-keys"))]
        store: Option<String>,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// List the name and the role of each token
    List(NodeArgs),
    /// Revoke a token, and end its dashboard sessions
    Revoke {
        /// Revoke the token with this name
        name: String,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
}

pub(crate) fn run(command: TokensCommand) -> Result<(), CliError> {
    match command {
        TokensCommand::Create { name, role, store, change } => {
            let mut client = change.client()?;
            let created = client.call::<CreateToken>(&[], &TokenRequest { name, role, store })?;
            print(&format!("{}\n", created.token))?;
            print_note(format_args!("created the token; it cannot be shown again"));
            client.report(created.receipt);
            Ok(())
        }
        TokensCommand::List(node) => list(&node),
        TokensCommand::Revoke { name, change } => {
            let mut client = change.client()?;
            let receipt = client.call::<RevokeToken>(&[], &RevokeTokenRequest { name })?;
            print(if client.report(receipt) == 0 {
                "already revoked\n"
            } else {
                "revoked the token\n"
            })
        }
    }
}

fn list(node: &NodeArgs) -> Result<(), CliError> {
    let client = StoreClient::new(node)?;
    let (mut tokens, mut after) = (Vec::new(), None::<String>);
    loop {
        let page = client.call::<GetTokens>(&[("after", after.as_deref())], &())?;
        tokens.extend(page.tokens);
        after = page.next;
        if after.is_none() {
            return print(&render_tokens(tokens, terminal_width()));
        }
    }
}
