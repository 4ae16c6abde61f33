//! Relates API keys to rate limits: the usage of listed users, and the plan of one user.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidegate_admin::api::credentials::{ApiKey, ApiKeyList};
use tidegate_admin::api::key_usage::BucketUsage;
use tidegate_limits::request_limits::{PlanSource, RequestLimit};
use tidegate_proxy::plan::jwt_plan::ApiKeySource;

use super::key_usage::{BUCKETS_PER_QUERY, LimitKeys, NamedBucket};
use crate::services::credentials::{CredentialService, StoreLimit, key_sources, limits_of_store};

impl LimitKeys {
    /// Queries all nodes for the usage of the users in `list`, which is a page of `store`.
    pub(super) async fn add_usage(&self, store: &str, list: &mut ApiKeyList) {
        let snapshot = self.node.config.snapshot();
        let limits = limits_of_store(&snapshot, store);
        let mut buckets = Vec::new();
        for key in &list.keys {
            if list.usage.insert(key.user.clone(), Vec::new()).is_none() {
                let found = limits.iter().filter_map(|limit| bucket_of(key, limit));
                buckets.extend(found.map(|bucket| (key.user.clone(), bucket)));
            }
        }
        list.missing = self.failed_members();
        for chunk in buckets.chunks(BUCKETS_PER_QUERY) {
            let ids = chunk.iter().map(|(_, bucket)| bucket.id).collect();
            let responses = self.read_usage(ids).await;
            for (index, (user, bucket)) in chunk.iter().enumerate() {
                let nodes = responses.nodes.iter();
                let used = nodes.filter_map(|node| Some((&*node.node, *node.answer.get(index)?)));
                list.usage.entry(user.clone()).or_default().extend(bucket.rows(used));
            }
            list.missing.extend(responses.missing);
        }
        list.missing.sort_by(|a, b| a.node.cmp(&b.node));
        list.missing.dedup_by(|a, b| a.node == b.node);
    }

    /// Marks the `rows` whose plan the API keys of `name` select. A plan from a JWT or an auth
    /// service is known only during a request, so it stays unmarked.
    pub(super) async fn mark_plans(
        &self,
        credentials: &CredentialService,
        name: &str,
        rows: &mut Vec<BucketUsage>,
    ) {
        let snapshot = self.node.config.snapshot();
        // Many limits can share a keys file, which is searched only once.
        let mut searches = HashMap::new();
        for rule in &snapshot.rules {
            let (Some(plan), Some(http)) = (&rule.plan.http, &rule.http) else { continue };
            let sources = key_sources(plan);
            for limit in Vec::from_iter(http.limits()) {
                let (settings, Some(plans)) = (limit.plan(), &limit.plan().plans) else { continue };
                let (PlanSource::Claim(plan_claim), true) = (&plans.source, settings.per_user)
                else {
                    continue;
                };
                let claim = key_claim(limit);
                for &(source, prefix) in &sources {
                    let Some(value) = name.strip_prefix(prefix) else { continue };
                    let search = match source {
                        ApiKeySource::File(file) => (Some(&file.path), None, claim, value),
                        ApiKeySource::Store(store) => (None, Some(store), claim, value),
                    };
                    let keys = match searches.entry(search) {
                        Entry::Occupied(entry) => entry.into_mut(),
                        Entry::Vacant(entry) => {
                            entry.insert(credentials.find_keys(source, claim, value).await)
                        }
                    };
                    for key in &*keys {
                        mark_plan(rows, limit, key.get(plan_claim));
                    }
                }
            }
        }
    }
}

/// Marks the rows of `limit` that count a user who has the plan `claimed`.
fn mark_plan(rows: &mut Vec<BucketUsage>, limit: &RequestLimit, claimed: Option<&str>) {
    let mut plans = limit.plan().plans.iter().flat_map(|plans| &plans.quotas);
    let plan = plans.find(|(name, _)| Some(&**name) == claimed);
    let name = plan.map(|(name, _)| &**name);
    // An override or an exemption of the key replaces all plans.
    let is_user_row = |row: &BucketUsage| {
        row.limit == *limit.name()
            && Some(row.by.as_str()) == limit.plan().value_name()
            && (row.plan.is_some() || !(row.overridden || row.exempt))
    };
    let mut has_row = false;
    for row in rows.iter_mut().filter(|row| is_user_row(row) && row.plan.as_deref() == name) {
        (row.current, has_row) = (true, true);
    }
    // An exempt plan has no bucket.
    if !has_row && let Some(index) = rows.iter().position(is_user_row) {
        let row = BucketUsage {
            plan: name.map(str::to_owned),
            current: true,
            exempt: true,
            rate_text: "exempt".to_owned(),
            node: None,
            quota: 0,
            used: 0,
            remaining: 0,
            reset_s: 0.0,
            ..rows[index].clone()
        };
        rows.insert(index, row);
    }
}

/// The bucket that counts the requests with `key`, unless the limit does not count its user.
fn bucket_of(key: &ApiKey, used: &StoreLimit<'_>) -> Option<NamedBucket> {
    let StoreLimit { rule, limit, user_prefix } = *used;
    let settings = limit.plan();
    if !settings.per_user {
        return None;
    }
    let counted = key_claim(limit).map_or(Some(&*key.user), |name| claim(key, name))?;
    let mut plan = None;
    if let Some(plans) = &settings.plans
        && let PlanSource::Claim(name) = &plans.source
    {
        plan = plans.quotas.iter().find(|(plan, _)| Some(&**plan) == claim(key, name));
    }
    // The buckets of the plans precede the bucket of the default quota or the override.
    let mut buckets = limit.buckets_named(&format!("{user_prefix}{counted}")).into_iter();
    let bucket = buckets.find(|bucket| match &bucket.plan {
        Some((name, _)) => plan.is_some_and(|(plan, _)| **plan == **name),
        None => true,
    })?;
    let is_unlimited = bucket.override_text.is_none() && matches!(plan, Some((_, None)));
    if bucket.is_exempt || is_unlimited {
        return None;
    }
    Some(NamedBucket::new(&rule.plan.rates, limit.name(), limit.limiter(), bucket))
}

/// The name of the claim by which `limit` counts requests, if it does not count them by user.
fn key_claim(limit: &RequestLimit) -> Option<&str> {
    limit.plan().claim.as_deref()?.strip_prefix("claim:")
}

fn claim<'a>(key: &'a ApiKey, name: &str) -> Option<&'a str> {
    let name = name.to_lowercase();
    let user = matches!(name.as_str(), "user" | "sub").then_some(&key.user);
    key.claims.get(&name).or(user).map(String::as_str)
}
