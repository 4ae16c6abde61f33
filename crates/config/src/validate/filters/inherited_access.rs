//! Warns about allow lists that try to admit clients whom an inherited list rejects. All lists apply
//! together.

use std::collections::HashSet;

use tidegate_limits::{Access, NetworkSet};
use tidegate_proxy::plan::http_plan::HttpPlan;

use super::{Diagnostics, RouteRecord};

/// `exceptions` has the routes whose allow list of everyone states an exception to another route.
pub(super) fn check(
    http: &HttpPlan,
    rule_access: &Access,
    records: &[RouteRecord<'_>],
    exceptions: &HashSet<usize>,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (index, (route, record)) in http.routes.iter().zip(records).enumerate() {
        if route.access.sets()[0].is_unset() {
            continue;
        }
        let parent = http.parent_of(route).map(|parent| &parent.access);
        let mut inherited = parent.into_iter().chain([rule_access]);
        if inherited.any(|outer| has_no_effect(&route.access, outer, exceptions.contains(&index))) {
            let message = "admits no further clients, because the inherited `access` also applies";
            let hint = "move the inherited list to the routes that need it; to state an exception \
                        to another route, repeat the inherited list here";
            diagnostics.warn(&format!("{}.access.allow", record.path), message, hint);
        }
    }
}

/// Whether the allow list of `own` names clients that `outer` rejects, and either rejects none of the
/// clients that `outer` admits, or all of them.
fn has_no_effect(own: &Access, outer: &Access, is_exception: bool) -> bool {
    let ([allow, deny], [outer_allow, outer_deny]) = (own.sets(), outer.sets());
    if is_open(allow) && deny.is_unset() {
        // An exception for public requests is not meant to lift an inherited deny list.
        let has_allow_list = !outer_allow.is_unset() && !is_open(outer_allow);
        return has_allow_list || !outer_deny.is_unset() && !is_exception;
    }
    // A file or a database can change how the lists relate.
    if [allow, deny, outer_allow].iter().any(|set| set.has_file()) {
        return false;
    }
    if outer_deny.has_file() {
        return !outer_allow.is_unset() && outer_allow.never_overlaps(allow);
    }
    // A list's decision changes only at the boundaries of its networks.
    let has_client = |by_own: bool, by_outer: bool| {
        let mut clients = own.boundaries().chain(outer.boundaries());
        clients.any(|ip| own.allows(ip) == by_own && outer.allows(ip) == by_outer)
    };
    has_client(true, false) && !(has_client(false, true) && has_client(true, true))
}

fn is_open(allow: &NetworkSet) -> bool {
    !allow.has_file() && allow.iter().any(|network| network.prefix_len() == 0)
}
