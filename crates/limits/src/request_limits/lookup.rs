//! Finds the buckets that an operator names by a key or by a request.

use std::sync::Arc;

use super::{RequestKeys, RequestLimit, RequestLimits};
use crate::limiter::table::TableKey;
use crate::refusals::ClientName;
use crate::{LimitKey, LimitSubject, Limiter};
use tidegate_base::common::KeyHash;

const FAILED_LOGINS: &str = "failed logins";

/// The bucket of one key in one limit.
#[derive(Clone, Debug)]
pub struct KeyBucket {
    /// What the bucket counts, such as `address` or a header's name.
    pub by: String,
    /// The address, or else the fingerprint that `tidegate limits --clients` shows for a credential.
    pub name: String,
    /// The key's hash.
    pub key: KeyHash,
    /// The limiter that counts the key.
    pub limiter: Arc<Limiter>,
    /// The rate of the key's override, as it was written.
    pub override_text: Option<String>,
    /// The name of the plan that the bucket belongs to, and its rate as it was written.
    pub plan: Option<(String, String)>,
    /// Whether the key is neither limited nor counted.
    pub is_exempt: bool,
    /// Whether the key has an override of 0.
    pub is_blocked: bool,
}

impl KeyBucket {
    /// The bucket in which `limiter` counts `client`.
    pub fn of_client(limiter: &Arc<Limiter>, client: LimitSubject<'_>) -> KeyBucket {
        let plan = limiter.plan();
        let group = limiter.group_name(client.address);
        let (by, name) = match (plan.key, client.identity) {
            (LimitKey::Rule, _) => ("rule", "(all clients)".to_owned()),
            (LimitKey::Identity, Some(name)) => ("identity", name.to_owned()),
            _ => (group.kind(), group.to_string()),
        };
        KeyBucket {
            by: by.to_owned(),
            name,
            key: KeyHash(limiter.table_key(client).hash()),
            limiter: Arc::clone(limiter),
            override_text: None,
            is_blocked: false,
            plan: None,
            is_exempt: limiter.is_exempt(client.address),
        }
    }

    /// Whether this bucket, which `text` names, counts a whole rule, country or autonomous system.
    pub fn is_shared(&self, text: &str) -> bool {
        self.by == "rule" || self.limiter.parse_geo_value(text).is_some()
    }

    /// The buckets of `limiter` for the address or identity in `text`.
    pub fn find(limiter: &Arc<Limiter>, text: &str) -> Vec<KeyBucket> {
        let address = limiter.parse_address(text);
        let bucket = |(by, key): (&str, KeyHash)| KeyBucket {
            by: by.to_owned(),
            name: match (limiter.parse_geo_value(text), address) {
                (Some(value), _) => value.to_string(),
                (None, Some(address)) => address.to_string(),
                _ if by != "rule" => fingerprint(key.0),
                _ => text.to_owned(),
            },
            key,
            limiter: Arc::clone(limiter),
            plan: None,
            override_text: None,
            is_blocked: false,
            is_exempt: address.is_some_and(|address| limiter.is_exempt(address)),
        };
        limiter.keys_named(text).into_iter().map(bucket).collect()
    }
}

impl RequestLimits {
    /// The bucket that each limit uses for a request with these `keys`, if it counts the request.
    /// `value` looks up a header or the user, so that a key that is no credential can be named.
    pub fn buckets<'v>(
        &self,
        keys: &RequestKeys,
        client: LimitSubject<'_>,
        value: impl Fn(&str) -> Option<&'v [u8]>,
    ) -> Vec<Option<KeyBucket>> {
        let find = |index: usize| {
            let (limit, key) = (self.get(index), keys.hashes[index]?);
            let mut bucket = KeyBucket::of_client(limit.limiter(), client);
            if limit.failed_login_key(TableKey::new(bucket.key.0)) == Some(key) {
                bucket.by = FAILED_LOGINS.to_owned();
            } else if let Some(by) = limit.plan().value_name()
                && bucket.key.0 != key.hash()
            {
                let value = value(by).filter(|value| limit.key_of_value(value) == key);
                bucket.name = ClientName::header(by, value, key.hash()).to_string();
                bucket.by = by.to_owned();
            }
            bucket.key = KeyHash(key.hash());
            limit.apply_override(&mut bucket);
            let limiter = self.limiter(keys, index, key);
            let mut plans = limit.plan_buckets(&bucket).into_iter();
            plans.find(|plan| std::ptr::eq(&*plan.limiter, limiter)).or(Some(bucket))
        };
        (0..self.limits.len()).map(find).collect()
    }
}

impl RequestLimit {
    /// The limiter that counts `key`, which is that of its override if it has one.
    pub fn limiter_of(&self, key: KeyHash) -> &Arc<Limiter> {
        self.limiter_for(TableKey::new(key.0))
    }

    /// The buckets that `text` may name. An IP address also names the buckets for that client's
    /// requests without a key, and for its failed logins.
    pub fn buckets_named(&self, text: &str) -> Vec<KeyBucket> {
        let mut buckets = KeyBucket::find(self.limiter(), text);
        if self.plan().per_user
            && let Some(by_address) = buckets.first()
        {
            buckets.extend(self.failed_logins_of(by_address));
        }
        if let Some(by) = self.plan().value_name()
            && let Some(key) = self.key_of_text(text)
        {
            let bucket = KeyBucket {
                by: by.to_owned(),
                name: fingerprint(key.hash()),
                key: KeyHash(key.hash()),
                limiter: Arc::clone(self.limiter()),
                plan: None,
                override_text: None,
                is_blocked: false,
                is_exempt: false,
            };
            buckets.insert(0, bucket);
        }
        if self.plan().plans.is_some() && !self.plan().per_user {
            let failed = buckets.iter().filter_map(|bucket| self.failed_logins_of(bucket));
            buckets.extend(Vec::from_iter(failed));
        }
        for bucket in &mut buckets {
            let key = TableKey::new(bucket.key.0);
            bucket.is_exempt |= self.unless_exempt(key).is_none();
            self.apply_override(bucket);
        }
        // A reset of the limit's own bucket clears all tiers, so the plans must be read first.
        buckets
            .into_iter()
            .flat_map(|bucket| self.plan_buckets(&bucket).into_iter().chain([bucket]))
            .collect()
    }

    /// Updates `bucket` with the override of its key, if there is one.
    fn apply_override(&self, bucket: &mut KeyBucket) {
        let key = TableKey::new(bucket.key.0);
        if self.is_blocked(key) {
            bucket.is_blocked = true;
            bucket.override_text = Some("blocked".to_owned());
        } else if let Some((limiter, quota)) = self.tier_of(key) {
            bucket.limiter = Arc::clone(limiter);
            bucket.override_text = Some(quota.text.clone());
        }
    }

    fn failed_logins_of(&self, bucket: &KeyBucket) -> Option<KeyBucket> {
        let key = KeyHash(self.failed_login_key(TableKey::new(bucket.key.0))?.hash());
        Some(KeyBucket { by: FAILED_LOGINS.to_owned(), key, ..bucket.clone() })
    }

    /// The counterparts of `bucket` in each plan. Only a request can show which of them applies.
    fn plan_buckets(&self, bucket: &KeyBucket) -> Vec<KeyBucket> {
        if bucket.is_exempt || bucket.override_text.is_some() || bucket.by == FAILED_LOGINS {
            return Vec::new();
        }
        let quotas = self.plan().plans.iter().flat_map(|plans| &plans.quotas);
        let plans = self.plan_tiers().zip(quotas.filter_map(|(_, quota)| quota.as_ref()));
        let buckets = plans.map(|((name, limiter), quota)| KeyBucket {
            limiter: Arc::clone(limiter),
            plan: Some((name.to_owned(), quota.text.clone())),
            ..bucket.clone()
        });
        buckets.collect()
    }
}

/// Masks a key. The same text is tried on every limit, so it may be the credential of another one.
fn fingerprint(key: u64) -> String {
    ClientName::header("", None, key).to_string()
}
