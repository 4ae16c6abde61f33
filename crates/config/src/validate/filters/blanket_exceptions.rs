//! Warns about an exception for public requests that lifts the barriers of several routes. It was
//! probably written for one of them, and hides the routes that were added later.

use std::collections::BTreeMap;

use super::Diagnostics;
use super::lost_barriers::{Barriers, PublicException};

/// Maximum number of protected routes that a warning names.
const MAX_LISTED: usize = 8;

/// Warns once for each setting that states several of the `exceptions`, unless its route names the
/// requests of each protected route.
pub(super) fn check(
    barriers: &Barriers<'_>,
    exceptions: &[PublicException],
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut by_setting: BTreeMap<_, Vec<&PublicException>> = BTreeMap::new();
    for exception in exceptions {
        let distinct = by_setting.entry((exception.route, exception.barrier.key)).or_default();
        if distinct.len() < MAX_LISTED
            && !distinct.iter().any(|known| includes(barriers, known, exception))
        {
            distinct.retain(|known| !includes(barriers, exception, known));
            distinct.push(exception);
        }
    }
    for ((route, key), distinct) in by_setting {
        if distinct.len() < 2 || distinct.iter().all(|exception| is_specific(barriers, exception)) {
            continue;
        }
        let mut names = Vec::from_iter(distinct.iter().map(|exception| {
            let protected = exception.bypass.protected;
            let record = &barriers.records[barriers.route_indexes[protected]];
            format!("the {} of {}", exception.barrier.name, record.label())
        }));
        names.dedup();
        let message =
            format!("lifts the protection of several paths or conditions: {}", names.join(", "));
        let hint = "state each intended exception on a route that has the conditions of both routes, \
                    and remove it here";
        diagnostics.warn(&format!("{}.{key}", barriers.records[route].path), message, hint);
    }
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
