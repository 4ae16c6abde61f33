//! Enforces the request rate limits of a route and its rule, and reports them in `RateLimit` headers.

use std::sync::Arc;

use crate::base::time;
use crate::http::client::Origin;
use crate::http::field_name::{Role, is_alias};
use crate::http::key_values::{cookie_value, query_value};
use crate::http::local::{RateLimit, write_rate_limit_headers};
use crate::http::message::Field;
use crate::proxy::admission;
use crate::proxy::http::error::{ProxyError, RequestReason};
use crate::proxy::http::reply::Reply;
use crate::proxy::http::request::Request;
use crate::proxy::http::route::RouteParts;
use crate::proxy::http::rule::HttpRule;
use crate::proxy::http_plan::HttpOptions;
use crate::proxy::outcome::Reason;
use crate::traffic::request_limits::{
    LimitExceeded, OverridePlan, RemainingQuota, RequestLimitPlan, RequestLimits, ShadowRejections,
};
use crate::traffic::{Action, LimitKey, LimitSubject};

use super::context::{HeadersContext, RequestContext};
use super::response::{Response, ResponseSource};

/// The rate limit settings of a rule or route that are not in its plan.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaSettings {
    /// The tokens that a request takes from each limit.
    pub cost: u32,
    /// The overrides of each limit in the plan, in the same order.
    pub overrides: Vec<Option<Arc<OverridePlan>>>,
    /// The rule's shared limits that apply, as indexes.
    pub shared_limits: Vec<usize>,
}

impl Default for QuotaSettings {
    fn default() -> Self {
        QuotaSettings { cost: 1, overrides: Vec::new(), shared_limits: Vec::new() }
    }
}

/// A named limit, which counts the requests of all routes that use it together.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedLimit {
    /// The limit.
    pub plan: RequestLimitPlan,
    /// The keys that have their own quota.
    pub overrides: Option<Arc<OverridePlan>>,
}

pub(in crate::proxy::http) struct RateLimitFilter {
    pub(super) limits: RequestLimits,
    /// A limit has `key: user`, so the auth filter enforces all limits.
    pub(super) is_enforced_by_auth: bool,
}

impl RateLimitFilter {
    /// Returns `None` if the route has no limits.
    pub(super) fn new(
        options: &HttpOptions,
        parts: &RouteParts,
        quotas: &QuotaSettings,
    ) -> Option<Self> {
        let limits = RequestLimits::new(parts.limits.iter().cloned()).with_cost(quotas.cost);
        let is_enforced_by_auth = options.auth.is_some() && limits.has_user_limit();
        (!limits.is_empty()).then_some(RateLimitFilter { limits, is_enforced_by_auth })
    }

    /// Computes the request's key for each rate limit, from its address, identity, headers or query.
    pub(super) fn on_headers(&self, cx: &HeadersContext<'_>, request: &mut Request) {
        let client = LimitSubject { address: cx.origin.client, identity: cx.identity };
        let fields = cx.head.fields.iter().copied();
        let header =
            |name: &str| limit_key_value(cx.http, cx.origin, (fields.clone(), cx.head.query), name);
        request.limit_keys = Some(self.limits.keys(client, header));
    }

    /// Admits or rejects the request. Redirects and fixed responses count toward the limits too.
    pub(super) async fn on_request(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        let Some(keys) = cx.request.limit_keys.as_ref().filter(|_| !self.is_enforced_by_auth)
        else {
            return Ok(());
        };
        match admission::admit_request(&self.limits, keys, Some(cx.client.watch())).await {
            Ok(shadow_rejections) if shadow_rejections.is_empty() => Ok(()),
            Ok(shadow_rejections) => {
                shadow_rejections.limits().for_each(|limit| self.record_rejection(cx, limit));
                self.log_shadow_rejections(cx, shadow_rejections);
                Ok(())
            }
            Err(None) => Err(ProxyError::CLIENT_GONE.into()),
            Err(Some(exceeded)) => {
                self.record_rejection(cx, exceeded.limit);
                Err(self.reject(exceeded))
            }
        }
    }

    /// Reports the remaining quotas in `RateLimit` headers: all limits if the request was rate
    /// limited, and otherwise only those with `advertise_quota`. Redirects and denials by the auth
    /// service get none.
    pub(super) fn on_response<'r>(&'r self, request: &Request, response: &mut Response<'r>) {
        let rejection = response.error().filter(|error| error.has_reason(Reason::RateLimited));
        let keys = request.limit_keys.as_ref();
        let Some(keys) = keys.filter(|_| rejection.is_some() || self.limits.any_advertised())
        else {
            return;
        };
        let quotas = self.limits.quotas(keys, time::now()).filter_map(|quota| {
            let RemainingQuota { limit, quota, window, remaining, mut reset } = quota;
            // A bucket has its next token long before it is full, and that is when to retry.
            if let (0, Some(seconds)) = (remaining, rejection.and_then(|error| error.retry_after)) {
                reset = reset.min(seconds.max(1).into());
            }
            let limit = self.limits.get(limit);
            let reported = RateLimit { name: limit.name(), quota, window, remaining, reset };
            (rejection.is_some() || limit.plan().advertise_quota).then_some(reported)
        });
        match response.source {
            ResponseSource::Backend(_) => {
                write_rate_limit_headers(&mut response.added_headers, &Vec::from_iter(quotas))
            }
            ResponseSource::Local(Reply::Redirect { .. } | Reply::Relayed(_)) => {}
            ResponseSource::Local(Reply::Error(error))
                if error.reason == RequestReason::AuthDenied => {}
            ResponseSource::Local(_) => response.limits = quotas.collect(),
        }
    }

    /// The reply to a request that exceeded a limit.
    pub(super) fn reject(&self, exceeded: LimitExceeded) -> Reply {
        let plan = self.limits.get(exceeded.limit).plan();
        if plan.limit.action == Action::Drop {
            return ProxyError::DROPPED.into();
        }
        let seconds = u32::try_from(exceeded.retry_after_seconds()).unwrap_or(u32::MAX);
        let error = ProxyError::client(plan.status, Reason::RateLimited).with_retry_after(seconds);
        let is_rule_wide = plan.limit.key == LimitKey::Rule && plan.value_name().is_none();
        ProxyError { is_rule_wide, ..error }.into()
    }

    /// Names the shadow limits that would have rejected the request in its access log entry.
    pub(super) fn log_shadow_rejections(
        &self,
        cx: &mut RequestContext<'_>,
        limits: ShadowRejections,
    ) {
        cx.record.set_shadow_limits(limits.limits().map(|index| self.limits.get(index).name()));
    }

    /// Records that the limit at `index` rejected the request, or would have in shadow mode.
    pub(super) fn record_rejection(&self, cx: &RequestContext<'_>, index: usize) {
        let request = &*cx.request;
        let Some(keys) = &request.limit_keys else { return };
        let client = LimitSubject { address: request.client.ip(), identity: cx.info.identity() };
        // A header that is withheld from the backend is not shown to operators either.
        let is_visible = |name: &str| {
            request.route.as_ref().is_some_and(|route| !route.request_edits.edits.replaces(name))
        };
        let origin = request.origin();
        let header = |name: &str| {
            limit_key_value(cx.http, &origin, (request.head.fields(), request.head.query()), name)
                .filter(|_| is_visible(name))
        };
        self.limits.record_rejection(index, keys, client, header, time::now());
    }
}

/// The value for `name`, which is `cookie:NAME`, `query:NAME` or the name of a header.
fn limit_key_value<'f>(
    rule: &HttpRule,
    origin: &Origin<'_>,
    (fields, query): (impl Iterator<Item = Field<'f>> + Clone, Option<&'f str>),
    name: &str,
) -> Option<&'f [u8]> {
    if let Some(name) = name.strip_prefix("cookie:") {
        cookie_value(fields, name)
    } else if let Some(name) = name.strip_prefix("query:") {
        query_value(query?, name)
    } else {
        limit_key_header(rule, origin, fields, name)
    }
}

/// The value of the header `name`, or else of a spelling that the backend may accept in its place.
/// Returns `None` if the client could have forged a header that only trusted proxies may send.
fn limit_key_header<'f>(
    rule: &HttpRule,
    origin: &Origin<'_>,
    mut fields: impl Iterator<Item = Field<'f>> + Clone,
    name: &str,
) -> Option<&'f [u8]> {
    let is_accepted =
        |field: &Field<'_>| is_alias(field.name, name) && Role::of(field.name) != Role::Alias;
    let exact = fields.clone().find(|field| field.name.eq_ignore_ascii_case(name));
    let field = exact.or_else(|| fields.find(is_accepted))?;
    rule.identity_headers.is_valid_limit_key(name, origin).then_some(field.value)
}
