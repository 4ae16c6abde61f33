//! One request limit: a named limiter, optionally keyed by values from the request.

mod delegation;
pub(super) mod overrides;
mod versions;

use std::fmt;
use std::sync::Arc;

use self::overrides::Overrides;
use self::versions::Versions;
use super::accounts::Accounts;
use super::charge::{ChargeCounters, ChargePlan};
use super::key_parts::KeyParts;
use super::plans::Plans;
use crate::limiter::Accounting;
use crate::limiter::table::TableKey;
use crate::refusals::ClientName;
use crate::{ClientOptions, ClockOrigin, Fetch, LimitKey, LimitPlan, LimitSubject, Limiter};

/// The validated configuration of one request limit.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestLimitPlan {
    /// The name used in logs, metrics and `RateLimit` headers.
    pub name: Arc<str>,
    /// The underlying limit. Its ID is unique within the node.
    pub limit: LimitPlan,
    /// The settings for subnets, autonomous systems and countries.
    pub clients: ClientOptions,
    /// The lowercase name of the header whose value is the key. A request without the header is
    /// keyed by identity if `limit.key` is `Identity`, and by address otherwise.
    /// Other keys are named `cookie:NAME` or `query:NAME`. A combination lists its parts with
    /// commas, as in `header:x-tenant,client`.
    pub header: Option<Arc<str>>,
    /// Whether requests count by their authenticated user. Without a user, `limit.key` applies.
    pub per_user: bool,
    /// With `per_user`: the claim that replaces the user's name, as `claim:PATH`.
    pub claim: Option<Arc<str>>,
    /// The quotas that a verified attribute of the request selects.
    pub plans: Option<Arc<Plans>>,
    /// Set if the response determines the cost of a request.
    pub charge: Option<Arc<ChargePlan>>,
    /// Whether responses to admitted requests advertise the remaining quota. Rejections always do.
    pub advertise_quota: bool,
    /// The status of a rejection.
    pub status: u16,
}

impl RequestLimitPlan {
    /// The names by which the request's values for the key are looked up.
    pub fn value_names(&self) -> Vec<String> {
        let parts = KeyParts::parse(self.header.as_deref().unwrap_or_default());
        parts.value_names().map(str::to_owned).collect()
    }

    /// The name of the key in reports: `user`, or the header's name.
    pub fn value_name(&self) -> Option<&str> {
        if self.per_user { self.claim.as_deref().or(Some("user")) } else { self.header.as_deref() }
    }

    /// Whether the key or the quota is known only after authentication.
    pub fn needs_auth(&self) -> bool {
        self.per_user || self.plans.is_some()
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
#[derive(Clone)]
pub struct RequestLimit {
    plan: RequestLimitPlan,
    /// Salts the header's values.
    header_salt: u64,
    parts: KeyParts,
    /// The keys that have their own quota. After a reload, these are the predecessor's until
    /// [`RequestLimit::with_overrides`] has run.
    overrides: Option<Arc<Overrides>>,
    limiter: Arc<Limiter>,
    /// Set if the limit has plans or is metered.
    accounts: Option<Arc<Accounts>>,
    versions: Arc<Versions>,
    /// This limit's number among the `versions`.
    version: u64,
    charge_counters: Arc<ChargeCounters>,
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
        let limiter = Limiter::new(plan.limiter_plan(), salt, secret, origin)
            .fetching(fetch)
            .with_clients(plan.clients.clone());
        RequestLimit::with_limiter(plan, limiter)
    }

    /// Creates this limit's replacement after a reload, like [`Limiter::succeed`]. Usage is
    /// preserved unless the key has changed.
    pub fn successor(&self, plan: RequestLimitPlan, origin: impl Into<ClockOrigin>) -> Self {
        let limiter = if plan.header == self.plan.header
            && plan.per_user == self.plan.per_user
            && plan.claim == self.plan.claim
        {
            self.limiter.succeed_with(plan.limiter_plan(), plan.clients.clone(), origin)
        } else {
            self.limiter
                .successor_without_usage(plan.limiter_plan(), origin)
                .with_clients(plan.clients.clone())
        };
        let charge_counters = Arc::clone(&self.charge_counters);
        let next = RequestLimit { charge_counters, ..RequestLimit::with_limiter(plan, limiter) };
        if !next.limiter.shares_state_with(&self.limiter) {
            return next;
        }
        RequestLimit {
            overrides: self.overrides.clone(),
            accounts: next.accounts.map(|new| self.accounts.clone().unwrap_or(new)),
            versions: Arc::clone(&self.versions),
            version: self.version,
            ..next
        }
    }

    /// Wraps the limiter of a TCP or TLS rule, so that a connection is delayed like a request.
    pub fn of_connections(limiter: Arc<Limiter>) -> Self {
        let plan = RequestLimitPlan {
            name: Arc::default(),
            limit: limiter.plan().clone(),
            clients: limiter.clients().clone(),
            header: None,
            per_user: false,
            claim: None,
            plans: None,
            charge: None,
            advertise_quota: false,
            status: 0,
        };
        RequestLimit::wrapping(plan, limiter)
    }

    fn with_limiter(plan: RequestLimitPlan, limiter: Limiter) -> Self {
        let accounting =
            Accounting { is_metered: plan.charge.is_some(), has_plans: plan.plans.is_some() };
        let limiter = limiter
            .with_accounting(accounting)
            .counting_logins(plan.needs_auth())
            .advertising_quota(plan.advertise_quota);
        RequestLimit::wrapping(plan, Arc::new(limiter))
    }

    fn wrapping(plan: RequestLimitPlan, limiter: Arc<Limiter>) -> Self {
        let header = plan.header.as_deref().unwrap_or_default();
        RequestLimit {
            header_salt: limiter.salt_for(&format!("header:{header}")),
            parts: KeyParts::parse(header),
            plan,
            overrides: None,
            accounts: (limiter.accounting() != Accounting::default()).then(Arc::default),
            limiter,
            versions: Arc::default(),
            version: 0,
            charge_counters: Arc::default(),
        }
    }

    /// The counters of a metered limit. They persist across reloads.
    pub fn charge_counters(&self) -> &ChargeCounters {
        &self.charge_counters
    }

    /// The tokens that a request holds, if the limit is metered.
    pub(super) fn reserve(&self) -> Option<u32> {
        self.plan.charge.as_ref().map(|charge| charge.reserve)
    }

    pub(super) fn accounts(&self) -> Option<&Accounts> {
        self.accounts.as_deref()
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

    /// The names by which the request's values for the key are looked up.
    pub fn value_names(&self) -> impl Iterator<Item = &str> {
        self.parts.value_names()
    }

    /// The display name of the client whose key is `value`, or `None` if the limit is not keyed by
    /// header or user.
    pub fn name_of_value(&self, value: &[u8]) -> Option<ClientName> {
        let name = self.plan.value_name()?;
        if self.parts.is_combination() {
            // Any part may be a credential, so only the fingerprint is shown.
            let key = self.key_of_text(str::from_utf8(value).ok()?)?;
            return Some(ClientName::header(name, None, key.hash()));
        }
        Some(ClientName::header(name, Some(value), self.key_of_value(value).hash()))
    }

    /// The key of requests whose header has this `value`.
    pub(super) fn key_of_value(&self, value: &[u8]) -> TableKey {
        self.limiter.key_of_value(self.header_salt, &self.parts.canonicalize(value))
    }

    /// The key that an override or a command names by `text`. Returns `None` if `text` does not
    /// have the form of this limit's keys.
    pub(super) fn key_of_text(&self, text: &str) -> Option<TableKey> {
        if self.plan.per_user {
            Some(self.key_of_value(text.as_bytes()))
        } else if self.plan.header.is_some() {
            self.parts.hash_text(text, self.header_salt, &self.limiter)
        } else {
            self.limiter.keys_named(text).first().map(|(_, key)| TableKey::new(key.0))
        }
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
        let key = self.parts.hash_request(client, header, self.header_salt, &self.limiter);
        self.unless_exempt(key.unwrap_or_else(|| self.limiter.table_key(client)))
    }
}
