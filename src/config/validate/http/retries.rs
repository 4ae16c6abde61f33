//! Validation of `retries:`.

use std::sync::Arc;
use std::time::Duration;

use crate::config::file;
use crate::config::scalars::{RetryCause, RetryMethod};
use crate::config::validate::Diagnostics;
use crate::config::validate::context::RuleContext;
use crate::http::retry::{RetryableMethods, RetryPlan};
use crate::proxy::http_plan::HttpOptions;

/// Builds the retry plan of a rule or route, inheriting from `options` if the section is absent.
/// Returns `None` if retries are off.
pub(super) fn plan(
    written: Option<&file::Retries>,
    options: &HttpOptions,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<RetryPlan>> {
    let Some(written) = written else { return options.retries.clone() };
    let causes = file::values(&written.on);
    if written.on.is_empty() {
        let hint = "write `connect`, `refused` or a status; to disable retries, replace the key with `attempts: 1`";
        diagnostics.error(&context.field("retries.on"), "the list is empty", hint);
    }
    let plan = RetryPlan {
        connect: causes.contains(&RetryCause::Connect),
        refused: causes.contains(&RetryCause::Refused),
        statuses: causes
            .iter()
            .filter_map(|cause| match cause {
                RetryCause::Statuses(from, to) => Some((*from, *to)),
                RetryCause::Connect | RetryCause::Refused | RetryCause::Grpc(_) => None,
            })
            .collect(),
        grpc: causes
            .iter()
            .filter_map(|cause| match cause {
                RetryCause::Grpc(status) => Some(*status),
                _ => None,
            })
            .collect(),
        attempts: written.attempts,
        per_try_timeout: written.per_try_timeout.0,
        budget: written.budget.0,
        methods: methods(written, context, diagnostics),
    };
    check_timeouts(&plan, options, context, diagnostics);
    (plan.attempts > 1).then(|| Arc::new(plan))
}

fn methods(
    written: &file::Retries,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RetryableMethods {
    let written = file::values(&written.methods);
    let words = written.iter().filter(|one| !matches!(one, RetryMethod::One(_))).count();
    if words > 0 && written.len() > 1 {
        let message = "`idempotent` and `all` cannot be combined with other values";
        let hint = "write `idempotent`, `all`, or a list of methods";
        diagnostics.error(&context.field("retries.methods"), message, hint);
    }
    let mut listed = Vec::new();
    for method in written {
        match method {
            RetryMethod::Idempotent => return RetryableMethods::Idempotent,
            RetryMethod::All => return RetryableMethods::All,
            RetryMethod::One(method) => listed.push(method),
        }
    }
    RetryableMethods::Listed(listed)
}

/// Warns if `per_try_timeout` has no effect because another timeout expires first.
fn check_timeouts(
    plan: &RetryPlan,
    options: &HttpOptions,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let one = plan.per_try_timeout;
    let sooner = |all: Duration| !one.is_zero() && !all.is_zero() && all <= one;
    for (key, all) in [
        ("first_byte_timeout", options.first_byte_timeout),
        ("request_timeout", options.request_timeout),
    ] {
        if sooner(all) {
            let message = format!("has no effect, because `http.{key}` expires first");
            let hint = "write a shorter timeout, or remove it";
            diagnostics.warn(&context.field("retries.per_try_timeout"), message, hint);
            break;
        }
    }
}
