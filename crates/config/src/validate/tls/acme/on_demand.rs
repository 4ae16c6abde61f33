//! Validation of `tls.acme.on_demand`. All rules share one set of on-demand names.

use std::sync::Arc;

use tidegate_acme::{AcmePlan, AskUrl, IssuerPlan, OnDemandPlan, OrderLimits};

use crate::file;
use crate::scalars::url::Url;
use crate::validate::Diagnostics;

/// Adds a rule's `on_demand` section to `plan`.
pub(super) fn add(
    section: &file::OnDemand,
    issuer: &Arc<IssuerPlan>,
    plan: &mut AcmePlan,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(ask) = &section.ask else { return };
    let Url { tls, endpoint, host, target } = ask.0.clone();
    let settings = OnDemandPlan {
        ask: AskUrl { is_https: tls, server: endpoint, host, target },
        issuer: Arc::clone(issuer),
        order_limits: OrderLimits {
            per_hour: section.max_orders_per_hour as usize,
            background: section.max_background_orders as usize,
        },
        max_names: section.max_names as usize,
        max_asks_per_second: section.max_asks_per_second,
    };
    match &plan.on_demand {
        None => plan.on_demand = Some(settings),
        Some(first) if *first == settings => {}
        Some(_) => {
            let message = "an earlier rule uses `on_demand` with different `acme` settings";
            let hint = "use the same settings apart from `domains`, because the rules share their on-demand names";
            diagnostics.error(&format!("{field}.on_demand"), message, hint);
        }
    }
}
