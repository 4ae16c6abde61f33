//! The rules and limits that use a key store.

use std::collections::BTreeSet;

use tidegate_config::Plan;
use tidegate_credentials::{Command, KeyCommand};
use tidegate_limits::request_limits::{PlanSource, RequestLimit};
use tidegate_proxy::plan::auth_plan::AuthMethod;
use tidegate_proxy::plan::http_plan::HttpPlan;
use tidegate_proxy::plan::jwt_plan::ApiKeySource;
use tidegate_proxy::{Rule, Snapshot};

/// Maximum number of warnings in one response.
const MAX_WARNINGS: usize = 10;

/// A rate limit of a rule that accepts the keys of a store.
pub(crate) struct StoreLimit<'a> {
    pub(crate) rule: &'a Rule,
    pub(crate) limit: &'a RequestLimit,
    pub(crate) user_prefix: &'a str,
}

pub(crate) fn limits_of_store<'a>(snapshot: &'a Snapshot, store: &str) -> Vec<StoreLimit<'a>> {
    let mut limits = Vec::new();
    for rule in &snapshot.rules {
        let (Some(plan), Some(http)) = (&rule.plan.http, &rule.http) else { continue };
        for (_, user_prefix) in stores_of(plan).into_iter().filter(|(name, _)| *name == store) {
            limits.extend(http.limits().map(|limit| StoreLimit { rule, limit, user_prefix }));
        }
    }
    limits
}

pub(crate) fn uses_store(plan: &Plan) -> bool {
    plan.rules.iter().flat_map(|rule| &rule.http).any(|http| !stores_of(http).is_empty())
}

/// Finds probable typing errors in `command`. They are not rejected, because keys may be created
/// before the rules that use them.
pub(super) fn warnings(command: &Command, snapshot: &Snapshot) -> Vec<String> {
    let Command::Keys(store, command) = command else { return Vec::new() };
    let claims: BTreeSet<_> = match command {
        KeyCommand::Add(key) => key.claims.iter().collect(),
        KeyCommand::Set { claims, .. } => claims.iter().collect(),
        KeyCommand::Import(keys, _) => keys.iter().flat_map(|key| &key.claims).collect(),
        KeyCommand::SetExpiry { .. }
        | KeyCommand::Withdraw(_)
        | KeyCommand::RemoveUser(_)
        | KeyCommand::RevokeUser(_)
        | KeyCommand::RevokeKey(..) => BTreeSet::new(),
    };
    let mut warnings = BTreeSet::new();
    let rules = snapshot.rules.iter().flat_map(|rule| &rule.plan.http);
    if !rules.flat_map(|http| stores_of(http)).any(|(name, _)| name == store) {
        warnings.insert(format!("no rule uses the store `{store}`"));
    }
    let limits = limits_of_store(snapshot, store);
    for (name, value) in claims.into_iter().filter(|(_, value)| !value.is_empty()) {
        let plans = plans_selected_by(name, &limits);
        if !plans.is_empty() && !plans.contains(&value.as_str()) {
            warnings.insert(format!(
                "no limit defines the plan {value:?}, so the default quota applies"
            ));
        }
    }
    warnings.into_iter().take(MAX_WARNINGS).collect()
}

fn plans_selected_by<'a>(claim: &str, limits: &[StoreLimit<'a>]) -> Vec<&'a str> {
    let mut names = Vec::new();
    for plans in limits.iter().flat_map(|used| &used.limit.plan().plans) {
        if matches!(&plans.source, PlanSource::Claim(name) if name.to_lowercase() == claim) {
            names.extend(plans.quotas.iter().map(|(name, _)| &**name));
        }
    }
    names
}

/// The name of each store that a rule uses, with its `user_prefix`.
pub(super) fn stores_of(http: &HttpPlan) -> BTreeSet<(&str, &str)> {
    let stores = key_sources(http).into_iter().filter_map(|(source, prefix)| match source {
        ApiKeySource::Store(name) => Some((name.as_str(), prefix)),
        ApiKeySource::File(_) => None,
    });
    stores.collect()
}

/// The keys files and stores that a rule uses, each with its `user_prefix`.
pub(crate) fn key_sources(http: &HttpPlan) -> Vec<(&ApiKeySource, &str)> {
    let mut sources = Vec::new();
    for auth in http.all_options().flat_map(|options| &options.auth) {
        if let AuthMethod::Jwt(plan) = &auth.by
            && let Some(keys) = &plan.api_keys
        {
            sources.push((&keys.source, keys.user_prefix.as_deref().unwrap_or_default()));
        }
    }
    // Routes inherit the source of their rule.
    sources.dedup();
    sources
}
