//! Commands that set cluster-wide overrides: bans, drains and backend changes.

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::client::ClientError;
use tidegate_admin::humanize::list;
use tidegate_admin::operations::GetDrainStatus;
use tidegate_base::common::text::masked_lines;

use super::wait::{REQUEST_TIMEOUT, WaitArgs, WaitError};
use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, confirm, failed, print};

#[derive(Args, Clone, Debug)]
pub(crate) struct BanArgs {
    /// Ban this IP address or network, for example 203.0.113.7 or 203.0.113.0/24
    client: String,
    /// Remove the ban automatically after this time, for example 10m [default: never]
    #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
    duration: Option<String>,
    /// Also close the client's open connections
    #[arg(long)]
    cut: bool,
    /// Allow banning a network wider than /8 (IPv4) or /16 (IPv6)
    #[arg(long)]
    wide: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct UnbanArgs {
    /// Unban this IP address or network, exactly as it was banned
    client: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct DrainCommandArgs {
    /// Also close the backend's open connections on every node, and move its sticky clients
    #[arg(long, conflicts_with = "cut_after")]
    cut: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

#[derive(Args, Clone, Debug)]
struct DrainArgs {
    /// Proceed even if this is the last available backend, so that clients will be rejected
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    selector: BackendSelectorArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BackendSelectorArgs {
    /// Select the backend by its name or address, for example app1 or 10.0.0.7:8081
    backend: String,
    /// Apply only to this rule [default: every rule that has the backend]
    #[arg(long)]
    rule: Option<String>,
    /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's own
    /// backends [default: the rule and all its routes]
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    /// Apply to this upstream
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rule", "route"])]
    upstream: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackendCommand {
    /// Add a backend. It is health-checked before it receives traffic
    Add {
        /// Add the backend at this host and port, for example 10.0.0.9:8081
        backend: String,
        /// Set the backend's relative share of traffic [default: its configured weight, otherwise 1]
        #[arg(long, value_parser = parse_weight)]
        weight: Option<u32>,
        /// Add the backend to this rule. Optional if there is only one rule
        #[arg(long)]
        rule: Option<String>,
        /// Add the backend to this route. Use NAME#2 for the route's second group [default: the
        /// rule's own backends]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Apply to this upstream
        #[arg(long, value_name = "NAME", conflicts_with_all = ["rule", "route"])]
        upstream: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Remove a backend without closing its open connections
    Remove {
        /// Select the backend by its name or configured address
        backend: String,
        /// Apply to this rule. Optional if only one rule has the backend
        #[arg(long)]
        rule: Option<String>,
        /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's
        /// own backends [default: the rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Apply to this upstream
        #[arg(long, value_name = "NAME", conflicts_with_all = ["rule", "route"])]
        upstream: Option<String>,
        /// Proceed even if this is the last available backend, so that clients will be rejected
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Change a backend's weight within its group
    Weight {
        /// Select the backend by its name or configured address
        backend: String,
        /// Set this relative share of traffic; 0 sends the backend no new traffic
        #[arg(value_parser = parse_weight)]
        weight: u32,
        /// Apply to this rule. Optional if only one rule has the backend
        #[arg(long)]
        rule: Option<String>,
        /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's
        /// own backends [default: the rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Apply to this upstream
        #[arg(long, value_name = "NAME", conflicts_with_all = ["rule", "route"])]
        upstream: Option<String>,
        /// Allow weight 0 even if this is the last available backend, so that clients will be
        /// rejected
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
}

fn parse_weight(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "expected an integer from 0 to 65535")
}

/// Runs `tidegate ban`. With `cut`, the client's open connections are closed as well, and
/// `wide` permits a very large network.
pub(crate) fn ban(args: &BanArgs) -> Result<(), CliError> {
    let BanArgs { client, duration, cut, wide, node } = args;
    let body = json!({ "client": client, "for": duration, "cut": cut, "wide": wide });
    run_command(node, CommandKind::Ban, &body)
}

pub(crate) fn unban(args: &UnbanArgs) -> Result<(), CliError> {
    run_command(&args.node, CommandKind::Unban, &json!({ "client": args.client }))
}

/// Runs `tidegate drain`. With `cut`, the backend's open connections are closed as well.
pub(crate) fn drain(args: &DrainCommandArgs) -> Result<(), CliError> {
    let DrainCommandArgs { cut, wait, drain: DrainArgs { selector, force } } = args;
    let BackendSelectorArgs { backend, rule, route, upstream, node } = selector;
    let mut body = selector_body(backend, rule, route, upstream);
    body["cut"] = json!(cut);
    remove_from_service(node, CommandKind::Drain, body, *force)?;
    if !wait.is_enabled() {
        return Ok(());
    }
    let client = admin_client(node)?.with_timeout(REQUEST_TIMEOUT);
    let selector = selector_body(backend, rule, route, upstream);
    let status = async || client.call_with::<GetDrainStatus>("", &selector).await;
    let poll = async || status().await.map(|(_, status)| status.remaining());
    let cut = async || -> Result<(), ClientError> {
        // The cut is another drain, which must not revert an `undrain` during the wait.
        let (_, status) = status().await?;
        if status.nodes.first().is_some_and(|node| node.undrained_pools.is_empty()) {
            let mut body = selector.clone();
            body["cut"] = json!(true);
            client.run_command(CommandKind::Drain, &body).await?;
        }
        Ok(())
    };
    match block_on(wait.until_idle(backend, poll, cut))? {
        Ok(()) => print_result(&format!("{backend} has no connections on any node")),
        Err(WaitError::Rejected(error)) => Err(CliError::Failed(format!(
            "{backend} is drained, but its connections are unknown: {error}"
        ))),
        Err(WaitError::TimedOut(details)) => Err(CliError::Failed(format!(
            "{backend} may still be in use after {details}\nThe drain was not undone. Wait longer \
             with `--timeout`, or close the connections with `--cut` or `--cut-after`."
        ))),
    }
}

pub(crate) fn undrain(args: &BackendSelectorArgs) -> Result<(), CliError> {
    let BackendSelectorArgs { backend, rule, route, upstream, node } = args;
    run_command(node, CommandKind::Undrain, &selector_body(backend, rule, route, upstream))
}

/// Takes a backend out of service. If it is the last available one, prompts for confirmation, or
/// requires `--force` when there is no terminal.
fn remove_from_service(
    node: &NodeArgs,
    kind: CommandKind,
    mut body: serde_json::Value,
    force: bool,
) -> Result<(), CliError> {
    if force {
        return run_command(node, kind, &body);
    }
    body["keep_last"] = json!(true);
    let client = admin_client(node)?.with_timeout(REQUEST_TIMEOUT);
    let pools = match block_on(client.run_command(kind, &body))? {
        Err(ClientError::LastUsableBackend(_, pools)) => list(&pools),
        result => return print_result(&result.map_err(failed)?),
    };
    let backend = body["backend"].as_str().unwrap_or_default();
    let warning = format!(
        "{backend} is the last available backend of {pools}: without it, clients will be \
         rejected"
    );
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Err(CliError::Failed(format!("{warning}; add `--force` to proceed")));
    }
    if !confirm(&warning).map_err(failed)? {
        return Err(CliError::Failed("nothing was changed".to_owned()));
    }
    body["keep_last"] = json!(false);
    run_command(node, kind, &body)
}

/// Runs `tidegate backend add`, `remove` or `weight`. Removing the last available backend, or
/// setting its weight to 0, requires confirmation.
pub(crate) fn change_backend(command: &BackendCommand) -> Result<(), CliError> {
    match command {
        BackendCommand::Add { backend, weight, rule, route, upstream, node } => {
            let mut body = selector_body(backend, rule, route, upstream);
            body["weight"] = json!(weight);
            run_command(node, CommandKind::Add, &body)
        }
        BackendCommand::Remove { backend, rule, route, upstream, force, node } => {
            remove_from_service(
                node,
                CommandKind::Remove,
                selector_body(backend, rule, route, upstream),
                *force,
            )
        }
        BackendCommand::Weight { backend, weight, rule, route, upstream, force, node } => {
            let mut body = selector_body(backend, rule, route, upstream);
            body["weight"] = json!(weight);
            // A positive weight keeps the backend in service, so it needs no confirmation.
            remove_from_service(node, CommandKind::SetWeight, body, *force || *weight > 0)
        }
    }
}

/// Builds the request body fields that select a backend.
fn selector_body(
    backend: &str,
    rule: &Option<String>,
    route: &Option<String>,
    upstream: &Option<String>,
) -> serde_json::Value {
    json!({ "backend": backend, "rule": rule, "route": route, "upstream": upstream })
}

/// Sends a cluster-wide command to the node and prints the result.
pub(crate) fn run_command(
    node: &NodeArgs,
    kind: CommandKind,
    body: &serde_json::Value,
) -> Result<(), CliError> {
    let client = admin_client(node)?;
    print_result(&block_on(client.run_command(kind, body))?.map_err(failed)?)
}

/// Prints a command's result. Control characters are masked, because the text contains rule,
/// node and backend names.
pub(super) fn print_result(message: &str) -> Result<(), CliError> {
    print(&format!("{}\n", masked_lines(message)))
}
