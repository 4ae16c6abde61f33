//! `tidegate limits`: shows rate limits and the clients that they reject.

use crate::admin::limited_clients::LimitedClients;
use crate::admin::tables;
use clap::Args;

use super::admin_api::{print_view_checked, with_query};
use super::all_nodes::{self, NodeScopeArgs};
use super::console::CliError;
use super::names::{NameValidator, check_client};

#[derive(Args, Clone, Debug)]
pub(super) struct LimitsArgs {
    #[command(flatten)]
    scope: NodeScopeArgs,
    /// List the clients that are being rejected or throttled, by limit and node
    #[arg(long)]
    clients: bool,
    /// Show only the limits of this rule and its routes (`web`), or of one route (`web/api`)
    #[arg(long, value_name = "RULE", requires = "clients")]
    rule: Option<String>,
    /// Show only this client: an IP address, network, identity or rate limit key
    #[arg(long, value_name = "CLIENT", requires = "clients")]
    client: Option<String>,
    /// Show at most this many clients, starting with the most rejected
    #[arg(long, value_name = "COUNT", default_value_t = 20, requires = "clients")]
    top: usize,
    /// Query only this node instead of the whole cluster
    #[arg(long, requires = "clients", conflicts_with = "all_nodes")]
    local: bool,
}

/// Runs `tidegate limits`: prints the rate limits, or the limited clients with `--clients`.
pub(super) fn limits(args: &LimitsArgs) -> Result<(), CliError> {
    if !args.clients {
        return all_nodes::print_scoped_view(
            &args.scope,
            "/api/v1/limits",
            tables::render_limits,
            tables::render_limits_all_nodes,
        );
    }
    args.client.as_deref().map_or(Ok(()), check_client)?;
    let top = args.top.to_string();
    let query = [
        ("rule", args.rule.as_deref()),
        ("client", args.client.as_deref()),
        ("limit", Some(&*top)),
        ("nodes", (!args.local).then_some("all")),
    ];
    let path = with_query("/api/v1/limits/clients", &query);
    print_view_checked::<LimitedClients>(
        &args.scope.view,
        &path,
        tables::render_limited_clients,
        async |client, response| match &args.rule {
            Some(rule) if response.clients.is_empty() && response.limits.is_empty() => {
                NameValidator { client, local: args.local }.check_rule(rule, true).await
            }
            _ => Ok(()),
        },
    )
}
