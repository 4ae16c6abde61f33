//! The settings that determine whether a rate limit keeps its usage across an edit.
//!
//! An upgrade sends the summary to another version, so names must not change, and a new field needs
//! a default.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{LimitId, stable_hash};
use tidegate_cluster::ClusterPlan;
use tidegate_config::RuleSet;
use tidegate_limits::cluster_api::LimitIdentity;
use tidegate_limits::limiter::calendar::max_length;
use tidegate_limits::request_limits::{
    KeyOverride, OverridePlan, RequestLimitPlan, key_name, list_identities,
};
use tidegate_limits::usage_ids::UsageIds;
use tidegate_limits::{Algorithm, LimitKey, LimitPlan, LimitScope};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::auth_plan::AuthMethod;
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan};

use crate::change::usage_ids::ListIds;

/// The rate limits of one configuration.
#[derive(Serialize, Deserialize)]
pub(crate) struct LimitSummary {
    /// A hash of the cluster's label and salt, or `None` for a standalone node.
    pub(super) cluster: Option<u64>,
    /// The cluster's label, or `None` for a standalone node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) label: Option<String>,
    /// The ID and the limits of each rule, route and shared limit.
    pub(super) lists: Vec<(LimitId, Vec<CountedLimit>)>,
    /// The limits that continue from the usage of each limit with another ID.
    #[serde(skip)]
    pub(super) heirs: BTreeMap<LimitId, BTreeSet<LimitId>>,
}

/// How one limit counts.
#[derive(Serialize, Deserialize)]
pub(super) struct CountedLimit {
    pub(super) name: String,
    pub(super) identity: LimitIdentity,
    /// Names the key, and whether the limit is metered.
    pub(super) key: String,
    /// `None` if the limit has one bucket for all clients.
    pub(super) ipv6_prefix: Option<u8>,
    pub(super) is_cluster_wide: bool,
    pub(super) max_keys: u32,
    pub(super) window: Window,
    /// The window of each plan that is not exempt.
    pub(super) plans: BTreeMap<String, Window>,
    /// A hash of the keys whose override has another window than the limit, with those windows.
    pub(super) override_windows: u64,
    /// The longest window of the limit, its plans and its overrides.
    pub(super) max_window_ms: u64,
    /// Empty unless the limit counts by user or claim.
    pub(super) users: BTreeSet<UserSource>,
    /// Keys are credentials, and a comparison needs only those of the new configuration.
    #[serde(skip)]
    pub(super) overrides: Option<Arc<OverridePlan>>,
}

/// A fixed window, or the time in which a token bucket refills.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Window {
    pub(super) is_fixed: bool,
    pub(super) length_ms: u64,
}

/// A JWT issuer or another authentication method, with the prefix of its users' names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct UserSource {
    pub(super) name: String,
    pub(super) prefix: String,
}

impl LimitSummary {
    pub(crate) fn new(rules: &RuleSet, cluster: Option<&ClusterPlan>, ids: &UsageIds) -> Self {
        let mut heirs = BTreeMap::<_, BTreeSet<_>>::new();
        for transfer in ids.transfers.iter() {
            heirs.entry(transfer.from).or_default().insert(transfer.to);
        }
        let (label, ids) = (cluster.map(|cluster| cluster.label.clone()), &ListIds::of(&ids.lists));
        let cluster = cluster.map(|cluster| {
            let salt = cluster.keys.as_ref().and_then(|keys| keys.keyring.client_salt());
            stable_hash(salt.unwrap_or(0), cluster.label.as_bytes())
        });
        let mut summary = LimitSummary { cluster, label, lists: Vec::new(), heirs };
        for rule in rules {
            if let Some(http) = &rule.http {
                summary.add_http_rule(http, ids);
            } else if let Some(limit) = &rule.rate_limit {
                summary.add_list(ids, &[as_request_limit(rule, limit, ids)], &[], []);
            }
        }
        summary
    }

    /// The longest window of any limit, or 0 if there are no limits.
    pub(crate) fn max_window_ms(&self) -> u64 {
        let limits = self.lists.iter().flat_map(|(_, limits)| limits);
        limits.map(|limit| limit.max_window_ms).max().unwrap_or(0)
    }

    pub(crate) fn label(&self) -> Option<&str> {
        self.label.as_deref()
    }

    /// Adds the rule's own limits, the limits of each route, and the shared limits, each as a
    /// separate list.
    fn add_http_rule(&mut self, http: &HttpPlan, ids: &ListIds) {
        self.add_list(ids, &http.rate_limits, &http.quotas.overrides, http.all_options());
        let mut shared_by = vec![Vec::new(); http.shared_limits.len()];
        for route in &http.routes {
            self.add_list(ids, &route.rate_limits, &route.quotas.overrides, [&*route.options]);
            for index in &route.quotas.shared_limits {
                shared_by[*index].push(&*route.options);
            }
        }
        for (shared, routes) in http.shared_limits.iter().zip(shared_by) {
            self.add_list(
                ids,
                slice::from_ref(&shared.plan),
                slice::from_ref(&shared.overrides),
                routes,
            );
        }
    }

    /// Adds the limits in `plans`, which apply to `routes`.
    fn add_list<'a>(
        &mut self,
        ids: &ListIds,
        plans: &[RequestLimitPlan],
        overrides: &[Option<Arc<OverridePlan>>],
        routes: impl IntoIterator<Item = &'a HttpOptions>,
    ) {
        let Some(first) = plans.first() else { return };
        let list = ids.get(first.limit.id);
        let users = routes.into_iter().flat_map(user_sources).collect();
        let limits =
            list_identities(list, plans).into_iter().enumerate().map(|(index, identity)| {
                CountedLimit::new(
                    &plans[index],
                    identity,
                    overrides.get(index).cloned().flatten(),
                    &users,
                )
            });
        self.lists.push((list, limits.collect()));
    }
}

impl CountedLimit {
    /// Summarizes how the limit `plan` counts. `users` are the user sources of the routes that it
    /// applies to.
    fn new(
        plan: &RequestLimitPlan,
        identity: LimitIdentity,
        overrides: Option<Arc<OverridePlan>>,
        users: &BTreeSet<UserSource>,
    ) -> Self {
        let window = Window::of(plan.limit.algorithm);
        let quotas = plan.plans.iter().flat_map(|plans| &plans.quotas);
        let plans: BTreeMap<_, _> = quotas
            .filter_map(|(name, quota)| {
                Some((name.to_string(), Window::of(quota.as_ref()?.algorithm)))
            })
            .collect();
        let mut max_window_ms =
            plans.values().map(|plan| plan.length_ms).fold(window.length_ms, u64::max);
        let mut override_windows = 0_u64;
        for KeyOverride { key, quota, .. } in override_entries(overrides.as_deref()) {
            let own = quota.as_ref().map_or(window, |quota| Window::of(quota.algorithm));
            if own != window {
                max_window_ms = max_window_ms.max(own.length_ms);
                // A sum of hashes does not depend on the order of the overrides.
                override_windows =
                    override_windows.wrapping_add(stable_hash(own.length_ms, key.as_bytes()));
            }
        }
        let is_per_client = plan.limit.key != LimitKey::Rule || plan.header.is_some();
        CountedLimit {
            name: plan.name.to_string(),
            identity,
            key: key_name(plan),
            ipv6_prefix: is_per_client.then_some(plan.limit.ipv6_prefix),
            is_cluster_wide: plan.limit.scope == LimitScope::Cluster,
            max_keys: plan.limit.max_keys,
            window,
            plans,
            override_windows,
            max_window_ms,
            users: if plan.per_user { users.clone() } else { BTreeSet::new() },
            overrides,
        }
    }

    pub(super) fn override_keys(&self) -> impl Iterator<Item = &str> {
        override_entries(self.overrides.as_deref()).map(|entry| &*entry.key)
    }
}

impl Window {
    fn of(algorithm: Algorithm) -> Self {
        let (is_fixed, seconds) = match algorithm {
            Algorithm::TokenBucket(quota) => (false, quota.burst / quota.rate),
            Algorithm::FixedWindow { window, .. } => (true, max_length(window).as_secs_f64()),
        };
        Window { is_fixed, length_ms: (seconds * 1000.0).round() as u64 }
    }
}

fn override_entries(plan: Option<&OverridePlan>) -> impl Iterator<Item = &KeyOverride> {
    plan.into_iter().flat_map(|plan| plan.inline.iter().chain(&plan.from_file))
}

/// The sources of user names in a route's `auth`: one for each JWT issuer or set of API keys, or a
/// single one for the other methods.
fn user_sources(route: &HttpOptions) -> Vec<UserSource> {
    let Some(auth) = &route.auth else { return Vec::new() };
    let name = match &auth.by {
        AuthMethod::Basic { .. } => "basic".to_owned(),
        AuthMethod::Forward(plan) => {
            format!("forward {}", plan.user_header.as_deref().unwrap_or_default().to_lowercase())
        }
        AuthMethod::Jwt(plan) => {
            let sources = plan.issuers.iter().map(|issuer| UserSource {
                name: format!("jwt {}", issuer.policy.issuer.as_deref().unwrap_or_default()),
                prefix: issuer.user_prefix.as_deref().unwrap_or_default().to_owned(),
            });
            let api_keys = plan.api_keys.iter().map(|keys| UserSource {
                name: "api_keys".to_owned(),
                prefix: keys.user_prefix.as_deref().unwrap_or_default().to_owned(),
            });
            // A session and a JWT from one issuer name the same user.
            let oidc = plan.oidc.iter().map(|oidc| UserSource {
                name: format!("jwt {}", oidc.client.issuer),
                prefix: oidc.user_prefix.as_deref().unwrap_or_default().to_owned(),
            });
            return sources.chain(api_keys).chain(oidc).collect();
        }
    };
    vec![UserSource { name, prefix: String::new() }]
}

/// Describes the limit of a TCP or UDP rule. Its list has a separate ID, because an HTTP rule with
/// the same name does not continue its usage.
fn as_request_limit(rule: &RuleSpec, limit: &LimitPlan, ids: &ListIds) -> RequestLimitPlan {
    RequestLimitPlan {
        name: rule.name.to_string().into(),
        limit: LimitPlan { id: ids.get(limit.id).part("connections"), ..limit.clone() },
        header: None,
        per_user: false,
        claim: None,
        clients: rule.limit_clients.clone(),
        plans: None,
        charge: None,
        advertise_quota: false,
        status: 429,
    }
}
