//! `tidegate backends`: lists all backends, or the backends of one rule.

use crate::admin::api_types::Backends;
use crate::admin::limited_clients::is_limit_of;
use crate::admin::operations::GetBackends;
use crate::admin::tables;
use clap::Args;
use serde_json::Value;

use super::admin_api::{Format, ViewArgs, admin_client, print_view};
use super::console::{CliError, block_on, failed, print, terminal_width};
use super::names::NameValidator;

#[derive(Args, Clone, Debug)]
pub(super) struct BackendsArgs {
    #[command(flatten)]
    view: ViewArgs,
    /// Show only the backends of this rule and its routes (`web`), or of one route (`web/api`)
    #[arg(long, value_name = "RULE")]
    rule: Option<String>,
}

/// Runs `tidegate backends`. With `--rule`, the node's response is filtered locally.
pub(super) fn backends(args: &BackendsArgs) -> Result<(), CliError> {
    let Some(rule) = &args.rule else {
        return print_view(&args.view, GetBackends::PATH, tables::render_backends);
    };
    let client = admin_client(&args.view.node)?;
    let matches_rule = |name: &str| is_limit_of(name, rule);
    let (json, mut response) =
        block_on(client.get_json::<Backends>(GetBackends::PATH))?.map_err(failed)?;
    response.backends.retain(|backend| matches_rule(&backend.rule));
    if response.backends.is_empty() {
        block_on(NameValidator { client: &client, local: false }.check_rule(rule, true))??;
    }
    print(&match args.view.format {
        Format::Json => {
            // Filter the raw JSON, to keep fields that this version does not know.
            let mut response: Value = serde_json::from_str(&json).map_err(failed)?;
            if let Some(backends) = response.get_mut("backends").and_then(Value::as_array_mut) {
                backends.retain(|backend| backend["rule"].as_str().is_some_and(matches_rule));
            }
            format!("{response}\n")
        }
        Format::Table => tables::render_backends(&response, terminal_width()),
    })
}
