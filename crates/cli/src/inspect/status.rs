//! `tidegate status`.

use std::time::Duration;

use clap::Args;
use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::operations::{GetBackends, GetOverview, GetRules, GetStatus};
use tidegate_admin::tables::{self, StatusExtras};
use tidegate_base::common::text::masked_lines;

use crate::admin_api::{Format, ViewArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};

const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
pub(crate) struct StatusArgs {
    /// Also show the worker count, configuration digest, TLS tickets, gossip settings and state
    /// directory
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    view: ViewArgs,
}

pub(crate) fn run(args: &StatusArgs) -> Result<(), CliError> {
    let client = admin_client(&args.view.node)?;
    block_on(async {
        let (json, mut status) =
            client.get_json::<Status>(GetStatus::PATH).await.map_err(failed)?;
        if args.view.format == Format::Json {
            return print(&json);
        }
        // The status is useful even if the other queries fail or peers are slow.
        let rules = client.call::<GetRules>().await.ok();
        let backends = client.call::<GetBackends>().await.ok();
        let mut down = backends.as_ref().and_then(Backends::down_summary);
        // The overview queries every node, so a healthy node does not request it.
        if down.is_some() || !status.problems.is_empty() {
            let client = client.clone().with_timeout(OVERVIEW_TIMEOUT);
            if let Ok(overview) = client.call::<GetOverview>().await
                && tables::merge_cluster_problems(&mut status, &overview)
            {
                down = None;
            }
        }
        let extras = StatusExtras {
            rules: rules.as_ref(),
            backends: backends.as_ref(),
            verbose: args.verbose,
        };
        let mut text = tables::render_status_with(&status, extras);
        if let Some(summary) = down {
            text += &masked_lines(&format!("\nnote: {summary}\n"));
        }
        print(&text)
    })?
}
