//! Visits every setting that names a network list, to apply the new content of the list's file.
//!
//! The tests in `tests/networks.rs` fail if the schema has such a setting that is missing here.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

use tidegate_http::route::ValueTest;
use tidegate_limits::{Access, NetworkList, NetworkSet};
use tidegate_proxy::plan::http_plan::{HttpPlan, RouteMatch};

use self::Effect::{Grants, MayRestrict};
use super::material::Material;
use crate::plan::Plan;
use crate::plan::digest::with_files;
use crate::plan::rule_set::RuleSet;

/// The effect of a setting on the clients that it lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The setting gives the clients access or trust.
    Grants,
    /// The setting rejects the clients, or selects a route that may do so.
    MayRestrict,
}

/// Visits the network lists, and passes each changed list on to the settings that name it.
pub(super) fn update_networks(plan: &mut Plan, mut visit: impl FnMut(Material<'_>)) {
    for (index, old) in plan.rules.network_files.clone().into_iter().enumerate() {
        let mut list = Arc::clone(&old);
        visit(Material::Networks(&mut list));
        if list != old {
            visit_rules(&mut plan.rules, |set, _| set.replace_list(&old, &list));
            plan.rules.network_files[index] = list;
            plan.digest = with_files(plan);
        }
    }
}

/// Whether a client may gain access by leaving the file of `list`.
pub(super) fn may_restrict(rules: &RuleSet, list: &NetworkList) -> bool {
    let is_found = Cell::new(false);
    visit_rules(&mut rules.clone(), |set, effect| {
        if effect == MayRestrict && set.has_list(list) {
            is_found.set(true);
        }
    });
    is_found.get()
}

fn visit_rules(rules: &mut RuleSet, visit: impl Fn(&mut NetworkSet, Effect) + Copy) {
    visit(&mut rules.trusted_proxies, Grants);
    for rule in rules.specs.iter_mut().map(Arc::make_mut) {
        visit_access(&mut rule.access, visit);
        if let Some(senders) = &mut rule.proxy_from {
            visit(senders, Grants);
        }
        visit(&mut rule.limit_clients.exempt, Grants);
        if let Some(http) = &mut rule.http {
            visit_http(http, visit);
        }
    }
}

fn visit_access(access: &mut Access, visit: impl Fn(&mut NetworkSet, Effect)) {
    let [allow, deny] = access.sets_mut();
    visit(allow, Grants);
    visit(deny, MayRestrict);
}

fn visit_match(matches: &mut RouteMatch, effect: Effect, visit: impl Fn(&mut NetworkSet, Effect)) {
    for condition in &mut matches.conditions {
        if let ValueTest::Within(networks) = &mut condition.test {
            visit(networks, effect);
        }
    }
}

/// Visits the network sets of an HTTP rule and its routes.
fn visit_http(http: &mut HttpPlan, visit: impl Fn(&mut NetworkSet, Effect) + Copy) {
    visit(&mut http.trusted_proxies, Grants);
    let of_routes = http.routes.iter_mut().flat_map(|route| &mut route.rate_limits);
    let shared = http.shared_limits.iter_mut().map(|limit| &mut limit.plan);
    for limit in http.rate_limits.iter_mut().chain(of_routes).chain(shared) {
        visit(&mut limit.clients.exempt, Grants);
    }
    for route in &mut http.routes {
        visit_access(&mut route.access, visit);
        visit_match(&mut route.matches, MayRestrict, visit);
    }
    for block in &mut http.blocks {
        if let Some(matches) = &mut block.matches {
            visit_match(matches, MayRestrict, visit);
        }
        if let Some(unless) = &mut block.unless {
            visit_match(unless, Grants, visit);
        }
    }
    // The maps remember the updated copies, so that routes which shared a value still do.
    let (mut auths, mut headers, mut bans) = (HashMap::new(), HashMap::new(), HashMap::new());
    http.update_options(|options| {
        if let Some(auth) = &mut options.auth {
            update_shared(auth, &mut auths, |auth| visit(&mut auth.exempt, Grants));
        }
        if let Some(header) = &mut options.client_ip_header {
            update_shared(header, &mut headers, |header| visit(&mut header.from, Grants));
        }
        for ban in &mut options.auto_bans {
            update_shared(ban, &mut bans, |ban| visit(&mut ban.exemptions, Grants));
        }
    });
}

/// Edits a value that routes share, and keeps it shared. `updated` has the results by original address.
fn update_shared<T: Clone>(
    value: &mut Arc<T>,
    updated: &mut HashMap<*const T, Arc<T>>,
    edit: impl FnOnce(&mut T),
) {
    let shared = updated.entry(Arc::as_ptr(value)).or_insert_with(|| {
        edit(Arc::make_mut(value));
        Arc::clone(value)
    });
    *value = Arc::clone(shared);
}
