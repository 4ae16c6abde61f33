//! `tidegate status`.

use std::time::Duration;

use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::operations::{GetBackends, GetOverview, GetStatus};
use tidegate_admin::tables;
use tidegate_base::common::text::masked_lines;

use crate::admin_api::{Format, ViewArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};

const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &ViewArgs) -> Result<(), CliError> {
    let client = admin_client(&args.node)?;
    block_on(async {
        let (json, mut status) =
            client.get_json::<Status>(GetStatus::PATH).await.map_err(failed)?;
        if args.format == Format::Json {
            return print(&json);
        }
        // The status is useful even if the token may not list the backends, or peers are slow.
        let backends = client.get_json::<Backends>(GetBackends::PATH).await;
        let mut down = backends.ok().and_then(|(_, backends)| backends.down_summary());
        // The overview queries every node, so a healthy node does not request it.
        if down.is_some() || !status.problems.is_empty() {
            let client = client.clone().with_timeout(OVERVIEW_TIMEOUT);
            if let Ok(overview) = client.call::<GetOverview>().await
                && tables::merge_cluster_problems(&mut status, &overview)
            {
                down = None;
            }
        }
        let mut text = tables::render_status(&status);
        if let Some(summary) = down {
            text += &masked_lines(&format!("\nnote: {summary}\n"));
        }
        print(&text)
    })?
}
