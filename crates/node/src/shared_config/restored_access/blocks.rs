//! Compares the `block` entries of two revisions.

use std::collections::{HashMap, HashSet};
use std::ptr;

use tidegate_http::route::{Condition, ValueTest};
use tidegate_limits::{Access, NetworkSet};
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::http_plan::{BlockPlan, RouteMatch};

use super::clients::covers;
use super::pairs::{Pair, Target, routes_for};
use crate::shared_config::request_scope::{covers_hosts, covers_list, covers_paths};

/// The restored routes that may get the requests of each current entry, by the address of the entry.
/// All pairs must belong to the same two rules.
#[derive(Default)]
pub(super) struct BlockedRequests(HashMap<*const BlockPlan, HashSet<Option<usize>>>);

impl BlockedRequests {
    /// Whether the restored target may admit requests that the current target blocks.
    pub(super) fn serves_any(&mut self, pair: Pair<'_>) -> bool {
        blocks(pair.current)
            .any(|block| !is_enforced(block, pair.restored) && self.reaches(block, pair))
    }

    /// Whether a request that `block` matches may select the restored target, rather than another
    /// route such as a fixed 403.
    fn reaches(&mut self, block: &BlockPlan, Pair { current, restored }: Pair<'_>) -> bool {
        let Some(http) = &current.rule.http else { return true };
        let Some(matches) = block.matches.as_ref().or_else(|| http.scope_of(block)) else {
            return true;
        };
        let routes = self.0.entry(ptr::from_ref(block)).or_insert_with(|| {
            let requests = match_plans(matches, http.options.path_matching).unwrap_or_default();
            routes_for(restored, &requests)
        });
        routes.contains(&restored.route_index)
    }
}

/// Whether `target` rejects all requests of `block`, or matches only requests that are exempt from it.
fn is_enforced(block: &BlockPlan, target: Target<'_>) -> bool {
    blocks(target).any(|other| blocks_all_of(other, block))
        || block.unless.as_ref().is_some_and(|exempt| includes(exempt, target.matches()))
        || target.access_lists().any(|access| rejects_clients_of(access, block))
}

/// Whether `access` is certain to reject every client whose requests `block` can reject.
fn rejects_clients_of(access: &Access, block: &BlockPlan) -> bool {
    let [allow, deny] = access.sets();
    if allow.is_unset() {
        let conditions = block.matches.iter().flat_map(|matches| &matches.conditions);
        return conditions.filter_map(clients).any(|blocked| covers(deny, blocked));
    }
    // An allow list can override a deny list, so every allowed client must be exempt.
    block.unless.as_ref().is_some_and(|exempt| {
        exempt.hosts.is_empty()
            && exempt.paths.is_empty()
            && exempt.methods.is_empty()
            && exempt.headers.is_empty()
            && exempt
                .conditions
                .iter()
                .all(|condition| clients(condition).is_some_and(|networks| covers(networks, allow)))
    })
}

fn clients(condition: &Condition) -> Option<&NetworkSet> {
    match &condition.test {
        ValueTest::Within(networks) => Some(networks),
        _ => None,
    }
}

/// The entries of the rule, of the route and of its parent.
fn blocks(target: Target<'_>) -> impl Iterator<Item = &BlockPlan> {
    let parent = target.route().and_then(|route| route.parent).map(|parent| parent.index);
    let all = target.rule.http.iter().flat_map(|http| &http.blocks);
    all.filter(move |block| [None, target.route_index, parent].contains(&block.route))
}

/// Whether `wide` is certain to block every request that `narrow` blocks.
fn blocks_all_of(wide: &BlockPlan, narrow: &BlockPlan) -> bool {
    let any_request = RouteMatch::default();
    let [matches, other] =
        [wide, narrow].map(|block| block.matches.as_ref().unwrap_or(&any_request));
    includes(matches, other)
        && match (&wide.unless, &narrow.unless) {
            (Some(exempt), Some(other)) => includes(other, exempt),
            (exempt, _) => exempt.is_none(),
        }
}

/// Whether `narrow` has all conditions of `wide`, each with the same or fewer values.
fn includes(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let has_header = |(name, accepted): &(String, Vec<String>)| {
        narrow.headers.iter().any(|(other, values)| other == name && covers_list(accepted, values))
    };
    let has_condition =
        |wide: &Condition| narrow.conditions.iter().any(|narrow| is_wider(wide, narrow));
    covers_hosts(&wide.hosts, &narrow.hosts)
        && covers_paths(&wide.paths, &narrow.paths)
        && covers_list(&wide.methods, &narrow.methods)
        && wide.headers.iter().all(has_header)
        && wide.conditions.iter().all(has_condition)
}

fn is_wider(wide: &Condition, narrow: &Condition) -> bool {
    (wide.subject, &wide.name) == (narrow.subject, &narrow.name)
        && match (&wide.test, &narrow.test) {
            (ValueTest::OneOf(accepted), ValueTest::OneOf(values)) => covers_list(accepted, values),
            (ValueTest::Within(networks), ValueTest::Within(others)) => covers(networks, others),
            (test, other) => test == other,
        }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{ChangeOptions, check_access};

    fn is_accepted(entry: &str, restored: &str) -> bool {
        let current = format!("block: [{{ {entry} }}]");
        let [current, restored] = [current.as_str(), restored].map(|settings| {
            let text = format!(
                "rules: [{{ name: web, listen: 80, protocol: http, backends: ['app:1'], {settings} }}]"
            );
            tidegate_config::parse(&text, "rules.yaml", Path::new("/")).unwrap().plan
        });
        check_access(&current, &restored, 1, ChangeOptions::default()).is_ok()
    }

    #[test]
    fn rollback_may_replace_an_entry_with_a_protection_that_covers_it() {
        let admin = "match: { path_prefix: /admin/x }";
        let client = "match: { client: 192.0.2.1 }";
        let office = "match: { path_prefix: /admin }, unless: { client: 192.0.2.0/24 }";
        let denied = |path| format!("{{ match: {{ path_prefix: {path} }}, respond: 403 }}");
        let allowed = |clients| {
            format!(
                "routes: [{{ match: {{ path_prefix: /admin }}, respond: 200, access: {{ allow: [{clients}] }} }}]"
            )
        };
        let help = "{ match: { path: /admin/x/help }, respond: 200 }";
        for (entry, restored, expected) in [
            (admin, "block: [{ match: { path_prefix: /admin } }]".to_owned(), true),
            (admin, "block: [{ match: { path_prefix: /admin/x/y } }]".into(), false),
            ("match: { host: a.b.test }", "block: [{ match: { host: '*.b.test' } }]".into(), true),
            ("match: { host: '*.b.test' }", "block: [{ match: { host: a.b.test } }]".into(), false),
            (admin, format!("routes: [{}]", denied("/admin")), true),
            (admin, format!("routes: [{}]", denied("/admin/x/y")), false),
            (admin, format!("routes: [{}, {help}]", denied("/admin")), false),
            (client, "access: { deny: [192.0.2.0/24] }".into(), true),
            (client, "access: { deny: [192.0.2.2] }".into(), false),
            (office, allowed("192.0.2.1"), true),
            (office, allowed("192.0.0.0/16"), false),
        ] {
            assert_eq!(is_accepted(entry, &restored), expected, "{entry} to {restored}");
        }
    }
}
