//! Problems caused by unavailable backends. A backend that several rules share is reported once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_base::common::text::phrases::list_up_to;
use tidegate_http::balancing::groups::any_group_available;

use super::Listing;
use super::merging::{MAX_NAMES, merge_many};
use crate::humanize;
use crate::overview::BackendRow;
use crate::problems::{Problem, ProblemCode, Severity};

/// The backends of each pool (`rule` or `rule/route`).
pub(super) type Pools<'a> = BTreeMap<&'a str, Vec<&'a BackendRow>>;

/// Lists the dashboard's backend problems: one for each set of pools that share failed backends,
/// and one for all pools whose backends are drained. `groups` has the pool weights of each route
/// that splits its traffic. A pool has no outage while each of its routes has another usable pool.
pub(super) fn problems(
    backends: &[BackendRow],
    groups: &[&BTreeMap<String, u32>],
    listing: Listing,
) -> Vec<Problem> {
    let mut pools = by_pool(backends);
    // The old version of a blue-green deployment is stopped on purpose.
    pools.retain(|_, members| !members[0].idle);
    let covered = covered_pools(&pools, groups);
    let has_outage =
        |pool: &str| usable_count(&pools, pool) == 0 && covered.get(pool) != Some(&true);
    if listing == Listing::Itemized {
        return itemized_problems(&pools, &has_outage);
    }
    let mut problems: Vec<Problem> = group_incidents(&pools)
        .iter()
        .map(|failed| incident_problem(failed, &pools, &has_outage))
        .collect();

    let mut drained = Vec::new();
    for (&pool, members) in &pools {
        if !has_outage(pool) || members.iter().any(|backend| has_failed(backend)) {
            continue;
        }
        if let Some(standby) = members.iter().find(|backend| backend.state == "standby") {
            let name = display_name(standby);
            let text = format!(
                "{}: only standbys are left ({name}: {})",
                no_backend_text(&[pool]),
                standby.check
            );
            // The times of the backends refer to their health, which a demotion does not change.
            problems.push(Problem::new(ProblemCode::NoBackend, Severity::Bad, text).about(pool));
        } else {
            drained.push(pool);
        }
    }
    if !drained.is_empty() {
        let text =
            format!("{}: all backends are drained or have weight 0", no_backend_text(&drained));
        problems.push(outage_problem(text, &drained, &pools));
    }
    problems
}

pub(super) fn by_pool(backends: &[BackendRow]) -> Pools<'_> {
    let mut pools = Pools::new();
    for backend in backends {
        pools.entry(&backend.rule).or_default().push(backend);
    }
    pools
}

/// Lists one problem for each pool with an outage, and one for each failed address. Many pools with
/// the same first backend share an outage.
fn itemized_problems(pools: &Pools<'_>, has_outage: &dyn Fn(&str) -> bool) -> Vec<Problem> {
    let mut outages: BTreeMap<&str, Vec<Problem>> = BTreeMap::new();
    let mut failures: BTreeMap<&str, Vec<&BackendRow>> = BTreeMap::new();
    for (&pool, members) in pools {
        if has_outage(pool) {
            let problem = outage_problem(no_backend_text(&[pool]), &[pool], pools);
            let first = members.iter().map(|backend| backend.address.as_str()).min();
            let shared = outages.entry(first.unwrap_or_default()).or_default();
            shared.push(problem.with_key(format!("outage/{pool}")));
        }
        for &backend in members.iter().filter(|backend| has_failed(backend)) {
            failures.entry(&backend.address).or_default().push(backend);
        }
    }
    let mut problems = Vec::new();
    for (address, shared) in outages {
        let key = format!("outage/#many/{address}");
        problems.extend(merge_many(shared, key, |names| no_backend_text(&[names])));
    }
    for (address, failed) in failures {
        let problem = incident_problem(&failed, pools, &|_| false);
        problems.push(problem.with_key(format!("backend/{address}")));
    }
    problems
}

fn usable_count(pools: &Pools<'_>, pool: &str) -> usize {
    let Some(members) = pools.get(pool) else { return 0 };
    members.iter().filter(|backend| is_usable(backend)).count()
}

pub(super) fn is_usable(backend: &BackendRow) -> bool {
    backend.state == "up" && backend.weight > 0
}

/// Returns for each pool whether all routes that use it can still serve requests, possibly from
/// another pool. Each item of `groups` maps the pools of one route to their weights.
fn covered_pools<'a>(
    pools: &Pools<'_>,
    groups: &[&'a BTreeMap<String, u32>],
) -> HashMap<&'a str, bool> {
    let mut covered: HashMap<&str, bool> = HashMap::new();
    for route in groups {
        // Only mirrors form a group without any weight, and no client depends on them.
        let is_served = route.values().all(|weight| *weight == 0)
            || any_group_available(
                route.iter().map(|(name, weight)| (*weight, usable_count(pools, name))),
            );
        for pool in route.keys() {
            *covered.entry(pool).or_insert(true) &= is_served;
        }
    }
    covered
}

pub(super) fn has_failed(backend: &BackendRow) -> bool {
    ["down", "ejected"].contains(&backend.state.as_str())
}

/// Groups the failed backends into incidents. Failures belong to one incident if they are linked by
/// a common pool or a common address, directly or through other failures.
fn group_incidents<'a>(pools: &Pools<'a>) -> Vec<Vec<&'a BackendRow>> {
    let failed = |pool: &str| pools[pool].iter().copied().filter(|backend| has_failed(backend));
    let mut pools_by_address: HashMap<&str, Vec<&str>> = HashMap::new();
    for backend in pools.keys().flat_map(|pool| failed(pool)) {
        pools_by_address.entry(&backend.address).or_default().push(&backend.rule);
    }
    let (mut visited, mut incidents) = (BTreeSet::new(), Vec::new());
    for first in pools.keys() {
        let (mut pending, mut rows) = (vec![*first], Vec::new());
        while let Some(pool) = pending.pop() {
            if !visited.insert(pool) {
                continue;
            }
            for backend in failed(pool) {
                pending
                    .extend(pools_by_address.remove(backend.address.as_str()).unwrap_or_default());
                rows.push(backend);
            }
        }
        if !rows.is_empty() {
            incidents.push(rows);
        }
    }
    incidents
}

/// Describes one group of related backend failures. It is an outage if any affected pool
/// `has_outage`, and otherwise a warning. `failed` must not be empty.
fn incident_problem(
    failed: &[&BackendRow],
    pools: &Pools,
    has_outage: &dyn Fn(&str) -> bool,
) -> Problem {
    let affected: BTreeSet<&str> = failed.iter().map(|backend| backend.rule.as_str()).collect();
    let addresses: BTreeSet<&str> = failed.iter().map(|backend| backend.address.as_str()).collect();
    let (down, degraded): (Vec<&str>, Vec<&str>) =
        affected.into_iter().partition(|pool| has_outage(pool));
    let first = failed[0];
    let name = display_name(first);
    let (description, reason) = match (addresses.len(), first.why.as_deref()) {
        (1, detail) => (
            format!("{name} is {}", first.state),
            detail.map(|detail| format!(" ({detail})")).unwrap_or_default(),
        ),
        (count, detail) => (
            format!("{count} backends are unavailable"),
            format!(" ({name}: {})", detail.unwrap_or(&first.state)),
        ),
    };
    let addresses: Vec<String> = addresses.into_iter().map(str::to_owned).collect();
    if down.is_empty() {
        let prefix = if addresses.len() == 1 { "Backend " } else { "" };
        let text = format!("{prefix}{description} in {}{reason}", join_names(&degraded));
        let since = failed.iter().filter_map(|backend| backend.since).reduce(f64::min);
        let code = match first.state.as_str() {
            "ejected" => ProblemCode::BackendEjected,
            _ => ProblemCode::BackendDown,
        };
        let problem = Problem::new(code, Severity::Warn, text).about(&first.address);
        return Problem { backends: addresses, since, ..problem };
    }
    let mut text = format!("{}: {description}{reason}", no_backend_text(&down));
    if !degraded.is_empty() {
        text += &format!("; also affects {}", join_names(&degraded));
    }
    Problem { backends: addresses, ..outage_problem(text, &down, pools) }
}

/// The address of a backend, after its label or else the name that it is configured with.
fn display_name(backend: &BackendRow) -> String {
    let has_name = !backend.name.is_empty() && backend.name != backend.address;
    let name = has_name.then_some(backend.name.as_str());
    humanize::backend(backend.label.as_deref().or(name), &backend.address)
}

fn no_backend_text(pools: &[&str]) -> String {
    format!("No backend available for {}", join_names(pools))
}

/// Builds the problem for the pools in `down`. A pool's outage starts when its last backend becomes
/// unavailable.
fn outage_problem(text: String, down: &[&str], pools: &Pools) -> Problem {
    let start =
        |pool: &&str| pools[*pool].iter().filter_map(|backend| backend.since).reduce(f64::max);
    let since = down.iter().filter_map(start).reduce(f64::min);
    Problem::new(ProblemCode::NoBackend, Severity::Bad, text).about(down[0]).starting_at(since)
}

/// `a`, `a and b`, `a, b and c`, `a, b, c and 2 more`.
fn join_names(pools: &[&str]) -> String {
    match pools {
        [] | [_] => pools.concat(),
        [first @ .., last] if pools.len() <= MAX_NAMES => {
            format!("{} and {last}", first.join(", "))
        }
        _ => list_up_to(MAX_NAMES, pools),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems for rows written as `pool address state`.
    fn problems_for(rows: &[&str]) -> Vec<(Severity, String)> {
        let row = |row: &&str| {
            let words: Vec<String> = row.split(' ').map(str::to_owned).collect();
            let [rule, address, state] = <[String; 3]>::try_from(words).unwrap();
            let detail = (state == "down").then(|| "refused".to_owned());
            BackendRow { rule, address, state, why: detail, weight: 1, ..BackendRow::default() }
        };
        let rows: Vec<BackendRow> = rows.iter().map(row).collect();
        problems(&rows, &[], Listing::Condensed)
            .into_iter()
            .map(|problem| (problem.level, problem.text))
            .collect()
    }

    #[test]
    fn standbys_are_a_problem_only_without_a_primary() {
        assert!(problems_for(&["db a:1 up", "db b:1 standby"]).is_empty());
        let problems = problems_for(&["db a:1 standby", "db b:1 standby"]);
        assert!(matches!(&problems[..], [(Severity::Bad, text)] if text.contains("only standbys")));
    }

    #[test]
    fn shared_backend_is_reported_once() {
        let rows = ["api a:1 down", "api b:1 up", "web a:1 down", "web b:1 up"];
        let text = "Backend a:1 is down in api and web (refused)";
        assert_eq!(problems_for(&rows), [(Severity::Warn, text.to_owned())]);
    }

    #[test]
    fn outage_names_unserved_and_degraded_rules() {
        let rows = ["api a:1 down", "shop a:1 down", "web a:1 down", "web b:1 up"];
        let text = "No backend available for api and shop: a:1 is down (refused); also affects web";
        assert_eq!(problems_for(&rows), [(Severity::Bad, text.to_owned())]);
    }

    #[test]
    fn groups_overlapping_failures_into_one_problem() {
        let rows = [
            ["api a:1 down", "api up:1 up"],
            ["db c:1 ejected", "db up:1 up"],
            ["shop b:1 down", "shop up:1 up"],
            ["web a:1 down", "web b:1 down"],
            ["web up:1 up", "mail d:1 drain"],
        ];
        let texts: Vec<String> =
            problems_for(rows.as_flattened()).into_iter().map(|(_, text)| text).collect();
        let expected = [
            "2 backends are unavailable in api, shop and web (a:1: refused)",
            "Backend c:1 is ejected in db",
            "No backend available for mail: all backends are drained or have weight 0",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn failed_upstream_is_an_outage_if_any_route_has_no_alternative() {
        let row = |pool: &str, state: &str| BackendRow {
            rule: pool.into(),
            address: "a:1".into(),
            label: Some("app1".into()),
            state: state.into(),
            weight: 1,
            ..BackendRow::default()
        };
        let rows = [row("upstream:app", "down"), row("upstream:next", "up")];
        let canary: BTreeMap<_, _> = rows.iter().map(|row| (row.rule.clone(), 1)).collect();
        let sole = BTreeMap::from([("upstream:app".to_owned(), 1)]);
        assert_eq!(
            problems(&rows, &[&canary], Listing::Condensed)[0].text,
            "Backend app1 (a:1) is down in upstream:app"
        );
        assert_eq!(problems(&rows, &[&canary, &sole], Listing::Condensed)[0].level, Severity::Bad);
    }

    #[test]
    fn itemized_list_has_a_problem_for_each_outage_and_address() {
        let rows =
            [("api", "a:1"), ("web", "a:1"), ("web", "b:1")].map(|(pool, address)| BackendRow {
                rule: pool.into(),
                address: address.into(),
                state: "down".into(),
                ..BackendRow::default()
            });
        let problems = problems(&rows, &[], Listing::Itemized);
        let keys = Vec::from_iter(problems.iter().map(|problem| problem.key.as_str()));
        assert_eq!(keys, ["outage/api", "outage/web", "backend/a:1", "backend/b:1"]);
        assert_eq!(problems[2].text, "Backend a:1 is down in api and web");
    }

    #[test]
    fn backend_is_shown_with_its_configured_name() {
        for (name, expected) in [("app:1", "app:1 (10.0.0.1:1)"), ("10.0.0.1:1", "10.0.0.1:1")] {
            let address = "10.0.0.1:1".into();
            let row = BackendRow { name: name.into(), address, ..BackendRow::default() };
            assert_eq!(display_name(&row), expected);
        }
    }

    #[test]
    fn long_rule_list_is_shortened() {
        assert_eq!(join_names(&["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }
}
