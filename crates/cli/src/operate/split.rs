//! `tidegate split`: shows or changes the weights of the groups of an upstream or a route.

use std::collections::BTreeMap;

use clap::Args;
use tidegate_admin::api::splits::{SplitProgress, SplitRequest};
use tidegate_admin::operations::{
    CheckSplit, CutSplit, GetSplitStatus, GetSplits, Operation, SetSplit,
};
use tidegate_admin::{Client, ClientError, tables};

use super::overrides::print_result;
use super::wait::{REQUEST_TIMEOUT, WaitArgs, WaitError};
use crate::admin_api::{Format, ViewArgs, admin_client, print_view, with_query};
use crate::console::{CliError, block_on, failed};

const MISSING_NODE_HINT: &str =
    "If a node has failed, `--allow-missing` proceeds with a majority of the nodes.";

#[derive(Args, Clone, Debug)]
pub(crate) struct SplitArgs {
    /// Select this upstream with groups, or this route as RULE/ROUTE
    #[arg(value_name = "UPSTREAM|RULE/ROUTE")]
    route: Option<String>,
    /// Set every group's weight, by upstream (app=80) or position (1=80)
    #[arg(value_name = "GROUP=WEIGHT", value_parser = parse_weight)]
    weights: Vec<(Option<String>, u16)>,
    /// Restore the configured weights
    #[arg(long, requires = "route", conflicts_with = "weights")]
    reset: bool,
    /// Proceed even if no backend responds in the groups that gain traffic. Otherwise `--wait` first
    /// waits until they are healthy on every node, and changes nothing if they are not
    #[arg(long, requires = "route")]
    force: bool,
    /// Do not wait for failed or absent nodes, as long as a majority remains
    #[arg(long, requires = "waiting")]
    allow_missing: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    view: ViewArgs,
}

/// Runs `tidegate split`.
pub(crate) fn run(args: SplitArgs) -> Result<(), CliError> {
    let SplitArgs { route, weights, reset, force, allow_missing, wait, view } = args;
    if weights.is_empty() && !reset {
        if wait.is_enabled() {
            return Err(CliError::Usage(
                "specify the weights to wait for, or `--reset`".to_owned(),
            ));
        }
        let path = with_query(GetSplits::PATH, &[("route", route.as_deref())]);
        return print_view(&view, &path, tables::render_splits);
    }
    let mut by_group = BTreeMap::new();
    for (index, (group, weight)) in weights.into_iter().enumerate() {
        let group = group.unwrap_or_else(|| (index + 1).to_string());
        if by_group.insert(group.clone(), weight).is_some() {
            return Err(CliError::Failed(format!("the group `{group}` is listed twice")));
        }
    }
    let route = route.unwrap_or_default();
    let request = SplitRequest { route, weights: by_group, reset, force, allow_missing };
    let client = admin_client(&view.node)?.with_timeout(REQUEST_TIMEOUT);
    if wait.is_enabled() && !force {
        block_on(wait_until_healthy(&client, &request, &wait))??;
    }
    let (_, reply) = block_on(client.call_with::<SetSplit>("", &request))?.map_err(failed)?;
    match view.format {
        Format::Table => print_result(&reply.done)?,
        Format::Json => print_result(&serde_json::to_string(&reply).map_err(failed)?)?,
    }
    if !wait.is_enabled() {
        return Ok(());
    }
    block_on(wait_until_idle(&client, &request, &wait))??;
    if view.format == Format::Table {
        let nodes = if allow_missing { "every reachable node" } else { "every node" };
        print_result(&format!(
            "{nodes} uses these weights, and no group with weight 0 has connections to wait for"
        ))?;
    }
    Ok(())
}

/// Waits until the groups that gain traffic are healthy on every node.
async fn wait_until_healthy(
    client: &Client,
    request: &SplitRequest,
    wait: &WaitArgs,
) -> Result<(), CliError> {
    let poll = async || remaining::<CheckSplit>(client, request).await;
    match wait.until_complete("the groups that gain traffic", poll).await {
        Ok(()) => Ok(()),
        Err(WaitError::Rejected(error)) => Err(failed(format!("nothing was changed: {error}"))),
        Err(WaitError::TimedOut(details)) => Err(failed(format!(
            "the groups that gain traffic are not known to be healthy after {details}\nNothing was \
             changed. Fix the cause, or wait longer with `--timeout`. {MISSING_NODE_HINT}"
        ))),
    }
}

/// Waits until the groups with weight 0 have no connections on any node.
async fn wait_until_idle(
    client: &Client,
    request: &SplitRequest,
    wait: &WaitArgs,
) -> Result<(), CliError> {
    let poll = async || remaining::<GetSplitStatus>(client, request).await;
    let cut = async || client.call_with::<CutSplit>("", request).await.map(drop);
    match wait.until_idle("the groups with weight 0", poll, cut).await {
        Ok(()) => Ok(()),
        Err(WaitError::Rejected(error)) => {
            Err(failed(format!("the split was issued, but its progress is unknown: {error}")))
        }
        Err(WaitError::TimedOut(details)) => Err(failed(format!(
            "the groups with weight 0 may still be in use after {details}\nThe split was not undone. \
             Wait longer with `--timeout`, or close the connections with `--cut-after`. \
             {MISSING_NODE_HINT}"
        ))),
    }
}

async fn remaining<O: Operation<Response = SplitProgress>>(
    client: &Client,
    request: &SplitRequest,
) -> Result<Vec<String>, ClientError> {
    Ok(client.call_with::<O>("", request).await?.1.remaining)
}

/// Parses `GROUP=WEIGHT`, or a bare weight for the group at the argument's position.
fn parse_weight(text: &str) -> Result<(Option<String>, u16), &'static str> {
    let (group, weight) = match text.rsplit_once('=') {
        Some((group, weight)) => (Some(group.to_owned()), weight),
        None => (None, text),
    };
    Ok((group, weight.parse().map_err(|_| "expected a weight from 0 to 65535, as in app=80")?))
}
