//! Adds the current usage of each user to a list of API keys.

use tidegate_admin::api::credentials::{ApiKey, ApiKeyList};
use tidegate_limits::request_limits::PlanSource;

use super::key_usage::{BUCKETS_PER_QUERY, LimitKeys, NamedBucket};
use crate::services::credentials::{StoreLimit, limits_of_store};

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
}

/// The bucket that counts the requests with `key`, unless the limit does not count its user.
fn bucket_of(key: &ApiKey, used: &StoreLimit<'_>) -> Option<NamedBucket> {
    let StoreLimit { rule, limit, user_prefix } = *used;
    let settings = limit.plan();
    if !settings.per_user {
        return None;
    }
    let counted = settings.claim.as_deref().map_or(Some(&*key.user), |name| claim(key, name))?;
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

fn claim<'a>(key: &'a ApiKey, name: &str) -> Option<&'a str> {
    let name = name.to_lowercase();
    let user = matches!(name.as_str(), "user" | "sub").then_some(&key.user);
    key.claims.get(&name).or(user).map(String::as_str)
}
