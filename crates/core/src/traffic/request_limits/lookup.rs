//! Finds the buckets that an operator names by a key.

use std::sync::Arc;

use super::RequestLimit;
use crate::base::KeyHash;
use crate::traffic::Limiter;
use crate::traffic::limiter::parse_client;
use crate::traffic::limiter::table::TableKey;
use crate::traffic::refusals::ClientName;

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
    /// Whether the key is neither limited nor counted.
    pub is_exempt: bool,
}

impl KeyBucket {
    /// The buckets of `limiter` for the address or identity in `text`.
    pub fn find(limiter: &Arc<Limiter>, text: &str) -> Vec<KeyBucket> {
        let address = parse_client(text);
        let bucket = |(by, key): (&str, KeyHash)| KeyBucket {
            by: by.to_owned(),
            name: match address {
                Some(address) => address.to_string(),
                None if by != "rule" => fingerprint(key.0),
                None => text.to_owned(),
            },
            key,
            limiter: Arc::clone(limiter),
            override_text: None,
            is_exempt: address.is_some_and(|address| limiter.is_exempt(address)),
        };
        limiter.keys_named(text).into_iter().map(bucket).collect()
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
        if let Some(by_address) = buckets.first().filter(|_| self.plan().per_user) {
            let key = KeyHash(self.failed_login_key(TableKey::new(by_address.key.0)).hash());
            buckets.push(KeyBucket { by: "failed logins".to_owned(), key, ..by_address.clone() });
        }
        if let Some((by, key)) = self.plan().value_name().zip(self.key_of_text(text)) {
            let bucket = KeyBucket {
                by: by.to_owned(),
                name: fingerprint(key.hash()),
                key: KeyHash(key.hash()),
                limiter: Arc::clone(self.limiter()),
                override_text: None,
                is_exempt: false,
            };
            buckets.insert(0, bucket);
        }
        for bucket in &mut buckets {
            let key = TableKey::new(bucket.key.0);
            bucket.is_exempt |= self.unless_exempt(key).is_none();
            if let Some((limiter, quota)) = self.tier_of(key) {
                bucket.limiter = Arc::clone(limiter);
                bucket.override_text = Some(quota.text.clone());
            }
        }
        buckets
    }
}

/// Masks a key. The same text is tried on every limit, so it may be the credential of another one.
fn fingerprint(key: u64) -> String {
    ClientName::header("", None, key).to_string()
}
