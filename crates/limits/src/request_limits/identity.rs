//! IDs for a list of limits that do not depend on the order of the list.
//!
//! Usage is stored under a limit's ID on other nodes and on disk. Every node must derive the same
//! ID from its configuration alone, and common edits must not change it. The ID therefore covers
//! the list, the key, and the order of magnitude of the period, but not the rate. If a
//! reload or restart changes the ID anyway, the new limit takes over the old limit's state, and the
//! old ID becomes an alias.

use std::collections::HashMap;
use std::sync::Arc;

use super::charge::CostSource;
use super::{RequestLimit, RequestLimitPlan};
use crate::cluster_api::LimitIdentity;
use crate::geoip::GeoAttribute;
use crate::limiter::AlternateIds;
use crate::limiter::calendar::max_length;
use crate::limiter::reload::renames::find_counterparts;
use crate::limiter::tiers::tier_name;
use crate::{Algorithm, ClockOrigin, LimitKey, Quota};
use tidegate_base::common::LimitId;

/// The periods, in seconds, that separate limits per second, minute, hour, day, week and month.
const PERIOD_CLASSES: [f64; 5] = [25.0, 1500.0, 36_000.0, 216_000.0, 1_250_000.0];

/// The limits before a reload, grouped by their list.
#[derive(Debug, Default)]
pub struct PreviousLimits<'a> {
    lists: HashMap<LimitId, Vec<(LimitIdentity, &'a Arc<RequestLimit>)>>,
    /// The list of each limit, by its positional ID.
    list_of: HashMap<LimitId, LimitId>,
}

impl PreviousLimits<'_> {
    /// Makes each list continue only the list with its ID. An edit can give a name to another route.
    pub fn ignore_names(&mut self) {
        self.list_of.clear();
    }
}

impl<'a> FromIterator<&'a Arc<RequestLimit>> for PreviousLimits<'a> {
    fn from_iter<T: IntoIterator<Item = &'a Arc<RequestLimit>>>(limits: T) -> Self {
        let mut previous = PreviousLimits::default();
        for (limit, ids) in
            limits.into_iter().filter_map(|limit| Some((limit, alternate_ids_of(limit)?)))
        {
            previous.lists.entry(ids.identity.list).or_default().push((ids.identity, limit));
            previous.list_of.insert(ids.positional, ids.identity.list);
        }
        previous
    }
}

/// Builds the limits of one rule or route, whose IDs derive from `list`. `plans` have the positional
/// IDs from the configuration.
///
/// A limit continues the state of its counterpart in `previous`.
/// `create` builds a limit that has no counterpart.
pub fn load_limits(
    list: LimitId,
    plans: &[RequestLimitPlan],
    previous: &PreviousLimits<'_>,
    origin: ClockOrigin,
    create: impl Fn(RequestLimitPlan) -> RequestLimit,
) -> Vec<Arc<RequestLimit>> {
    let Some(first) = plans.first() else { return Vec::new() };
    // The list has had another ID if the node is adopting the ID of a peer.
    let old_list = previous.list_of.get(&first.limit.id).copied().unwrap_or(list);
    let previous = previous.lists.get(&old_list).cloned().unwrap_or_default();
    let counterparts = find_counterparts(&list_identities(old_list, plans), previous);
    let plans_with_ids = with_stable_ids(list, plans);
    let limits = plans_with_ids.into_iter().zip(counterparts).zip(plans);
    let limits = limits.map(|((plan, old), configured)| {
        let previous = old.and_then(|old| match old.plan().limit.id {
            id if id == plan.limit.id => alternate_ids_of(old)?.previous,
            id => Some(id),
        });
        let (identity, saved_as) = (identity_of(list, &plan), equivalent_ids(list, &plan));
        let ids = AlternateIds { identity, positional: configured.limit.id, previous, saved_as };
        let limit = match old {
            Some(old) if *old.plan() == plan && alternate_ids_of(old) == Some(ids) => {
                return Arc::clone(old);
            }
            Some(old) => old.successor(plan, origin),
            None => create(plan),
        };
        limit.limiter().set_alternate_ids(ids);
        Arc::new(limit)
    });
    limits.collect()
}

/// The identities that [`load_limits`] gives to the limits of one rule or route.
pub fn list_identities(list: LimitId, plans: &[RequestLimitPlan]) -> Vec<LimitIdentity> {
    with_stable_ids(list, plans).iter().map(|plan| identity_of(list, plan)).collect()
}

fn with_stable_ids(list: LimitId, plans: &[RequestLimitPlan]) -> Vec<RequestLimitPlan> {
    let mut plans_with_ids = plans.to_vec();
    for (index, plan) in plans_with_ids.iter_mut().enumerate() {
        plan.limit.id = stable_id(list, plans, index);
    }
    plans_with_ids
}

fn alternate_ids_of(limit: &RequestLimit) -> Option<AlternateIds> {
    limit.limiter().alternate_ids()
}

fn identity_of(list: LimitId, plan: &RequestLimitPlan) -> LimitIdentity {
    LimitIdentity {
        list,
        id: plan.limit.id,
        key: list.part(&key_name(plan)).0,
        counter: list.part(&counter_name(plan)).0,
        algorithm: list.part(&tier_name(plan.limit.algorithm)).0,
        period_secs: Some(period_secs(plan.limit.algorithm)),
    }
}

/// Returns an ID for `plans[index]` that does not depend on its position in the list. It is derived
/// from the key, the period's order of magnitude and the shadow flag. The exact size and period are
/// added only if limits would collide. This is part of the wire protocol and of the usage file.
pub fn stable_id(list: LimitId, plans: &[RequestLimitPlan], index: usize) -> LimitId {
    let plan = &plans[index];
    let name = coarse_name(plan);
    if plan.charge.is_some() {
        // Limits with this name count the same costs. Numbering them by size leaves the recorded
        // usage with the strictest limit, whichever limit is added or removed.
        let order = |index: usize| (size_and_period(plans[index].limit.algorithm), index);
        let precedes =
            |other: &usize| coarse_name(&plans[*other]) == name && order(*other) < order(index);
        return list.part(&format!("{name} {}", (0..plans.len()).filter(precedes).count()));
    }
    if plans.iter().filter(|other| coarse_name(other) == name).count() == 1 {
        return list.part(&name);
    }
    let (size, period) = size_and_period(plan.limit.algorithm);
    let identical = |other: &&RequestLimitPlan| {
        coarse_name(other) == name && size_and_period(other.limit.algorithm) == (size, period)
    };
    let ordinal = plans[..index].iter().filter(identical).count();
    list.part(&format!("{name} {size:.3} {period:.3} {ordinal}"))
}

/// The results of [`stable_id`] for `plan` with either shadow flag and either algorithm. For an
/// unmetered limit, they include the IDs with and without a colliding limit.
fn equivalent_ids(list: LimitId, plan: &RequestLimitPlan) -> [LimitId; 4] {
    let (size, period) = size_and_period(plan.limit.algorithm);
    [(false, false), (false, true), (true, false), (true, true)].map(|(shadow, is_exact)| {
        let name = coarse_name_with(plan, is_exact, shadow);
        match (plan.charge.is_some(), is_exact) {
            (true, _) => list.part(&format!("{name} 0")),
            (false, true) => list.part(&format!("{name} {size:.3} {period:.3} 0")),
            (false, false) => list.part(&name),
        }
    })
}

/// The part of a limit's ID that does not depend on the other limits in its list.
fn coarse_name(plan: &RequestLimitPlan) -> String {
    let is_window = matches!(plan.limit.algorithm, Algorithm::FixedWindow { .. });
    coarse_name_with(plan, is_window, plan.limit.shadow)
}

/// Builds the text that a limit's ID is derived from: its key, its period class and `shadow`. The
/// class is the period's order of magnitude, or the exact length for a metered fixed window.
fn coarse_name_with(plan: &RequestLimitPlan, is_window: bool, shadow: bool) -> String {
    let (_, period) = size_and_period(plan.limit.algorithm);
    let class = if is_window && plan.charge.is_some() {
        format!("window {period:.3}")
    } else {
        PERIOD_CLASSES.iter().filter(|bound| period >= **bound).count().to_string()
    };
    format!("limit {} {class} {shadow}", counter_name(plan))
}

/// Names the key and, for a metered limit, the source of its costs.
pub fn counter_name(plan: &RequestLimitPlan) -> String {
    let key = key_name(plan);
    match plan.charge.as_ref().map(|charge| &charge.source) {
        None => key,
        Some(CostSource::Header(name)) => format!("{key} header {}", name.to_ascii_lowercase()),
        Some(CostSource::Json(paths)) => {
            let mut paths: Vec<_> = paths.iter().map(|path| path.join(".")).collect();
            paths.sort();
            format!("{key} json {}", paths.join(","))
        }
    }
}

/// Names the attribute that the limit counts by. The name is an input of the limit's ID.
pub fn key_name(plan: &RequestLimitPlan) -> String {
    let mut name = match (&plan.header, plan.limit.key) {
        _ if plan.per_user => plan.claim.as_deref().unwrap_or("user").to_owned(),
        (Some(header), _) => format!("header:{header}"),
        (None, LimitKey::Client) => {
            plan.clients.geo_key.map_or("client", GeoAttribute::name).to_owned()
        }
        (None, LimitKey::Rule) => "rule".to_owned(),
        (None, LimitKey::Identity) => "identity".to_owned(),
    };
    // A list often limits both addresses and their subnets.
    if let Some(length) = plan.clients.ipv4_prefix {
        name += &format!(" /{length}");
    }
    // Requests and metered tokens are different units, so neither continues the other.
    if plan.charge.is_some() { format!("metered {name}") } else { name }
}

/// The window, or the time in which an empty bucket refills, rounded to seconds.
pub fn period_secs(algorithm: Algorithm) -> u64 {
    size_and_period(algorithm).1.round() as u64
}

/// The tokens in a full bucket, and the seconds that an empty bucket takes to refill.
fn size_and_period(algorithm: Algorithm) -> (f64, f64) {
    match algorithm {
        Algorithm::TokenBucket(Quota { rate, burst }) => (burst, burst / rate),
        Algorithm::FixedWindow { limit, window } => {
            (f64::from(limit.get()), max_length(window).as_secs_f64())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::request_limits::charge::ChargePlan;
    use crate::{Decision, LimitPlan, test_support};
    use tidegate_base::common::time;

    const SECOND: f64 = 1.0;
    const HOUR: f64 = 3600.0;
    const DAY: f64 = 86_400.0;

    /// Loads limits of `size` requests per `period` seconds.
    fn load(
        limits: &[(f64, f64)],
        previous: &[Arc<RequestLimit>],
        now: Instant,
    ) -> Vec<Arc<RequestLimit>> {
        let plan = |(position, &(size, period)): (usize, &(f64, f64))| {
            let algorithm = Algorithm::TokenBucket(Quota { rate: size / period, burst: size });
            let limit = LimitPlan { id: LimitId(position as u64), ..test_support::plan(algorithm) };
            let name = position.to_string().into();
            RequestLimitPlan {
                name,
                limit,
                header: None,
                per_user: false,
                claim: None,
                clients: Default::default(),
                plans: None,
                charge: None,
                advertise_quota: false,
                status: 429,
            }
        };
        let plans: Vec<_> = limits.iter().enumerate().map(plan).collect();
        let create = |plan| RequestLimit::new(plan, (1, 2), now, |_| {});
        load_limits(LimitId(0), &plans, &previous.iter().collect(), now.into(), create)
    }

    fn ids(limits: &[(f64, f64)]) -> Vec<LimitId> {
        load(limits, &[], time::now()).iter().map(|limit| limit.plan().limit.id).collect()
    }

    #[test]
    fn id_does_not_depend_on_position_neighbors_or_rate() {
        let daily = ids(&[(100.0, DAY)])[0];
        assert_eq!(ids(&[(5.0, SECOND), (100.0, DAY)])[1], daily);
        assert_eq!(ids(&[(200.0, DAY), (20.0, HOUR), (5.0, SECOND)])[0], daily);
    }

    #[test]
    fn similar_and_identical_limits_have_different_ids() {
        let limit_ids = ids(&[(100.0, DAY), (50.0, DAY), (100.0, DAY)]);
        assert!(
            limit_ids[0] != limit_ids[1]
                && limit_ids[0] != limit_ids[2]
                && limit_ids[1] != limit_ids[2]
        );
        assert_eq!(ids(&[(50.0, DAY), (100.0, DAY)]), [limit_ids[1], limit_ids[0]]);
    }

    #[test]
    fn usage_follows_a_limit_through_edits_of_its_list() {
        let (now, client) = (time::now(), IpAddr::from([192, 0, 2, 1]));
        let mut limits = load(&[(1.0, DAY)], &[], now);
        assert_eq!(limits[0].limiter().admit(client, now), Decision::Admit);
        let edits: [(&[(f64, f64)], usize); 4] = [
            (&[(1000.0, SECOND), (1.0, DAY)], 1),
            (&[(7.0, DAY), (1.0, DAY), (1000.0, SECOND)], 1),
            (&[(1.0, DAY)], 0),
            (&[(1.0, HOUR)], 0),
        ];
        for (edit, exhausted_index) in edits {
            limits = load(edit, &limits, now);
            for (index, limit) in limits.iter().enumerate() {
                let admitted = limit.limiter().admit(client, now) == Decision::Admit;
                assert_eq!(admitted, index != exhausted_index, "limit {index} of {edit:?}");
            }
        }
        assert_eq!(alternate_ids_of(&limits[0]).unwrap().previous, Some(ids(&[(1.0, DAY)])[0]));
    }

    #[test]
    fn limit_continues_the_closest_period_in_any_position() {
        let old = load(&[(100.0, DAY)], &[], time::now());
        for edit in [
            &[(9.0, 30.0 * DAY), (50.0, DAY), (70.0, DAY)][..],
            &[(9.0, SECOND), (700.0, 7.0 * DAY)],
        ] {
            let new = load(edit, &old, time::now());
            let heir = new.iter().position(|new| new.limiter().shares_state_with(old[0].limiter()));
            assert_eq!(heir, Some(1), "{edit:?}");
        }
    }

    #[test]
    fn list_with_another_id_continues_its_namesake_only_if_names_count() {
        let (now, old) = (time::now(), load(&[(1.0, DAY)], &[], time::now()));
        let mut namesake = old[0].plan().clone();
        namesake.limit.id = LimitId(0);
        let shares_state = |previous: &PreviousLimits<'_>| {
            let create = |plan| RequestLimit::new(plan, (1, 2), now, |_| {});
            let plans = std::slice::from_ref(&namesake);
            let new = load_limits(LimitId(7), plans, previous, now.into(), create);
            new[0].limiter().shares_state_with(old[0].limiter())
        };
        let mut previous = old.iter().collect();
        assert!(shares_state(&previous));
        previous.ignore_names();
        assert!(!shares_state(&previous));
    }

    /// Daily budgets with these JSON paths and sizes.
    fn load_budgets(
        budgets: &[(&str, u32)],
        previous: &[Arc<RequestLimit>],
    ) -> Vec<Arc<RequestLimit>> {
        let (now, window) = (time::now(), Duration::from_secs_f64(DAY));
        let template = load(&[(1.0, DAY)], &[], now)[0].plan().clone();
        let plan = |(position, &(paths, size)): (usize, &(&str, u32))| {
            let paths = paths.split(',').map(|name| Arc::from([name.to_owned()]));
            let source = CostSource::Json(paths.collect());
            let charge = Some(Arc::new(ChargePlan { source, reserve: 1, drain_timeout: window }));
            let algorithm = Algorithm::FixedWindow { limit: size.try_into().unwrap(), window };
            let limit = LimitPlan { id: LimitId(position as u64), ..test_support::plan(algorithm) };
            RequestLimitPlan { limit, charge, ..template.clone() }
        };
        let plans: Vec<_> = budgets.iter().enumerate().map(plan).collect();
        let create = |plan| RequestLimit::new(plan, (1, 2), now, |_| {});
        load_limits(LimitId(0), &plans, &previous.iter().collect(), now.into(), create)
    }

    #[test]
    fn budget_keeps_its_id_beside_another_budget() {
        let id = load_budgets(&[("a,b", 50)], &[])[0].plan().limit.id;
        for other in [("a", 9), ("c", 900), ("a,b", 900)] {
            let limits = load_budgets(&[other, ("b,a", 55)], &[]);
            assert_ne!(limits[0].plan().limit.id, id);
            assert_eq!(limits[1].plan().limit.id, id);
        }
    }

    #[test]
    fn reordered_and_resized_budgets_keep_their_usage() {
        let old = load_budgets(&[("a", 50), ("b", 900)], &[]);
        for paths in ["a", "a,c"] {
            let new = load_budgets(&[("b", 50), (paths, 55)], &old);
            assert!(new[0].limiter().shares_state_with(old[1].limiter()));
            assert!(new[1].limiter().shares_state_with(old[0].limiter()));
        }
    }

    #[test]
    fn unmetered_limits_keep_their_released_ids() {
        assert_eq!(ids(&[(1.0, DAY)]), [LimitId(0).part("limit client 3 false")]);
        let exact = LimitId(0).part("limit client 3 false 1.000 86400.000 0");
        assert_eq!(ids(&[(1.0, DAY), (2.0, DAY)])[0], exact);
    }
}
