//! Commands to the whole cluster: bans, drains, backends.

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use serde_json::json;
use crate::admin::client::ClientError;
use crate::admin::commands::CommandKind;
use crate::base::text::masked_lines;

use super::console::{Fault, block_on, confirmed, failed, print};
use super::admin_api::{NodeArgs, client};

#[derive(Args, Clone, Debug)]
pub(super) struct BanArgs {
    /// Ban this IP address or network, for example 203.0.113.7 or 203.0.113.0/24
    client: String,
    /// Remove the ban automatically after this time, for example 10m [default: never]
    #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
    length: Option<String>,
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
pub(super) struct UnbanArgs {
    /// Unban this IP address or network, exactly as it was banned
    client: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct CutDrainArgs {
    /// Also close the backend's open connections on every node
    #[arg(long)]
    cut: bool,
    #[command(flatten)]
    drain: DrainArgs,
}

#[derive(Args, Clone, Debug)]
struct DrainArgs {
    /// Proceed even if this is the last available backend, so that clients will be rejected
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    what: BackendSelectorArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct BackendSelectorArgs {
    /// Select the backend by its configured name or a resolved address, for example 10.0.0.7:8081
    backend: String,
    /// Apply only to this rule [default: every rule that has the backend]
    #[arg(long)]
    rule: Option<String>,
    /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's own
    /// backends [default: the rule and all its routes]
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum BackendCommand {
    /// Add a backend. It is health-checked before it receives traffic
    Add {
        /// Add the backend at this host and port, for example 10.0.0.9:8081
        backend: String,
        /// Set the backend's relative share of traffic [default: 1, or its configured weight]
        #[arg(long, value_parser = weight)]
        weight: Option<u32>,
        /// Add the backend to this rule. Optional if there is only one rule
        #[arg(long)]
        rule: Option<String>,
        /// Add the backend to this route. Use NAME#2 for the route's second group [default: the
        /// rule's own backends]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Remove a backend without closing its open connections
    Remove {
        /// Select the backend by the address it was configured or added with
        backend: String,
        /// Apply to this rule. Optional if only one rule has the backend
        #[arg(long)]
        rule: Option<String>,
        /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's
        /// own backends [default: the rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Proceed even if this is the last available backend, so that clients will be rejected
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Change a backend's weight
    Weight {
        /// Select the backend by the address it was configured or added with
        backend: String,
        /// Set this relative share of traffic; 0 sends the backend no new traffic
        #[arg(value_parser = weight)]
        weight: u32,
        /// Apply to this rule. Optional if only one rule has the backend
        #[arg(long)]
        rule: Option<String>,
        /// Apply only to this route. Use NAME#2 for the route's second group, or '' for the rule's
        /// own backends [default: the rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Allow weight 0 even if this is the last available backend, so that clients will be
        /// rejected
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
}

fn weight(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "expected an integer from 0 to 65535")
}

pub(super) fn ban(args: &BanArgs) -> Result<(), Fault> {
    let BanArgs { client, length, cut, wide, node } = args;
    let body = json!({ "client": client, "for": length, "cut": cut, "wide": wide });
    run_command(node, CommandKind::Ban, &body)
}

pub(super) fn unban(args: &UnbanArgs) -> Result<(), Fault> {
    run_command(&args.node, CommandKind::Unban, &json!({ "client": args.client }))
}

pub(super) fn drain(args: &CutDrainArgs) -> Result<(), Fault> {
    let CutDrainArgs { cut, drain: DrainArgs { what, force } } = args;
    let BackendSelectorArgs { backend, rule, route, node } = what;
    let mut body = about(backend, rule, route);
    // Nodes of version 0.1.0 refuse the field.
    if *cut {
        body["cut"] = json!(true);
    }
    take_out(node, CommandKind::Drain, body, *force)
}

pub(super) fn undrain(args: &BackendSelectorArgs) -> Result<(), Fault> {
    let BackendSelectorArgs { backend, rule, route, node } = args;
    run_command(node, CommandKind::Undrain, &about(backend, rule, route))
}

/// Takes a backend out of use. Before that leaves clients without any, it asks, or where nobody can
/// answer wants `--force`.
fn take_out(
    node: &NodeArgs,
    kind: CommandKind,
    mut body: serde_json::Value,
    force: bool,
) -> Result<(), Fault> {
    if force {
        return run_command(node, kind, &body);
    }
    body["keep_last"] = json!(true);
    let last_of = match block_on(client(node)?.run_command(kind, &body))? {
        Err(ClientError::LastUsable(_, last_of)) => last_of.join(", "),
        done => return print_answer(&done.map_err(failed)?),
    };
    let backend = body["backend"].as_str().unwrap_or_default();
    let what = format!(
        "{backend} is the last available backend of {last_of}: without it, clients will be \
         rejected"
    );
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Err(Fault::Failed(format!("{what}; add `--force` to proceed")));
    }
    if !confirmed(&what).map_err(failed)? {
        return Err(Fault::Failed("nothing was changed".to_owned()));
    }
    body["keep_last"] = json!(false);
    run_command(node, kind, &body)
}

pub(super) fn change_backend(command: &BackendCommand) -> Result<(), Fault> {
    match command {
        BackendCommand::Add { backend, weight, rule, route, node } => {
            let mut body = about(backend, rule, route);
            body["weight"] = json!(weight);
            run_command(node, CommandKind::Add, &body)
        }
        BackendCommand::Remove { backend, rule, route, force, node } => {
            take_out(node, CommandKind::Remove, about(backend, rule, route), *force)
        }
        BackendCommand::Weight { backend, weight, rule, route, force, node } => {
            let mut body = about(backend, rule, route);
            body["weight"] = json!(weight);
            take_out(node, CommandKind::SetWeight, body, *force || *weight > 0)
        }
    }
}

/// What a command says of the backend that it is about.
fn about(backend: &str, rule: &Option<String>, route: &Option<String>) -> serde_json::Value {
    let mut body = json!({ "backend": backend, "rule": rule });
    // Nodes that know no routes refuse the field.
    if let Some(route) = route {
        body["route"] = json!(route);
    }
    body
}

/// Has the node carry out a command on every node, and prints the result.
fn run_command(node: &NodeArgs, kind: CommandKind, body: &serde_json::Value) -> Result<(), Fault> {
    let client = client(node)?;
    print_answer(&block_on(client.run_command(kind, body))?.map_err(failed)?)
}

/// It has names of rules, nodes and backends.
fn print_answer(done: &str) -> Result<(), Fault> {
    print(&format!("{}\n", masked_lines(done)))
}
