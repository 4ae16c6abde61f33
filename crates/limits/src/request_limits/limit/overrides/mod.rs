//! Keys that have their own quota, or none.
//!
//! Each distinct quota is a **tier**: a limiter with its own ID, which counts all keys that have
//! this quota. To the cluster, a tier is an ordinary limit. It therefore has the same guarantees,
//! and an owner needs no knowledge of the overrides. If a reload moves a key to another tier, its
//! usage is copied there.
//!
//! A tier that loses its last key is **retired**, and is kept until its buckets have refilled. If
//! its quota returns, it continues its cumulative totals. A new limiter would start with much higher
//! totals, and owners that compare them would count the earlier usage twice.

mod moves;
mod plan_tiers;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::RequestLimit;
use crate::geoip::GeoAttribute;
use crate::limiter::calendar::max_length;
use crate::limiter::table::TableKey;
use crate::limiter::tiers::{TierIndex, tier_name};
use crate::{Algorithm, ClockOrigin, LimitPlan, Limiter, Quota};
use tidegate_base::common::LimitId;

/// Maximum number of retired tiers of one limit.
const MAX_RETIRED_TIERS: usize = 1000;

/// The validated overrides of one limit.
#[derive(Clone, Debug, PartialEq)]
pub struct OverridePlan {
    /// The overrides in the configuration. They take precedence over those from the file.
    pub inline: Vec<KeyOverride>,
    /// The file with further overrides.
    pub file: Option<PathBuf>,
    /// The overrides from that file.
    pub from_file: Vec<KeyOverride>,
    /// The properties of the limit that are needed to read the file again.
    pub syntax: OverrideSyntax,
}

/// The properties of a limit that determine how its overrides are read.
#[derive(Clone, Debug, PartialEq)]
pub struct OverrideSyntax {
    /// Whether the limit is a fixed window.
    pub is_fixed_window: bool,
    /// The window of an override that has none.
    pub window: Duration,
    /// The form of each part of the limit's key.
    pub parts: Vec<KeySyntax>,
    /// The number of leading bits that identify an IPv4 client, if not all of them.
    pub ipv4_prefix: Option<u8>,
    /// The number of leading bits that identify an IPv6 client.
    pub ipv6_prefix: u8,
    /// The tokens of `charge.reserve`, which every quota must hold, or 0 without `charge`.
    pub reserve: u32,
}

/// The form of one value in the key of an override.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySyntax {
    /// An IP address.
    Address,
    /// An autonomous system or a country.
    Geo(GeoAttribute),
    /// Any text.
    Text,
}

/// The override of one key.
#[derive(Clone, PartialEq)]
pub struct KeyOverride {
    /// The key, which may be a credential.
    pub key: Box<str>,
    /// `None` if the key is exempt or blocked.
    pub quota: Option<Arc<OverrideQuota>>,
    /// Whether the key has a limit of 0, which rejects all its requests.
    pub is_blocked: bool,
}

/// The quota that an override gives to a key.
#[derive(Clone, Debug, PartialEq)]
pub struct OverrideQuota {
    /// The algorithm and its parameters.
    pub algorithm: Algorithm,
    /// The rate as it was written, such as "10 per day".
    pub text: String,
}

/// The overrides of a running limit.
pub(super) struct Overrides {
    /// `None` if only retired tiers are left.
    plan: Option<Arc<OverridePlan>>,
    /// The limiter for all other keys.
    base: Arc<Limiter>,
    /// The index in `tiers` for each key hash, or `None` if the key is exempt.
    keys: Arc<HashMap<u64, Option<u32>>>,
    /// The hashes of the blocked keys. They have no tier, so their usage stays in `base`.
    blocked: HashSet<u64>,
    /// The name of each plan and its index in `tiers`, or `None` if the plan is exempt.
    plans: Vec<Option<(Box<str>, u32)>>,
    /// The number of tiers that belong to plans. They come first.
    plan_tier_count: usize,
    tiers: Vec<Tier>,
}

/// The limiter for the keys that have one quota.
#[derive(Clone)]
struct Tier {
    limiter: Arc<Limiter>,
    quota: Arc<OverrideQuota>,
    retired_at: Option<Instant>,
}

impl fmt::Debug for KeyOverride {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyOverride").field("quota", &self.quota).finish_non_exhaustive()
    }
}

impl OverrideQuota {
    /// A name that is equal for equal quotas.
    pub fn tier_name(&self) -> String {
        tier_name(self.algorithm)
    }
}

impl RequestLimit {
    /// Returns this limit with the overrides of `plan`. Call it on every limit that
    /// [`load_limits`](crate::request_limits::load_limits) returns. Keys keep their usage if their quota changes.
    pub fn with_overrides(
        self: Arc<Self>,
        plan: Option<&Arc<OverridePlan>>,
        origin: ClockOrigin,
    ) -> Arc<Self> {
        let is_unchanged = match &self.overrides {
            Some(old) => Arc::ptr_eq(&old.base, self.limiter()) && old.plan.as_ref() == plan,
            None => plan.is_none() && self.accounts.is_none(),
        };
        if is_unchanged {
            return self;
        }
        let overrides = Overrides::new(&self, plan, origin);
        let is_needed = plan.is_some() || !overrides.tiers.is_empty() || self.accounts.is_some();
        let mut next = RequestLimit::clone(&self);
        next.overrides = is_needed.then(|| Arc::new(overrides));
        next.expect_moved_keys(&self, origin.at);
        next.expect_former_usage(&self, origin.at);
        next.expect_plan_usage(&self, origin.at);
        next.into_next_version()
    }

    /// The limit's own limiter, followed by those of its overrides.
    pub fn limiters(&self) -> impl Iterator<Item = &Arc<Limiter>> {
        [self.limiter()].into_iter().chain(self.tiers().map(|(limiter, _)| limiter))
    }

    /// The limiter and the quota of each distinct override.
    pub fn tiers(&self) -> impl Iterator<Item = (&Arc<Limiter>, &OverrideQuota)> {
        let tiers = self.overrides.iter().flat_map(|overrides| &overrides.tiers);
        tiers.map(|tier| (&tier.limiter, &*tier.quota))
    }

    /// The limiter that counts `key`.
    pub(crate) fn limiter_for(&self, key: TableKey) -> &Arc<Limiter> {
        self.tier_of(key).map_or(self.limiter(), |(limiter, _)| limiter)
    }

    /// The limiter and the quota of the override for `key`, unless it has none or is exempt.
    pub(crate) fn tier_of(&self, key: TableKey) -> Option<(&Arc<Limiter>, &OverrideQuota)> {
        let overrides = self.overrides.as_ref()?;
        let tier = &overrides.tiers[(*overrides.keys.get(&key.hash())?)? as usize];
        Some((&tier.limiter, &*tier.quota))
    }

    /// Whether `key` has an override of 0.
    #[inline]
    pub(crate) fn is_blocked(&self, key: TableKey) -> bool {
        self.overrides.as_ref().is_some_and(|overrides| overrides.blocked.contains(&key.hash()))
    }

    /// Returns `key`, unless an override exempts it.
    pub(crate) fn unless_exempt(&self, key: TableKey) -> Option<TableKey> {
        let tier = self.overrides.as_ref().and_then(|overrides| overrides.keys.get(&key.hash()));
        // An exempt key is in the map without a tier.
        (tier != Some(&None)).then_some(key)
    }
}

impl Overrides {
    /// Builds the tiers for `plan`. A tier continues the state of the one with the same ID in
    /// `limit`.
    fn new(limit: &RequestLimit, plan: Option<&Arc<OverridePlan>>, origin: ClockOrigin) -> Self {
        let base = limit.limiter();
        let (mut keys, mut blocked) = (HashMap::new(), HashSet::new());
        let mut quotas: Vec<Arc<OverrideQuota>> = Vec::new();
        let mut indexes: HashMap<String, u32> = HashMap::new();
        let mut tier_index = |quota: &Arc<OverrideQuota>| {
            *indexes.entry(quota.tier_name()).or_insert_with(|| {
                quotas.push(Arc::clone(quota));
                quotas.len() as u32 - 1
            })
        };
        let plans = limit.plan.plans.iter().flat_map(|plans| &plans.quotas);
        let plans: Vec<_> =
            plans.map(|(name, quota)| Some((name.clone(), tier_index(quota.as_ref()?)))).collect();
        let plan_tier_count =
            plans.iter().flatten().map(|(_, tier)| *tier as usize + 1).max().unwrap_or(0);
        let entries = plan.into_iter().flat_map(|plan| plan.from_file.iter().chain(&plan.inline));
        for KeyOverride { key, quota, is_blocked } in entries {
            let Some(key) = limit.key_of_text(key) else { continue };
            // An inline override replaces the file's override of the same key.
            if *is_blocked {
                keys.remove(&key.hash());
                blocked.insert(key.hash());
            } else {
                blocked.remove(&key.hash());
                keys.insert(key.hash(), quota.as_ref().map(&mut tier_index));
            }
        }
        let previous: HashMap<LimitId, _> =
            limit.tiers().map(|(limiter, _)| (limiter.plan().id, limiter)).collect();
        // The keys of a tier are known, so its table always has room for them.
        let max_keys = base.plan().max_keys.max(keys.len().next_power_of_two() as u32);
        let tier = |quota: &Arc<OverrideQuota>| {
            let (id, algorithm) = (base.plan().id.part(&quota.tier_name()), quota.algorithm);
            let plan = LimitPlan { id, algorithm, max_keys, ..base.plan().clone() };
            let limiter = match previous.get(&id) {
                Some(old)
                    if *old.plan() == plan
                        && old.accounting() == base.accounting()
                        && old.advertises_quota() == base.advertises_quota()
                        && old.clients() == base.clients() =>
                {
                    Arc::clone(old)
                }
                Some(old) => Arc::new(old.succeed(plan, origin).with_parent(base)),
                None => Arc::new(base.for_override(plan, origin).with_parent(base)),
            };
            Tier { limiter, quota: Arc::clone(quota), retired_at: None }
        };
        let mut tiers: Vec<Tier> = quotas.iter().map(tier).collect();
        let active: HashSet<LimitId> = tiers.iter().map(|tier| tier.limiter.plan().id).collect();
        // Active tiers come first, so the most recently retired ones are kept.
        let retired = limit.overrides.iter().flat_map(|old| &old.tiers);
        let retired = retired.filter(|tier| !active.contains(&tier.limiter.plan().id));
        tiers.extend(retired.filter_map(|tier| tier.retire(origin.at)).take(MAX_RETIRED_TIERS));
        let (keys, ids) =
            (Arc::new(keys), tiers.iter().map(|tier| tier.limiter.plan().id).collect());
        let plan_ids = tiers[..plan_tier_count].iter().map(|tier| tier.limiter.plan().id);
        let plan_ids = [base.plan().id].into_iter().chain(plan_ids).collect();
        base.set_tier_index(TierIndex { keys: Arc::clone(&keys), ids, plans: plan_ids });
        Overrides {
            plan: plan.cloned(),
            base: Arc::clone(base),
            keys,
            blocked,
            plans,
            plan_tier_count,
            tiers,
        }
    }
}

impl Tier {
    /// Returns this tier as a retired one, or `None` once all its buckets have refilled.
    fn retire(&self, now: Instant) -> Option<Tier> {
        let period = match self.quota.algorithm {
            Algorithm::TokenBucket(Quota { rate, burst }) => burst / rate,
            Algorithm::FixedWindow { window, .. } => max_length(window).as_secs_f64(),
        };
        let retired_at = self.retired_at.unwrap_or(now);
        let is_in_use = now.saturating_duration_since(retired_at).as_secs_f64() < period;
        is_in_use.then(|| Tier { retired_at: Some(retired_at), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request_limits::RequestLimitPlan;
    use crate::{LevelSink as _, LimiterRegistry, test_support};
    use tidegate_base::common::time;

    const CLIENT: &str = "192.0.2.1";

    /// Starts a process with 10 requests per day, and optionally another `quota` for the client.
    /// Returns its registry and the limiter that counts the client.
    fn start(quota: Option<f64>, now: Instant) -> (LimiterRegistry, Arc<Limiter>) {
        let daily = |burst: f64| Algorithm::TokenBucket(Quota { rate: burst / 86_400.0, burst });
        let quota =
            quota.map(|quota| OverrideQuota { algorithm: daily(quota), text: String::new() });
        let inline = Vec::from_iter(quota.map(|quota| KeyOverride {
            key: CLIENT.into(),
            quota: Some(quota.into()),
            is_blocked: false,
        }));
        let syntax = OverrideSyntax {
            is_fixed_window: false,
            window: Duration::ZERO,
            parts: vec![KeySyntax::Address],
            ipv4_prefix: None,
            ipv6_prefix: 64,
            reserve: 0,
        };
        let overrides =
            Arc::new(OverridePlan { inline, file: None, from_file: Vec::new(), syntax });
        let plan = RequestLimitPlan {
            name: "api".into(),
            limit: test_support::plan(daily(10.0)),
            header: None,
            per_user: false,
            claim: None,
            clients: Default::default(),
            plans: None,
            charge: None,
            advertise_quota: false,
            status: 429,
        };
        let limit = Arc::new(RequestLimit::new(plan, (1, 2), now, |_| {}))
            .with_overrides(Some(&overrides), now.into());
        let registry = LimiterRegistry::new();
        registry.replace(limit.limiters().cloned().collect());
        (registry, limit.buckets_named(CLIENT).remove(0).limiter)
    }

    #[test]
    fn saved_usage_follows_a_key_whose_override_has_changed() {
        let (now, client) = (time::now(), CLIENT.parse::<std::net::IpAddr>().unwrap());
        for (before, after) in [(None, Some(20.0)), (Some(20.0), Some(30.0)), (Some(20.0), None)] {
            let ((old, old_limiter), (new, limiter)) = (start(before, now), start(after, now));
            (0..4).for_each(|_| _ = old_limiter.admit(client, now));
            old.export_buckets(now, &mut |saved| new.restore_buckets(saved));
            let used = limiter.tokens_used(limiter.key(client).unwrap(), now);
            assert_eq!(used.round(), 4.0, "{before:?} to {after:?}");
        }
    }
}
