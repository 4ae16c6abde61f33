//! One request limit: a named limiter, optionally keyed by a header.

use std::fmt;
use std::sync::Arc;

use super::authorization_header;
use crate::traffic::limiter::table::TableKey;
use crate::traffic::refusals::ClientName;
use crate::traffic::{ClockOrigin, Fetch, LimitKey, LimitPlan, LimitSubject, Limiter};

/// The validated configuration of one request limit.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestLimitPlan {
    /// The name used in logs, metrics and `RateLimit` headers.
    pub name: Arc<str>,
    /// The underlying limit. Its ID is unique within the node.
    pub limit: LimitPlan,
    /// The lowercase name of the header whose value is the key. A request without the header is
    /// keyed by identity if `limit.key` is `Identity`, and by address otherwise.
    pub header: Option<Arc<str>>,
    /// Whether requests count by their authenticated user. Without a user, `limit.key` applies.
    pub per_user: bool,
    /// Whether responses to admitted requests advertise the remaining quota. Rejections always do.
    pub advertise_quota: bool,
    /// The status of a rejection.
    pub status: u16,
}

impl RequestLimitPlan {
    /// The name of the key in reports: `user`, or the header's name.
    pub fn value_name(&self) -> Option<&str> {
        if self.per_user { Some("user") } else { self.header.as_deref() }
    }

    /// The plan for the underlying limiter. A rule-wide limiter has a single bucket, so a limit
    /// keyed by header uses a per-client table instead.
    fn limiter_plan(&self) -> LimitPlan {
        match (&self.header, self.limit.key) {
            (Some(_), LimitKey::Rule) => LimitPlan { key: LimitKey::Client, ..self.limit.clone() },
            _ => self.limit.clone(),
        }
    }
}

/// One limit on requests.
pub struct RequestLimit {
    plan: RequestLimitPlan,
    /// Salts the header's values.
    header_salt: u64,
    limiter: Arc<Limiter>,
}

impl fmt::Debug for RequestLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestLimit").field("plan", &self.plan).finish_non_exhaustive()
    }
}

impl RequestLimit {
    /// Creates a limit. See [`Limiter::new`] and [`Limiter::fetching`] for the arguments.
    pub fn new(
        plan: RequestLimitPlan,
        (salt, secret): (u64, u64),
        origin: impl Into<ClockOrigin>,
        fetch: Fetch,
    ) -> Self {
        let limiter = Limiter::new(plan.limiter_plan(), salt, secret, origin).fetching(fetch);
        RequestLimit::with_limiter(plan, limiter)
    }

    /// Creates this limit's replacement after a reload, like [`Limiter::succeed`]. Usage is
    /// preserved unless the key has changed.
    pub fn successor(&self, plan: RequestLimitPlan, origin: impl Into<ClockOrigin>) -> Self {
        let limiter = if plan.header == self.plan.header && plan.per_user == self.plan.per_user {
            self.limiter.succeed(plan.limiter_plan(), origin)
        } else {
            self.limiter.successor_without_usage(plan.limiter_plan(), origin)
        };
        RequestLimit::with_limiter(plan, limiter)
    }

    fn with_limiter(plan: RequestLimitPlan, limiter: Limiter) -> Self {
        let header = plan.header.as_deref().unwrap_or_default();
        let header_salt = limiter.salt_for(&format!("header:{header}"));
        RequestLimit { plan, header_salt, limiter: Arc::new(limiter) }
    }

    /// The limit's configuration.
    pub fn plan(&self) -> &RequestLimitPlan {
        &self.plan
    }

    /// The name used in logs, metrics and `RateLimit` headers.
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// The limiter, for [`LimiterRegistry::replace`](super::super::LimiterRegistry::replace),
    /// counters, queuing and owner queries.
    pub fn limiter(&self) -> &Arc<Limiter> {
        &self.limiter
    }

    /// The display name of the client whose key is `value`, or `None` if the limit is not keyed by
    /// header or user.
    pub fn name_of_value(&self, value: &[u8]) -> Option<ClientName> {
        let name = self.plan.value_name()?;
        Some(ClientName::header(name, Some(value), self.key_of_value(value).hash()))
    }

    /// The key of requests whose header has this `value`.
    pub(super) fn key_of_value(&self, value: &[u8]) -> TableKey {
        if self.plan.header.as_deref() == Some("authorization") {
            let value = authorization_header::canonicalize(value);
            return self.limiter.key_of_value(self.header_salt, &value);
        }
        self.limiter.key_of_value(self.header_salt, value)
    }

    /// The key of a request, or `None` if its client is exempt.
    pub(super) fn key<'h>(
        &self,
        client: LimitSubject<'_>,
        header: impl Fn(&str) -> Option<&'h [u8]>,
    ) -> Option<TableKey> {
        if self.limiter.is_exempt(client.address) {
            return None;
        }
        let value = self.plan.header.as_deref().and_then(header).filter(|value| !value.is_empty());
        match value {
            Some(value) => Some(self.key_of_value(value)),
            None => self.limiter.key(client).map(|key| TableKey::new(key.0)),
        }
    }
}
