//! Reports the responses that count toward an automatic ban.

use std::sync::Arc;

use tidegate_limits::auto_ban::AutoBanPlan;

use super::response::{Response, ResponseSource};
use crate::http::error::RequestReason;
use crate::http::request::Request;
use crate::http::response::reply::Reply;
use crate::offenses::Offense;
use crate::outcome::Reason;

pub(in crate::http) struct AutoBanFilter(Box<[Arc<AutoBanPlan>]>);

impl AutoBanFilter {
    /// Returns `None` if there are no `plans`.
    pub(super) fn new(plans: &[Arc<AutoBanPlan>]) -> Option<Self> {
        (!plans.is_empty()).then(|| AutoBanFilter(plans.into()))
    }

    pub(super) fn on_response(&self, request: &Request, response: &Response<'_>) {
        // A ban must not prolong itself. A basic auth challenge precedes every successful login.
        // Other clients may have exhausted a limit with `key: rule`.
        let is_harmless = response.error().is_some_and(|error| {
            error.has_reason(Reason::Banned)
                || error.is_rule_wide
                || error.reason == RequestReason::AuthRequired
        });
        if is_harmless {
            return;
        }
        let Some(queue) = response.worker.offenses.get() else { return };
        let status = match response.source {
            ResponseSource::Backend(head) => head.status,
            // The client's headers choose between the 401 and the redirect, so both must count.
            ResponseSource::Local(Reply::Relayed(denial)) if denial.hides_failed_login => 401,
            ResponseSource::Local(reply) => reply.outcome().0,
        };
        for plan in &self.0 {
            if let Some(client) = plan.offender(status, request.client.ip()) {
                queue.push(Offense { plan: Arc::clone(plan), client });
            }
        }
    }
}
