//! Shows and resets the usage of one rate limit key on all nodes.
//!
//! The key may be a credential, so peers receive only its hashes.

use std::sync::Arc;

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::key_usage::{BucketUsage, KeyAction, KeyRequest, KeyScope, KeyUsage};
use tidegate_admin::api::limited_clients::is_limit_of;
use tidegate_admin::api_types::{MissingNode, NodeResponses};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::text::phrases::short_list;
use tidegate_base::common::{KeyHash, LimitId, time};
use tidegate_cluster::MemberState;
use tidegate_limits::request_limits::KeyBucket;
use tidegate_limits::{LevelSink as _, LimitScope, Limiter, LimiterRegistry};
use tidegate_proxy::plan::WrittenRates;

use crate::peers::peer_calls::{BucketId, PeerQuery};
use crate::services::standalone_usage::StandaloneUsage;
use crate::state::NodeHandles;

const LOG_TARGET: &str = "tidegate::node::key_usage";

/// Maximum number of buckets in one query, so that it fits `MAX_QUERY_SIZE`.
pub(super) const BUCKETS_PER_QUERY: usize = 48;

/// Looks up and resets single keys of rate limits.
pub(crate) struct LimitKeys {
    pub(super) node: Arc<NodeHandles>,
    limiters: Arc<LimiterRegistry>,
    usage: Arc<StandaloneUsage>,
}

/// A bucket that a request names.
pub(super) struct NamedBucket {
    pub(super) id: BucketId,
    limit_name: String,
    rate_text: String,
    bucket: KeyBucket,
}

impl LimitKeys {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        limiters: Arc<LimiterRegistry>,
        usage: Arc<StandaloneUsage>,
    ) -> Self {
        LimitKeys { node, limiters, usage }
    }

    /// Reports the usage of a key in each limit that can count it, and resets it if `action` says so.
    pub(crate) async fn key_usage(
        &self,
        request: &KeyRequest,
        action: KeyAction,
        scope: KeyScope,
    ) -> Result<KeyUsage, CommandError> {
        let mut buckets = self.find_buckets(request)?;
        buckets.retain(|named| scope == KeyScope::Any || !named.bucket.is_shared(&request.key));
        if buckets.is_empty() {
            let message = "this key names a quota that many clients share; resetting it requires \
                           the role `admin`";
            return Err(CommandError::Forbidden(message.to_owned()));
        }
        let reset = action == KeyAction::Reset;
        if reset {
            // The name of a bucket is a fingerprint if the key may be a credential.
            let key = &buckets[0].bucket.name;
            let mut limits = Vec::from_iter(buckets.iter().map(|bucket| &*bucket.limit_name));
            limits.dedup();
            let text = format!("the usage of {key} was reset in {}", short_list(limits));
            self.node.events.tell(EventKind::LimitReset, key, text);
        }
        let mut usage = KeyUsage { limits: Vec::new(), missing: self.failed_members() };
        for chunk in buckets.chunks(BUCKETS_PER_QUERY) {
            let buckets = || chunk.iter().map(|bucket| bucket.id).collect();
            let mut responses = if reset {
                self.query_usage(buckets(), true, None).await
            } else {
                self.read_usage(buckets()).await
            };
            if reset && self.node.cluster.is_some() {
                // During the first round, a node that was not reset yet may have sent the old usage
                // to one that was. Only the second round is logged, because a logged reset spreads by
                // itself, and could clear a node before it has reported its usage.
                let second = self.query_usage(buckets(), reset, Some(rand::random())).await;
                responses.missing.extend(second.missing);
            }
            for (index, bucket) in chunk.iter().enumerate() {
                let used = responses
                    .nodes
                    .iter()
                    .filter_map(|node| Some((&*node.node, *node.answer.get(index)?)));
                usage.limits.extend(bucket.rows(used));
            }
            usage.missing.extend(responses.missing);
        }
        usage.missing.sort_by(|a, b| a.node.cmp(&b.node));
        usage.missing.dedup_by(|a, b| a.node == b.node);
        if reset {
            let fingerprint = format!("#{:08x}", buckets[0].id.key.0 >> 32);
            let (limits, unconfirmed) = (buckets.len(), usage.missing.len());
            tracing::info!(target: LOG_TARGET, fingerprint, limits, unconfirmed, "rate limit key reset");
        }
        Ok(usage)
    }

    /// Returns the used tokens of each bucket on each node, including the latest requests.
    pub(super) async fn read_usage(&self, buckets: Vec<BucketId>) -> NodeResponses<Vec<f64>> {
        if self.node.cluster.is_some() {
            // The first query makes each node report the tokens that it has spent from its lease.
            self.query_usage(buckets.clone(), false, None).await;
        }
        self.query_usage(buckets, false, None).await
    }

    /// Runs [`LimitKeys::local_key_usage`] on this node, and then on all peers.
    async fn query_usage(
        &self,
        buckets: Vec<BucketId>,
        reset: bool,
        reset_id: Option<u64>,
    ) -> NodeResponses<Vec<f64>> {
        let local = self.local_key_usage(&buckets, reset, reset_id).await;
        self.node.peers.query_all(&PeerQuery::KeyUsage { buckets, reset, reset_id }, local).await
    }

    /// Returns the used tokens of each bucket: the higher of the values in the local limiter and in
    /// the cluster's owner table on this node. With `reset`, the buckets are refilled afterward.
    /// With a `reset_id`, the reset is also recorded in the cluster's state, so that it spreads to
    /// other nodes.
    pub(crate) async fn local_key_usage(
        &self,
        buckets: &[BucketId],
        reset: bool,
        reset_id: Option<u64>,
    ) -> Result<Vec<f64>, String> {
        let mut usage = Vec::with_capacity(buckets.len());
        for &BucketId { limit, key } in buckets {
            let (current, all) = self.limiters_of(limit, key);
            // A node also owns keys of limits that it does not have itself.
            let current_id = current.as_ref().map_or(limit, |limiter| limiter.plan().id);
            let mut keys = vec![(current_id, key)];
            if reset {
                // A reset also clears earlier overrides, in case the key returns to one of them.
                keys.extend(all.iter().map(|limiter| (limiter.plan().id, key)));
            }
            let owned = match &self.node.cluster {
                Some(cluster) => {
                    cluster.key_usage(keys, reset).await.ok_or("has no running gossip agent")?
                }
                None => Vec::new(),
            };
            let now = time::now();
            // Owners receive every metered cost immediately, and a local table has a rounded copy.
            let current = current.filter(|limiter| {
                !limiter.is_metered() || limiter.plan().scope == LimitScope::Node
            });
            let local = current.map_or(0.0, |limiter| limiter.tokens_used(key, now));
            usage.push(owned.first().map_or(local, |owned| owned.max(local)));
            if reset {
                all.iter().for_each(|limiter| limiter.reset_key(key, now));
                // The registry also keeps usage from before a reload.
                self.limiters.reset_key(now, limit, key);
            }
        }
        if reset {
            self.usage.save_now().await;
        }
        if let Some(cluster) = &self.node.cluster
            && let Some(id) = reset_id
        {
            let keys = buckets.iter().map(|bucket| (bucket.limit, bucket.key)).collect();
            cluster.reset_keys(id, keys).await;
        }
        Ok(usage)
    }

    /// The limiter that counts `key` for `limit`, and all limiters of that limit and its overrides.
    fn limiters_of(
        &self,
        limit: LimitId,
        key: KeyHash,
    ) -> (Option<Arc<Limiter>>, Vec<Arc<Limiter>>) {
        let snapshot = self.node.config.snapshot();
        let http = snapshot.rules.iter().filter_map(|rule| rule.http.as_ref());
        match http.flat_map(|http| http.limits()).find(|other| other.plan().limit.id == limit) {
            Some(limit) => {
                (Some(Arc::clone(limit.limiter_of(key))), limit.limiters().cloned().collect())
            }
            None => {
                let limiter = self.limiters.find(limit);
                (limiter.clone(), limiter.into_iter().collect())
            }
        }
    }

    /// Finds the buckets that count `request.key` in all connection and request rate limits, or
    /// only in those of `request.rule`. Fails with a hint if there are none.
    fn find_buckets(&self, request: &KeyRequest) -> Result<Vec<NamedBucket>, CommandError> {
        let snapshot = self.node.config.snapshot();
        let (mut found, mut has_limit) = (Vec::new(), false);
        let mut add = |rates: &WrittenRates,
                       name: &str,
                       limiter: &Limiter,
                       buckets: Vec<KeyBucket>| {
            if request.rule.as_deref().is_some_and(|rule| !is_limit_of(name, rule)) {
                return;
            }
            has_limit = true;
            found.extend(
                buckets.into_iter().map(|bucket| NamedBucket::new(rates, name, limiter, bucket)),
            );
        };
        for rule in &snapshot.rules {
            if let Some(limiter) = &rule.limiter {
                add(
                    &rule.plan.rates,
                    &rule.plan.name.0,
                    limiter,
                    KeyBucket::find(limiter, &request.key),
                );
            }
            for limit in rule.http.iter().flat_map(|http| http.limits()) {
                add(
                    &rule.plan.rates,
                    limit.name(),
                    limit.limiter(),
                    limit.buckets_named(&request.key),
                );
            }
        }
        // Neither argument is quoted, because they may have been swapped by mistake.
        let message = match (found.is_empty(), has_limit) {
            (false, _) => return Ok(found),
            (true, false) if request.rule.is_some() => {
                "no rate limit belongs to this rule or route; `tidegate limits` lists the names"
            }
            (true, false) => "this node has no rate limits",
            (true, true) => {
                "no rate limit counts keys of this form; write an IP address for `key: client`, \
                 `rule` for `key: rule`, and `A|B` for a combination"
            }
        };
        Err(CommandError::NotFound(message.to_owned()))
    }

    /// The members that are not queried, but may still have usage.
    pub(super) fn failed_members(&self) -> Vec<MissingNode> {
        let members = self.node.cluster.iter().flat_map(|cluster| cluster.members().to_vec());
        let failed = members.filter(|member| member.state == MemberState::Failed);
        failed
            .map(|member| MissingNode {
                node: member.name.to_string(),
                why: "has failed".to_owned(),
            })
            .collect()
    }
}

impl NamedBucket {
    /// Describes a `bucket` of the limit `name`, whose default quota is counted by `limiter`.
    pub(super) fn new(
        rates: &WrittenRates,
        name: &str,
        limiter: &Limiter,
        bucket: KeyBucket,
    ) -> Self {
        let limit =
            if bucket.plan.is_some() { bucket.limiter.plan().id } else { limiter.plan().id };
        NamedBucket {
            id: BucketId { limit, key: bucket.key },
            limit_name: name.to_owned(),
            rate_text: rates.text(limiter.configured_id()).to_owned(),
            bucket,
        }
    }

    /// Combines the tokens that each node reports as `used`: into one row for a cluster-wide limit,
    /// and into one row per node otherwise.
    pub(super) fn rows<'a>(&self, used: impl Iterator<Item = (&'a str, f64)>) -> Vec<BucketUsage> {
        let KeyBucket { by, name, limiter, override_text, is_exempt, is_blocked, plan, .. } =
            &self.bucket;
        let (plan, plan_text) = plan.as_ref().map(|(name, text)| (name, text)).unzip();
        let row = |node: Option<&str>, used: f64| {
            let (quota, reset) = limiter.quota_and_reset(used, time::now());
            // The margin absorbs rounding, because usage travels as 32-bit floats.
            let remaining = (quota - used + 1e-3).clamp(0.0, quota) as u64;
            BucketUsage {
                limit: self.limit_name.clone(),
                by: by.clone(),
                key: name.clone(),
                node: node.map(str::to_owned),
                rate_text: override_text.as_ref().or(plan_text).unwrap_or(&self.rate_text).clone(),
                overridden: override_text.is_some(),
                exempt: *is_exempt,
                plan: plan.cloned(),
                current: false,
                metered: limiter.is_metered(),
                quota: if *is_blocked { 0 } else { quota as u64 },
                used: if limiter.is_metered() {
                    (used - 1e-3).ceil() as u64
                } else {
                    quota as u64 - remaining
                },
                remaining: if *is_blocked { 0 } else { remaining },
                reset_s: reset.as_secs_f64(),
            }
        };
        match limiter.plan().scope {
            // No table knows of more usage than there is, so the highest value is the most recent.
            LimitScope::Cluster => vec![row(None, used.map(|(_, used)| used).fold(0.0, f64::max))],
            LimitScope::Node => used.map(|(node, used)| row(Some(node), used)).collect(),
        }
    }
}
