//! `tidegate certificates show` and `tidegate certificates order`.

use std::time::Duration;

use serde_json::json;
use tidegate_admin::api::certificates::names::{OrderRequest, OrderedNames};
use tidegate_admin::operations::{OrderCertificates, ShowCertificate};
use tidegate_admin::tables::render_name_report;
use tidegate_base::common::text::masked;
use tidegate_base::common::time;

use crate::admin_api::{Format, ViewArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};

/// The number of names per request.
const BATCH_SIZE: usize = 10;
/// Allows for a batch whose `ask` requests time out one after the other.
const BATCH_TIMEOUT: Duration = Duration::from_secs(110);

pub(super) fn show(name: &str, args: &ViewArgs) -> Result<(), CliError> {
    let (client, body) = (admin_client(&args.node)?, json!({ "name": name }));
    let (json, report) =
        block_on(client.call_with::<ShowCertificate>("", &body))?.map_err(failed)?;
    match args.format {
        Format::Json => print(&json),
        Format::Table => print(&render_name_report(&report, time::unix_ms() as f64 / 1000.0)),
    }
}

/// Prints the result for each name, and fails unless all are queued or issued.
pub(super) fn order(names: &[String], args: &ViewArgs) -> Result<(), CliError> {
    let client = admin_client(&args.node)?.with_timeout(BATCH_TIMEOUT);
    let mut all = OrderedNames::default();
    for batch in names.chunks(BATCH_SIZE) {
        let request = OrderRequest { names: batch.to_vec() };
        let (_, ordered) =
            block_on(client.call_with::<OrderCertificates>("", &request))?.map_err(failed)?;
        if args.format == Format::Table {
            for entry in &ordered.names {
                print(&format!("{}: {}\n", masked(&entry.name), entry.result.description()))?;
            }
        }
        all.names.extend(ordered.names);
    }
    if args.format == Format::Json {
        print(&format!("{:#}\n", json!(all)))?;
    }
    match all.names.iter().filter(|entry| !entry.result.is_success()).count() {
        0 => Ok(()),
        count => Err(CliError::Failed(format!(
            "cannot order {count} of {} names; `tidegate certificates show NAME` has the details",
            names.len()
        ))),
    }
}
