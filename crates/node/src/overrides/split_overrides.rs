//! Applies traffic splits to the configuration, as a pure function of the plan and the overrides.
//!
//! A split belongs to a route that lists groups, or to an upstream with groups and all of its users.
//! A split applies only while the route has the groups and configured weights that it was issued
//! for. Named groups may be reordered. The backends within a group may change, so that scaling a
//! service does not undo a rollback. Inline groups are identified by position, so a split does not
//! apply if one of them has moved.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use tidegate_base::common::{PoolKey, RuleName, stable_hash};
use tidegate_cluster::overrides::{IssuedSplit, Split};
use tidegate_config::Plan;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::GroupSource;
use tidegate_proxy::plan::http_plan::{Group, RouteAction};

use crate::change::route_id::RouteName;
use crate::change::route_table::{Fingerprints, Route, RouteTable};

/// A view of a route or an upstream with several groups in a [`RouteTable`].
pub(crate) struct SplitRoute<'a> {
    /// `rule/route` or `upstream:NAME`.
    pub(crate) name: RuleName,
    pub(crate) groups: Vec<WeightedGroup<'a>>,
    /// False for a route from a saved layout. Its groups have weight 0.
    pub(crate) has_weights: bool,
    route: &'a Route,
}

pub(crate) struct WeightedGroup<'a> {
    /// The key of the group's pool.
    pub(crate) pool: &'a RuleName,
    /// `None` for inline backends.
    pub(crate) upstream: Option<&'a str>,
    /// The configured weight.
    pub(crate) weight: u32,
    pub(crate) backends: &'a Fingerprints,
}

impl<'a> WeightedGroup<'a> {
    /// The sorted addresses of the backends.
    pub(crate) fn addresses(&self) -> Vec<&'a str> {
        self.backends.keys().map(String::as_str).collect()
    }

    /// Whether both groups have the same upstream, or a backend in common. One common backend is
    /// enough, because a group can gain or lose backends in the same edit.
    pub(crate) fn is_like(&self, other: &WeightedGroup<'_>) -> bool {
        (self.upstream.is_some() && self.upstream == other.upstream)
            || self.backends.keys().any(|address| other.backends.contains_key(address))
    }

    /// Hashes the sorted addresses of the backends. Splits store this hash, so it must never
    /// change.
    fn backend_hash(&self) -> u32 {
        let addresses = self.backends.keys();
        addresses.fold(1_u64, |hash, address| stable_hash(hash, address.as_bytes())) as u32
    }
}

impl<'a> SplitRoute<'a> {
    pub(crate) fn all(table: &'a RouteTable) -> Vec<Self> {
        let routes = table.routes.iter().filter(|route| route.upstream.is_none());
        table.upstreams.values().chain(routes).filter_map(|route| Self::new(table, route)).collect()
    }

    /// The upstream or the routes that `text` names in a command. There is at least one.
    ///
    /// # Errors
    /// `text` names nothing that can be split.
    pub(crate) fn select(table: &'a RouteTable, text: &str) -> Result<Vec<Self>, String> {
        let [upstream, name] = Self::stored_names(text);
        let mut routes = Self::all(table);
        match routes.iter().any(|route| route.name == upstream) {
            true => routes.retain(|route| route.name == upstream),
            false => routes.retain(|route| route.name == name || route.rule_name() == text),
        }
        if !routes.is_empty() {
            return Ok(routes);
        }
        let is_named = |route: &&Route| {
            let rest = route.reported_name.as_deref().and_then(|name| name.strip_prefix(text));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let used = table.routes.iter().filter(is_named).find_map(|route| route.upstream.as_ref());
        Err(match used.and_then(|key| PoolKey::parse(&key.0).upstream_name()) {
            Some(upstream) => format!(
                "`{text}` uses the groups of the upstream `{upstream}`; run `tidegate split \
                 {upstream}`, which applies to all of its users"
            ),
            None => format!(
                "`{text}` is not a route with several `groups`, nor such an upstream; list those \
                 with `tidegate split`"
            ),
        })
    }

    /// The names under which the split that a command calls `text` can be stored.
    pub(crate) fn stored_names(text: &str) -> [RuleName; 2] {
        [PoolKey::Upstream(text).to_name(), text.into()]
    }

    pub(crate) fn by_name(table: &'a RouteTable) -> BTreeMap<RuleName, Self> {
        Self::all(table).into_iter().map(|route| (route.name.clone(), route)).collect()
    }

    /// Returns `None` unless `route` has a name and at least two groups.
    fn new(table: &'a RouteTable, route: &'a Route) -> Option<Self> {
        let Some(RouteName::Plain(name)) = &route.id.name else { return None };
        if route.pools.len() < 2 {
            return None;
        }
        let mut groups = Vec::new();
        for (index, pool) in route.pools.iter().enumerate() {
            groups.push(WeightedGroup {
                pool,
                upstream: PoolKey::parse_with_rules(&pool.0, |rule| {
                    rule == split_name(name, route).0
                })
                .upstream_name(),
                weight: route.weights.get(index).copied().unwrap_or(0),
                backends: table.backends(pool),
            });
        }
        Some(SplitRoute {
            name: name.clone(),
            groups,
            has_weights: !route.weights.is_empty(),
            route,
        })
    }

    pub(crate) fn rule_name(&self) -> &str {
        split_name(&self.name, self.route).0
    }

    /// The name of each group in commands: its upstream, or else its position.
    pub(crate) fn group_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            names.push(match group.upstream {
                Some(upstream) => upstream.to_owned(),
                None => (index + 1).to_string(),
            });
        }
        names
    }

    pub(crate) fn inline_groups(&self) -> impl Iterator<Item = &WeightedGroup<'a>> {
        self.groups.iter().filter(|group| group.upstream.is_none())
    }

    /// The position of each of these groups in `other`. Returns `None` unless both have the same
    /// groups. Groups can overlap, so an equal upstream and equal backends take precedence.
    pub(crate) fn positions_in(&self, other: &SplitRoute<'_>) -> Option<Vec<usize>> {
        if self.groups.len() != other.groups.len() {
            return None;
        }
        let tests: [fn(&WeightedGroup<'_>, &WeightedGroup<'_>) -> bool; 3] = [
            |one, other| one.upstream.is_some() && one.upstream == other.upstream,
            |one, other| one.backends.keys().eq(other.backends.keys()),
            |one, other| one.is_like(other),
        ];
        let mut positions = vec![None; self.groups.len()];
        let mut unused = Vec::from_iter(0..other.groups.len());
        for is_same in tests {
            for (group, position) in self.groups.iter().zip(&mut positions) {
                if position.is_none() {
                    let found =
                        unused.iter().position(|index| is_same(group, &other.groups[*index]));
                    *position = found.map(|found| unused.remove(found));
                }
            }
        }
        positions.into_iter().collect()
    }

    /// The weights in effect: those of `split` if it applies, or else the configured ones.
    pub(crate) fn weights(&self, split: Option<&Split>) -> Vec<u32> {
        match split {
            Some(split) if self.accepts(split) => self.split_weights(split),
            _ => self.route.weights.clone(),
        }
    }

    /// The weights of `split`, in the order of the groups.
    pub(crate) fn split_weights(&self, split: &Split) -> Vec<u32> {
        let mut weights = vec![0; self.groups.len()];
        for (index, weight) in self.stored_order().into_iter().zip(&split.weights) {
            weights[index] = u32::from(*weight);
        }
        weights
    }

    /// Formats the weights in effect.
    pub(crate) fn describe(&self, split: Option<&Split>) -> String {
        self.format_weights(&self.weights(split))
    }

    /// Formats one weight per group as arguments of `tidegate split`.
    pub(crate) fn format_weights(&self, weights: &[u32]) -> String {
        let pairs = self.group_names().into_iter().zip(weights);
        Vec::from_iter(pairs.map(|(name, weight)| format!("{name}={weight}"))).join(" ")
    }

    /// Hashes the backends of each inline group.
    pub(crate) fn backend_hashes(&self) -> Vec<u32> {
        self.inline_groups().map(WeightedGroup::backend_hash).collect()
    }

    /// Formats the weights in effect, with the backends of each group.
    pub(crate) fn describe_backends(&self, split: Option<&Split>) -> String {
        let pairs = self.group_names().into_iter().zip(self.weights(split));
        let groups = pairs.zip(&self.groups).map(|((name, weight), group)| {
            format!("{name}={weight} [{}]", group.addresses().join(", "))
        });
        Vec::from_iter(groups).join(" ")
    }

    /// Whether `split` applies to this route. It must have been issued for the same groups and
    /// configured weights, and give traffic to some group. Also, no inline group may have moved to
    /// a position with another weight since then.
    pub(crate) fn accepts(&self, split: &Split) -> bool {
        split.fingerprint == self.fingerprint()
            && split.weights.len() == self.groups.len()
            && split.weights.iter().any(|weight| *weight > 0)
            && self.moved_weights(split, &split.backend_hashes).iter().all(|(old, new)| old == new)
    }

    /// Finds the inline groups that have changed position. `previous` has the earlier backend hash
    /// at each position. For each moved group, returns the weights that `split` gives to its old
    /// and its new position.
    pub(crate) fn moved_weights(&self, split: &Split, previous: &[u32]) -> Vec<(u16, u16)> {
        let current = self.backend_hashes();
        let has_changed = |index: &usize| current.get(*index) != previous.get(*index);
        let moves = (0..previous.len()).filter(has_changed).filter_map(|from| {
            let to =
                (0..current.len()).find(|to| has_changed(to) && current[*to] == previous[from])?;
            Some((*split.weights.get(from)?, *split.weights.get(to)?))
        });
        moves.collect()
    }

    /// Builds the split that sets `requested`. No weights, or the configured ones, give a reset.
    pub(crate) fn split(&self, requested: &BTreeMap<String, u16>) -> Result<Split, String> {
        if requested.is_empty() {
            return Ok(Split::reset(self.name.clone()));
        }
        let names = self.group_names();
        let mut weights = vec![None; names.len()];
        for (group, weight) in requested {
            // A group can also be selected by its one-based position, as `2` or `#2`.
            let position = || group.trim_start_matches('#').parse::<usize>().ok()?.checked_sub(1);
            let index = names.iter().position(|name| name == group).or_else(position);
            let slot = index.and_then(|index| weights.get_mut(index));
            if slot.ok_or_else(|| format!("unknown group `{group}`"))?.replace(*weight).is_some() {
                return Err(format!("the group `{group}` is listed twice"));
            }
        }
        let weights: Option<Vec<u16>> =
            self.stored_order().into_iter().map(|index| weights[index]).collect();
        let weights = weights.ok_or("every group needs a weight")?;
        let mut backend_hashes = self.backend_hashes();
        backend_hashes.truncate(Split::max_backend_hashes(weights.len()));
        let split = Split {
            route: self.name.clone(),
            weights,
            fingerprint: self.fingerprint(),
            backend_hashes,
        };
        if !self.accepts(&split) {
            return Err("at least one weight must be above 0".to_owned());
        }
        let is_configured = self.weights(Some(&split)) == self.weights(None);
        Ok(if is_configured { Split::reset(split.route) } else { split })
    }

    /// The positions of the groups, in the order in which a split stores their weights: first the
    /// inline groups as configured, and then the upstreams by name.
    fn stored_order(&self) -> Vec<usize> {
        let mut positions = Vec::from_iter(0..self.groups.len());
        positions.sort_by_key(|index| self.groups[*index].upstream);
        positions
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        fingerprint(self.groups.iter().map(|group| (group.upstream, group.weight)).collect())
    }
}

/// Returns `plan` with the weights of the `splits` that apply to `file_plan`, which is the same
/// plan without backend overrides. Resets count too, because each one starts a new deployment.
pub(crate) fn apply<'a>(
    mut plan: Cow<'a, Plan>,
    file_plan: &Plan,
    splits: &HashMap<RuleName, IssuedSplit>,
) -> Cow<'a, Plan> {
    if splits.is_empty() {
        return plan;
    }
    let table = RouteTable::of_split_routes(file_plan);
    let mut by_name = HashMap::new();
    for route in SplitRoute::all(&table) {
        if let Some(issued) = splits.get(&route.name) {
            let weights = route.weights(Some(&issued.split));
            by_name.insert(route.name, (weights, issued.since_ms));
        }
    }
    for (index, rule) in file_plan.rules.iter().enumerate() {
        let set = |name: Option<RuleName>, source: &mut GroupSource, groups: &mut [Group]| {
            if let Some((weights, version)) = name.and_then(|name| by_name.get(&name)) {
                groups.iter_mut().zip(weights).for_each(|(group, weight)| group.weight = *weight);
                source.split_version = *version;
            }
        };
        // Editing a rule copies it, so the rules without a split stay as they are.
        if !split_names(rule).any(|name| by_name.contains_key(&name)) {
            continue;
        }
        let edited = &mut plan.to_mut().rules[index];
        for shared in edited.groups.values_mut() {
            set(shared.source.upstream_key(), &mut shared.source, &mut shared.groups);
        }
        for route in edited.http.iter_mut().flat_map(|http| &mut http.routes) {
            let name = rule.owner_of(route);
            if let RouteAction::Forward(groups) = &mut route.action {
                set(Some(name), &mut route.group_source, groups);
            }
        }
    }
    plan
}

/// The names of the splits that can apply to `rule`.
fn split_names(rule: &RuleSpec) -> impl Iterator<Item = RuleName> {
    let routes = rule.http.iter().flat_map(|http| &http.routes);
    let routes = routes.filter(|route| route.action.groups().len() > 1);
    let of_rule = rule.groups.values().filter_map(|shared| shared.source.upstream_key());
    of_rule.chain(routes.map(|route| rule.owner_of(route)))
}

/// The weights of all groups of `rule`.
pub(crate) fn group_weights(rule: &RuleSpec) -> impl Iterator<Item = u32> {
    rule.group_lists().flat_map(|(_, groups)| groups).map(|group| group.weight)
}

/// Whether the same splits have set the same weights in both versions of a rule.
pub(crate) fn has_same_splits(left: &RuleSpec, right: &RuleSpec) -> bool {
    let mut lists = left.group_lists().zip(right.group_lists());
    group_weights(left).eq(group_weights(right)) && lists.all(|((one, _), (other, _))| one == other)
}

/// The note for a split of `name` with these `weights`, if it makes a cache mix several groups.
pub(crate) fn cache_note(plan: &Plan, name: &RuleName, weights: &[u32]) -> &'static str {
    let is_cached = plan.rules.iter().any(|rule| {
        let Some(http) = &rule.http else { return false };
        let default = rule.groups.get(&None).and_then(|shared| shared.source.upstream_key());
        let mut cached = http.routes.iter().filter(|route| route.options.cache.is_some());
        http.options.cache.is_some() && default.as_ref() == Some(name)
            || cached.any(|route| rule.owner_of(route) == *name)
    });
    if !is_cached || weights.iter().filter(|weight| **weight > 0).count() < 2 {
        return "";
    }
    "\nwarning: the cache mixes the responses of these groups, so any client can get either version"
}

/// The note for `tidegate backend weight` if a pool that it changed is one of several groups.
pub(crate) fn backend_weight_note(plan: &Plan, is_changed: impl Fn(&RuleName) -> bool) -> String {
    let table = RouteTable::of_split_routes(plan);
    let routes = SplitRoute::all(&table);
    let route = routes.iter().find(|candidate| candidate.route.pools.iter().any(&is_changed));
    route.map_or_else(String::new, |route| {
        format!(
            "; this applies only within its group, whose share of requests is unchanged: set that \
             with `tidegate split {} {}=WEIGHT`",
            route.name,
            route.group_names().join("=WEIGHT ")
        )
    })
}

/// Hashes the upstream name and weight of each group. Nodes of different versions compare this hash,
/// so it must never change.
pub(crate) fn fingerprint(mut groups: Vec<(Option<&str>, u32)>) -> u64 {
    groups.sort_by_key(|(upstream, _)| *upstream);
    groups.into_iter().fold(1, |hash, (upstream, weight)| {
        stable_hash(hash, format!("{} {weight}", upstream.unwrap_or_default()).as_bytes())
    })
}

/// Splits the full `name` of `route` into the rule's name and the route's name. A rule's name can
/// contain slashes, so the separator is the last slash, or the second to last for a nested route.
fn split_name<'n>(name: &'n RuleName, route: &Route) -> (&'n str, &'n str) {
    match name.0.rmatch_indices('/').nth(usize::from(route.is_nested)) {
        Some((slash, _)) => (&name.0[..slash], &name.0[slash + 1..]),
        None => ("", ""),
    }
}
