//! `tidegate status`.

use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::operations::{GetBackends, GetStatus};
use tidegate_admin::tables;
use tidegate_base::common::text::masked_lines;

use crate::admin_api::{Format, ViewArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};

pub(crate) fn run(args: &ViewArgs) -> Result<(), CliError> {
    let client = admin_client(&args.node)?;
    block_on(async {
        let (json, status) = client.get_json::<Status>(GetStatus::PATH).await.map_err(failed)?;
        if args.format == Format::Json {
            return print(&json);
        }
        let mut text = tables::render_status(&status);
        // The status is useful even if the token may not list the backends.
        if let Ok((_, backends)) = client.get_json::<Backends>(GetBackends::PATH).await
            && let Some(summary) = backends.down_summary()
        {
            text += &masked_lines(&format!("\nnote: {summary}\n"));
        }
        print(&text)
    })?
}
