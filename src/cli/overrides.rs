//! Commands to the whole cluster: bans, drains, backends.

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use serde_json::json;
use tidegate::admin::client::ClientError;
use tidegate::admin::commands::CommandKind;
use tidegate::base::text::masked_lines;

use super::console::{Fault, block_on, confirmed, failed, print};
use super::running::{NodeArgs, client};

#[derive(Args, Clone, Debug)]
pub(super) struct BanArgs {
    /// An address or a network: 203.0.113.7, 203.0.113.0/24
    client: String,
    /// For how long, for example 10m [default: until it is lifted]
    #[arg(long = "for", value_name = "TIME", allow_hyphen_values = true)]
    length: Option<String>,
    /// End its live connections as well
    #[arg(long)]
    cut: bool,
    /// Yes, a network as wide as this one
    #[arg(long)]
    wide: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct UnbanArgs {
    /// An address or a network, as it was banned
    client: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct CutDrainArgs {
    /// Close its live connections as well, on every node
    #[arg(long)]
    cut: bool,
    #[command(flatten)]
    drain: DrainArgs,
}

#[derive(Args, Clone, Debug)]
struct DrainArgs {
    /// Even if no other backend can be used, so that clients are refused
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    what: BackendSelectorArgs,
}

#[derive(Args, Clone, Debug)]
pub(super) struct BackendSelectorArgs {
    /// As configured, or an address of a name: 10.0.0.7:8081
    backend: String,
    /// The rule [default: every rule that has the backend]
    #[arg(long)]
    rule: Option<String>,
    /// The route, or NAME#2 for its second group; '' for the rule's own backends [default: the rule and all
    /// its routes]
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum BackendCommand {
    /// One more backend, checked like any other before it is used
    Add {
        /// Where it is: 10.0.0.9:8081, or a name
        backend: String,
        /// Its share of the traffic
        #[arg(long, value_parser = weight)]
        weight: Option<u32>,
        /// The rule; need not be said when there is only one
        #[arg(long)]
        rule: Option<String>,
        /// The route, or NAME#2 for its second group [default: the rule's own backends]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// One less; its live connections go on
    Remove {
        /// As configured or added
        backend: String,
        /// The rule; need not be said when only one has it
        #[arg(long)]
        rule: Option<String>,
        /// The route, or NAME#2 for its second group; '' for the rule's own backends [default: the
        /// rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Even if no other backend can be used, so that clients are refused
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Another share of the traffic; 0 takes none
    Weight {
        /// As configured or added
        backend: String,
        /// Its share
        #[arg(value_parser = weight)]
        weight: u32,
        /// The rule; need not be said when only one has it
        #[arg(long)]
        rule: Option<String>,
        /// The route, or NAME#2 for its second group; '' for the rule's own backends [default: the
        /// rule and all its routes]
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// 0 even if no other backend can be used, so that clients are refused
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
}

fn weight(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| "a weight is a whole number from 0 to 65535")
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
        "{backend} is the last backend of {last_of} that can be used: without it, clients are refused"
    );
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Err(Fault::Failed(format!("{what}; add `--force` if that is meant")));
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
pub(super) fn run_command(
    node: &NodeArgs,
    kind: CommandKind,
    body: &serde_json::Value,
) -> Result<(), Fault> {
    let client = client(node)?;
    print_answer(&block_on(client.run_command(kind, body))?.map_err(failed)?)
}

/// It has names of rules, nodes and backends.
fn print_answer(done: &str) -> Result<(), Fault> {
    print(&format!("{}\n", masked_lines(done)))
}
