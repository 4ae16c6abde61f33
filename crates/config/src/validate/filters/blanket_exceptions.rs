//! Warns about an exception for public requests that lifts the barriers of several routes. It was
//! probably written for one of them, and hides the routes that were added later.

use std::collections::BTreeMap;

use tidegate_base::common::text::phrases::list_up_to;

use super::Diagnostics;
use super::lost_barriers::{Barriers, PublicException};
use crate::plan::public_exceptions::{LiftedProtection, PublicSetting};

/// Maximum number of protected routes that a message names.
const MAX_LISTED: usize = 8;
/// Maximum number of protected routes with which another protected route is compared.
const MAX_COMPARED: usize = 16;

/// Warns once for each setting that states several of the `exceptions`, unless its route names the
/// requests of each protected route. Also records what each setting of `rule` lifts, for the next edit.
pub(super) fn check(
    rule: &str,
    barriers: &Barriers<'_>,
    exceptions: &[PublicException],
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut by_setting: BTreeMap<_, Vec<&PublicException>> =
        barriers.public_settings().map(|setting| (setting, Vec::new())).collect();
    for exception in exceptions {
        by_setting.entry((exception.route, exception.barrier.key)).or_default().push(exception);
    }
    for ((route, key), lifted) in by_setting {
        let record = &barriers.records[route];
        let setting = PublicSetting {
            route,
            name: record.name.clone(),
            key: key.to_owned(),
            lifted: lifted.iter().filter_map(|lifted| summarize(barriers, lifted)).collect(),
        };
        diagnostics.public_exceptions.entry(rule.to_owned()).or_default().push(setting);

        let all = distinct(barriers, lifted.into_iter());
        let message = if all.len() > 1 && !all.iter().all(|lifted| is_specific(barriers, lifted)) {
            format!(
                "lifts the protection of several paths or conditions: {}",
                describe(barriers, &all)
            )
        } else if all.iter().any(|lifted| barriers.lifts_block_of_other_requests(lifted)) {
            format!("admits everyone, and so lifts {}", describe(barriers, &all))
        } else {
            continue;
        };
        let hint = "state each intended exception on a route that has the conditions of both routes, \
                    and remove it here";
        diagnostics.warn(&format!("{}.{key}", record.path), message, hint);
    }
}

/// Returns `None` if the protection is only a default. A later protection for some of its requests is
/// then a further protection.
fn summarize(barriers: &Barriers<'_>, exception: &PublicException) -> Option<LiftedProtection> {
    let [winner, protected] = [exception.bypass.winner, exception.bypass.protected]
        .map(|plan| barriers.route_indexes[plan]);
    if barriers.lifts_inherited_auth(exception) || barriers.http.routes[protected].is_catch_all() {
        return None;
    }
    Some(LiftedProtection {
        winner,
        protected,
        is_specific: is_specific(barriers, exception),
        description: describe(barriers, &[exception]),
    })
}

/// Omits each of the `exceptions` whose protected route is a part of another protected route.
fn distinct<'e>(
    barriers: &Barriers<'_>,
    exceptions: impl Iterator<Item = &'e PublicException>,
) -> Vec<&'e PublicException> {
    let mut distinct: Vec<&PublicException> = Vec::new();
    for exception in exceptions {
        if distinct.iter().take(MAX_COMPARED).any(|known| includes(barriers, known, exception)) {
            continue;
        }
        if distinct.len() <= MAX_COMPARED {
            distinct.retain(|known| !includes(barriers, exception, known));
        }
        distinct.push(exception);
    }
    distinct
}

fn describe(barriers: &Barriers<'_>, exceptions: &[&PublicException]) -> String {
    let mut names = Vec::from_iter(exceptions.iter().map(|exception| {
        let record = &barriers.records[barriers.route_indexes[exception.bypass.protected]];
        format!("the {} of {}", exception.barrier.name, record.label())
    }));
    names.dedup();
    list_up_to(MAX_LISTED, &names)
}

/// Whether the protected route of `outer` has the same barrier for all requests of the protected route
/// of `inner`, as a parent has for its nested routes.
fn includes(barriers: &Barriers<'_>, outer: &PublicException, inner: &PublicException) -> bool {
    let (outer, name, inner) = (outer.bypass.protected, inner.barrier.name, inner.bypass.protected);
    let [of_outer, of_inner] =
        [outer, inner].map(|plan| &barriers.by_route[barriers.route_indexes[plan]]);
    is_inside(barriers, inner, outer) && of_inner.all_missing_from(of_outer).all(|key| key != name)
}

/// Whether the winner matches only requests of the protected route, so that its author knew about it.
fn is_specific(barriers: &Barriers<'_>, exception: &PublicException) -> bool {
    is_inside(barriers, exception.bypass.winner, exception.bypass.protected)
}

/// Whether the plan `outer` matches all requests of the plan `inner`, apart from their hosts.
fn is_inside(barriers: &Barriers<'_>, inner: usize, outer: usize) -> bool {
    barriers.repeats_conditions(inner, outer)
        && barriers.plans[outer].path.is_superset_of(&barriers.plans[inner].path)
}
