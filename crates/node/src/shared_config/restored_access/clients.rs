//! Compares the client addresses that two revisions admit, with the present contents of their lists.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tidegate_limits::geoip::GeoValue;
use tidegate_limits::{Access, NetworkSet};

/// Whether `outer` has every client of `inner`.
pub(super) fn covers(outer: &NetworkSet, inner: &NetworkSet) -> bool {
    // Membership changes only at a boundary, so these addresses represent all others.
    let mut addresses = outer.boundaries().chain(inner.boundaries());
    outer == inner
        || locations(inner).is_subset(&locations(outer))
            && addresses.all(|ip| outer.contains(ip) || !inner.contains(ip))
}

/// Whether a client that is in all sets of `scope` passes all `lists`, although `required` rejects it.
pub(super) fn evades(required: &Access, lists: &[&Access], scope: &[&NetworkSet]) -> bool {
    if required.allows_everyone() || lists.contains(&required) {
        return false;
    }
    let is_evading = |ip: IpAddr| {
        !required.allows(ip)
            && lists.iter().all(|list| list.allows(ip))
            && scope.iter().all(|set| set.contains(ip))
    };
    let of_lists = lists.iter().flat_map(|list| list.boundaries());
    let of_scope = scope.iter().flat_map(|set| set.boundaries());
    required.boundaries().chain(of_lists).chain(of_scope).any(is_evading)
        || evades_by_location(required, lists)
}

/// Compares the autonomous systems and countries, which have no boundaries.
fn evades_by_location(required: &Access, lists: &[&Access]) -> bool {
    let [allow, deny] = required.sets();
    let denied = BTreeSet::from_iter(lists.iter().flat_map(|list| locations(list.sets()[1])));
    let is_as_narrow = |list: &&Access| {
        let [other, _] = list.sets();
        !other.is_unset() && locations(other).is_subset(&locations(allow))
    };
    let has_locations = required.has_geo() || lists.iter().any(|list| list.has_geo());
    !locations(deny).is_subset(&denied)
        || has_locations && required.is_allow_list() && !lists.iter().any(is_as_narrow)
}

fn locations(set: &NetworkSet) -> BTreeSet<GeoValue> {
    set.geo().iter().flat_map(|set| set.values.iter().copied()).collect()
}
