//! Enforces the request rate limits of a route and its rule, and reports them in `RateLimit` headers.
//!
//! 1. `on_headers` computes the request's keys.
//! 2. [`admit_request`] decides. If a limit depends on the user, the auth filter calls it once the
//!    user is known. Otherwise, `on_request` does.
//! 3. In both cases, `conclude` records the decision and builds the rejection.
//! 4. The final response waits for [`quota_wait()`], and `on_response` adds the headers.

mod preflight;
mod quota_wait;
mod refund;

use std::cell::Cell;
use std::sync::Arc;

use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::time;
use tidegate_http::forward::client::Origin;
use tidegate_http::key_values::{KeyValues, cookie_values, header_values, query_values};
use tidegate_http::local::{RateLimit, write_rate_limit_headers};
use tidegate_http::message::RequestHead;
use tidegate_limits::request_limits::{
    LimitExceeded, RemainingQuota, RequestKeys, RequestLimits, ShadowRejections,
};
use tidegate_limits::{Action, LimitKey, LimitSubject};

pub(in crate::http) use self::quota_wait::quota_wait;
pub(in crate::http) use self::refund::refund_quota;
use super::context::{HeadersContext, RequestContext};
use super::response::{Response, ResponseSource};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::record::RequestRecord;
use crate::http::request::Request;
use crate::http::response::reply::Reply;
use crate::http::route::RouteParts;
use crate::http::rule::HttpRule;
use crate::outcome::Reason;
use crate::plan::auth_plan::AuthPlan;
use crate::plan::http_plan::{HttpOptions, QuotaSettings};
use crate::request_admission::{Admission, admit_request};

pub(in crate::http) struct RateLimitFilter {
    pub(in crate::http) limits: RequestLimits,
    /// A limit has `key: user`, so the auth filter enforces all limits.
    pub(super) is_enforced_by_auth: bool,
    auth: Option<Arc<AuthPlan>>,
}

impl RateLimitFilter {
    /// Returns `None` if the route has no limits.
    pub(super) fn new(
        options: &HttpOptions,
        parts: &RouteParts,
        quotas: &QuotaSettings,
    ) -> Option<Self> {
        let limits = RequestLimits::new(parts.limits.iter().cloned())
            .with_cost(quotas.cost)
            .with_limit_costs(&quotas.limit_costs);
        if limits.is_empty() {
            return None;
        }
        let is_enforced_by_auth = options.auth.is_some() && limits.has_user_limit();
        Some(RateLimitFilter { limits, is_enforced_by_auth, auth: options.auth.clone() })
    }

    /// Computes the request's key for each rate limit, from its address, identity, headers or query.
    ///
    /// # Errors
    /// A key has conflicting values, so the backend might read another one than the limit counts.
    pub(super) fn on_headers(
        &self,
        cx: &HeadersContext<'_>,
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        let client = LimitSubject { address: cx.origin.client, identity: cx.identity };
        let has_second_keys = Cell::new(false);
        let ambiguities = KeyAmbiguities::default();
        let keys = self.limits.keys(client, |name| {
            let values = key_values(cx.http, cx.origin, cx.head, name);
            if matches!(values, KeyValues::Two(_) | KeyValues::Ambiguous) {
                has_second_keys.set(true);
                // A limit that is not enforced for this client must not cause a rejection.
                if self.limits.enforced_names(client.address).any(|enforced| enforced == name) {
                    ambiguities.record(name, &values);
                }
            }
            select(values, 0)
        });
        if ambiguities.prevent_counting() {
            return Err(ProxyError::client(400, RequestReason::AmbiguousKey));
        }
        request.limit_keys = Some(keys);
        if cx.head.method == "OPTIONS" {
            request.limit_keys = Some(self.exempt_preflight_early(cx.head, keys));
        }
        request.has_second_limit_keys = has_second_keys.get();
        Ok(())
    }

    /// Admits or rejects the request. Redirects and fixed responses count toward the limits too.
    pub(super) async fn on_request(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        if cx.request.has_second_limit_keys
            && let Some(second) = self.second_keys(cx.request, cx.http, cx.info.identity())
        {
            return out_of_line(|| self.admit_both(cx, second)).await;
        }
        self.admit(cx).await
    }

    /// Charges the request to the route's rate limits, or returns the reply that rejects it. If a
    /// limit depends on the user, this does nothing, because the auth filter applies all limits.
    async fn admit(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        if self.is_enforced_by_auth {
            return Ok(());
        }
        let Some(keys) = &cx.request.limit_keys else { return Ok(()) };
        let admission = admit_request(&self.limits, keys, Some(cx.client.watch())).await;
        self.conclude(cx, admission, |cx, limit| self.record_rejection(cx, limit))
    }

    /// Applies the `admission` of the request's `limit_keys`. `record_rejection` is called for each
    /// limit that rejects the request, or would have in shadow mode.
    #[inline]
    pub(super) fn conclude(
        &self,
        cx: &mut RequestContext<'_>,
        admission: Admission,
        record_rejection: impl Fn(&RequestContext<'_>, usize),
    ) -> Result<(), Reply> {
        let shadow_rejections = match admission {
            Admission::Admitted(shadow_rejections) => shadow_rejections,
            Admission::Rejected(exceeded) => {
                record_rejection(cx, exceeded.limit);
                return Err(self.reject(cx, exceeded));
            }
            Admission::ClientGone => return Err(ProxyError::CLIENT_GONE.into()),
        };
        cx.record.limit_admission = Some(shadow_rejections);
        cx.request.advertises_quota = self.limits.any_advertised();
        if self.limits.is_metered()
            && let Some(keys) = &cx.request.limit_keys
        {
            self.start_metering(&mut cx.record, keys);
        }
        if !shadow_rejections.is_empty() {
            shadow_rejections.limits().for_each(|limit| record_rejection(cx, limit));
            self.log_shadow_rejections(cx, shadow_rejections);
        }
        Ok(())
    }

    /// Passes any reservations to the request's meter. Call this once after each admission of `keys`.
    #[inline(never)]
    fn start_metering(&self, record: &mut RequestRecord<'_>, keys: &RequestKeys) {
        for reservation in self.limits.take_reservations(keys) {
            record.meter.get_or_insert_default().add(reservation);
        }
    }

    /// Charges a request whose limit key has two possible values under both, because the backend
    /// may use either. Tokens cannot be returned, so a value that is known to be exhausted is tried
    /// first.
    async fn admit_both(
        &self,
        cx: &mut RequestContext<'_>,
        second: RequestKeys,
    ) -> Result<(), Reply> {
        if cx.request.limit_keys.as_ref().is_some_and(|keys| self.is_exhausted(keys)) {
            self.admit(cx).await?;
            self.admit_second(cx, second).await
        } else {
            self.admit_second(cx, second).await?;
            self.admit(cx).await
        }
    }

    /// Whether an enforced limit has too few tokens for the request under `keys`. Nothing is
    /// charged.
    fn is_exhausted(&self, keys: &RequestKeys) -> bool {
        self.limits.quotas(keys, time::now()).any(|quota| {
            quota.remaining < u64::from(self.limits.cost_of(quota.limit))
                && !self.limits.get(quota.limit).plan().limit.shadow
        })
    }

    /// Charges the request under `keys`, which have the second value of an ambiguous limit key.
    async fn admit_second(
        &self,
        cx: &mut RequestContext<'_>,
        keys: RequestKeys,
    ) -> Result<(), Reply> {
        match admit_request(&self.limits, &keys, Some(cx.client.watch())).await {
            Admission::Admitted(_) => {
                self.start_metering(&mut cx.record, &keys);
                Ok(())
            }
            Admission::ClientGone => Err(ProxyError::CLIENT_GONE.into()),
            Admission::Rejected(exceeded) => {
                // The `RateLimit` headers must describe the keys that caused the rejection.
                cx.request.limit_keys = Some(keys);
                self.record_rejection(cx, exceeded.limit);
                Err(self.reject(cx, exceeded))
            }
        }
    }

    /// The keys for the second reading of ambiguous values, where they differ from the first.
    #[cold]
    pub(in crate::http) fn second_keys(
        &self,
        request: &Request,
        http: &HttpRule,
        identity: Option<&str>,
    ) -> Option<RequestKeys> {
        let origin = request.origin();
        let client = LimitSubject { address: origin.client, identity };
        let keys = request.head.with_head(|head| {
            let keys =
                self.limits.keys(client, |name| select(key_values(http, &origin, head, name), 1));
            self.exempt_preflight_early(head, keys)
        });
        keys.difference(request.limit_keys.as_ref()?)
    }

    /// Reports the remaining quotas in `RateLimit` headers: all limits if the request was rate
    /// limited, and otherwise only those with `advertise_quota`. Redirects and denials by the auth
    /// service get none.
    #[inline]
    pub(super) fn on_response<'r>(&'r self, request: &Request, response: &mut Response<'r>) {
        let rejection = response.error().filter(|error| error.has_reason(Reason::RateLimited));
        let Some(keys) = &request.limit_keys else { return };
        if rejection.is_some() || self.limits.any_advertised() {
            self.report_quotas(keys, rejection, response);
        }
    }

    /// Adds the remaining quotas for `keys` to `response`, unless it is a redirect or a denial by
    /// the auth service. `rejection` is set if a rate limit rejected the request.
    #[inline(never)]
    fn report_quotas<'r>(
        &'r self,
        keys: &RequestKeys,
        rejection: Option<ProxyError>,
        response: &mut Response<'r>,
    ) {
        let quotas = self
            .limits
            .quotas(keys, time::now())
            .filter_map(|quota| self.reported_quota(quota, rejection));
        match response.source {
            ResponseSource::Backend(_) => {
                write_rate_limit_headers(&mut response.added_headers, &Vec::from_iter(quotas))
            }
            ResponseSource::Local(reply) if shows_quota(reply) => {
                response.limits = quotas.collect()
            }
            ResponseSource::Local(_) => {}
        }
    }

    /// The form of `quota` that the client sees, or `None` if it is not reported.
    fn reported_quota(
        &self,
        quota: RemainingQuota,
        rejection: Option<ProxyError>,
    ) -> Option<RateLimit<'_>> {
        let limit = self.limits.get(quota.limit);
        let RemainingQuota { quota, window, remaining, reset, .. } = match rejection {
            Some(error) => quota_in_rejection(quota, self.limits.cost_of(quota.limit), error),
            None if limit.plan().advertise_quota => quota,
            None => return None,
        };
        Some(RateLimit { name: limit.name(), quota, window, remaining, reset })
    }

    /// The reply to a request that exceeded a limit. The access log names that limit.
    #[cold]
    pub(super) fn reject(&self, cx: &mut RequestContext<'_>, exceeded: LimitExceeded) -> Reply {
        cx.record.set_rejected_by(self.limits.get(exceeded.limit).name());
        let plan = self.limits.get(exceeded.limit).plan();
        if plan.limit.action == Action::Drop {
            return ProxyError::DROPPED.into();
        }
        let seconds = u32::try_from(exceeded.retry_after_seconds()).unwrap_or(u32::MAX);
        let error = ProxyError::client(plan.status, Reason::RateLimited).with_retry_after(seconds);
        let is_rule_wide = plan.limit.key == LimitKey::Rule && plan.value_name().is_none();
        let metered_limit = plan.charge.is_some().then_some(exceeded.limit as u8);
        ProxyError { is_rule_wide, metered_limit, ..error }.into()
    }

    /// Names the shadow limits that would have rejected the request in its access log entry.
    #[cold]
    fn log_shadow_rejections(&self, cx: &mut RequestContext<'_>, limits: ShadowRejections) {
        cx.record.set_shadow_limits(limits.limits().map(|index| self.limits.get(index).name()));
    }

    /// Records that the limit at `index` rejected the request, or would have in shadow mode.
    #[cold]
    pub(super) fn record_rejection(&self, cx: &RequestContext<'_>, index: usize) {
        let request = &*cx.request;
        let Some(keys) = &request.limit_keys else { return };
        let client = LimitSubject { address: request.client.ip(), identity: cx.info.identity() };
        let origin = request.origin();
        request.head.with_head(|head| {
            let header = |name: &str| {
                let value = select(key_values(cx.http, &origin, head, name), 0)?;
                // A header that is withheld from the backend is not shown to operators either.
                let is_withheld = request.route.as_ref()?.request_edits.edits.replaces(name);
                if is_withheld { None } else { Some(value) }
            };
            self.limits.record_rejection(index, keys, client, header, time::now());
        });
    }
}

/// Whether a local `reply` can have `RateLimit` headers.
pub(in crate::http) fn shows_quota(reply: &Reply) -> bool {
    match reply {
        Reply::Redirect { .. } | Reply::Relayed(_) => false,
        Reply::Error(error) => error.reason != RequestReason::AuthDenied,
        Reply::Fixed(_) | Reply::AcmeChallenge(_) => true,
    }
}

/// The ways in which a backend could read a request's limit keys differently from this proxy. The
/// fields are cells because an `Fn` callback sets them.
#[derive(Default)]
struct KeyAmbiguities {
    has_conflicting_values: Cell<bool>,
    may_be_absent: Cell<bool>,
    has_two_cookies: Cell<bool>,
    has_two_parameters: Cell<bool>,
}

impl KeyAmbiguities {
    /// Records in which way the `values` of the limit key `name` are ambiguous, if at all.
    fn record(&self, name: &str, values: &KeyValues<'_>) {
        match values {
            KeyValues::Absent | KeyValues::One(_) => {}
            KeyValues::Ambiguous => self.has_conflicting_values.set(true),
            // An empty second value means that a backend may not see the key at all.
            KeyValues::Two([_, []]) => self.may_be_absent.set(true),
            KeyValues::Two(_) if name.starts_with("cookie:") => self.has_two_cookies.set(true),
            KeyValues::Two(_) => self.has_two_parameters.set(true),
        }
    }

    /// Whether the backend might use a reading that the limits would not count.
    fn prevent_counting(&self) -> bool {
        let kinds = u8::from(self.may_be_absent.get())
            + u8::from(self.has_two_cookies.get())
            + u8::from(self.has_two_parameters.get());
        // Two kinds of ambiguity have four combinations, of which only two would be counted.
        self.has_conflicting_values.get() || kinds > 1
    }
}

/// Makes `quota` consistent with the rejection of a request that needs `cost` tokens.
fn quota_in_rejection(mut quota: RemainingQuota, cost: u32, error: ProxyError) -> RemainingQuota {
    let lacks_reservation = error.metered_limit.map(usize::from) == Some(quota.limit);
    if lacks_reservation && quota.remaining >= u64::from(cost) {
        // Requests on other nodes hold the tokens that the local table shows as free.
        quota.remaining = 0;
    }
    // A bucket has its next token long before it is full, and that is when to retry.
    if let Some(seconds) = error.retry_after
        && (lacks_reservation || quota.remaining == 0)
    {
        quota.reset = quota.reset.min(seconds.max(1).into());
    }
    quota
}

/// The values for `name`, which is `cookie:NAME`, `query:NAME` or the name of a header. A header
/// that only trusted proxies may send is absent if the client could have forged it.
pub(super) fn key_values<'h>(
    rule: &HttpRule,
    origin: &Origin<'_>,
    head: &RequestHead<'h>,
    name: &str,
) -> KeyValues<'h> {
    if let Some(name) = name.strip_prefix("cookie:") {
        cookie_values(head.fields, name)
    } else if let Some(name) = name.strip_prefix("query:") {
        query_values(head.query.unwrap_or_default(), name)
    } else if rule.identity_headers.is_valid_limit_key(name, origin) {
        header_values(head.fields, name)
    } else {
        KeyValues::Absent
    }
}

/// The value to count. `index` chooses between two readings.
fn select(values: KeyValues<'_>, index: usize) -> Option<&[u8]> {
    match values {
        KeyValues::One(value) => Some(value),
        KeyValues::Two(values) => Some(values[index]),
        KeyValues::Absent | KeyValues::Ambiguous => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_by_reservations_reports_no_usable_budget() {
        let error = ProxyError::client(429, Reason::RateLimited).with_retry_after(1);
        let error = ProxyError { metered_limit: Some(1), ..error };
        for (limit, remaining, expected) in [(1, 500, (0, 1)), (1, 7, (7, 1)), (0, 500, (500, 60))]
        {
            let quota = RemainingQuota { limit, quota: 500, window: 90, remaining, reset: 60 };
            let reported = quota_in_rejection(quota, 20, error);
            assert_eq!((reported.remaining, reported.reset), expected);
        }
    }
}
