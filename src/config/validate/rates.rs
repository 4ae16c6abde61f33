//! Rate limits as they were written, for display. The plan stores a token bucket as tokens per
//! second, which does not distinguish "60 per minute" from "1 per second".

use super::context::RuleContext;
use crate::config::file::{Items, RateLimit};
use crate::config::scalars::format_window;
use crate::internal::proxy::http_plan::HttpPlan;
use crate::internal::proxy::plan::WrittenRates;
use crate::traffic::LimitPlan;
use crate::traffic::request_limits::RequestLimitPlan;

/// Collects the display text of each rate limit, such as "60 per minute". The result is
/// meaningful only for a valid file, whose routes and limits all have a plan.
pub(super) fn collect(
    context: RuleContext<'_>,
    connection_limit: Option<&LimitPlan>,
    http: Option<&HttpPlan>,
) -> WrittenRates {
    let mut rates = WrittenRates::default();
    let config = context.rule;
    add(&mut rates, &config.rate_limit, connection_limit.into_iter());
    if let Some(http) = http {
        add(&mut rates, &config.rate_limit, limits(&http.rate_limits));
        for (name, limit) in &config.shared_limits {
            let text = limit.as_ref().and_then(format_rate);
            rates.0.extend(
                text.map(|text| (super::quotas::shared_limit_id(context.name, name), text)),
            );
        }
        for (config, route) in config.routes.iter().flatten().zip(&http.routes) {
            add(&mut rates, &config.rate_limit, limits(&route.rate_limits));
        }
    }
    rates
}

fn limits(plans: &[RequestLimitPlan]) -> impl Iterator<Item = &LimitPlan> {
    plans.iter().map(|plan| &plan.limit)
}

/// Records the display text of each limit in `config` under the ID of its corresponding plan.
fn add<'a>(
    rates: &mut WrittenRates,
    config: &Items<RateLimit>,
    plans: impl Iterator<Item = &'a LimitPlan>,
) {
    let pairs = config.iter().flatten().zip(plans);
    rates.0.extend(pairs.filter_map(|(config, plan)| Some((plan.id, format_rate(config)?))));
}

fn format_rate(limit: &RateLimit) -> Option<String> {
    match limit.requests_per_second {
        Some(rate) => Some(format!("{rate} per second")),
        None => Some(format!("{} per {}", limit.limit?, format_window(limit.window.as_ref()?.0))),
    }
}
