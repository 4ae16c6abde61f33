//! Finds the protections of one rule that a rollback would weaken.

use std::collections::{HashMap, HashSet};
use std::ptr;

use tidegate_base::common::redact::{looks_secret, names_secret_or_key};
use tidegate_http::route::ValueTest;
use tidegate_limits::request_limits::OverridePlan;
use tidegate_limits::{AuthorizationPlan, NetworkSet};
use tidegate_net::tls::TlsMode;
use tidegate_proxy::RuleSpec;

use super::blocks::BlockedRequests;
use super::clients::{covers, evades};
use super::credentials::{admits_more_identities, admits_more_users};
use super::pairs::{Pair, Target};

/// A way in which the restored rule admits clients that the current rule rejects.
pub(super) struct Opening<'a> {
    /// Completes a sentence that starts with the rule.
    pub(super) effect: &'static str,
    /// The keys of the settings that differ.
    pub(super) keys: &'static [&'static str],
    /// The first routes that show the difference.
    pub(super) pair: Pair<'a>,
}

/// Returns at most one opening of each kind. All `pairs` belong to the same two rules.
pub(super) fn find_openings<'a>(pairs: &[Pair<'a>]) -> Vec<Opening<'a>> {
    let Some(first) = pairs.first() else { return Vec::new() };
    // A list can have a million entries, so the lists of the rules are compared only once.
    let is_rule_list_kept =
        !evades(&first.current.rule.access, &[&first.restored.rule.access], &[]);
    let keeps_default_rejection = pairs.iter().any(|pair| {
        pair.restored.route().is_some() && pair.restored.is_default() && !serves(pair.restored)
    });
    let mut blocked_keys = BlockedKeys::default();
    let mut blocked_requests = BlockedRequests::default();
    let mut openings = Vec::new();
    let mut check = |effect, keys, is_opened: &mut dyn FnMut(Pair<'a>) -> bool| {
        let found = pairs.iter().find(|pair| serves(pair.restored) && is_opened(**pair));
        openings.extend(found.map(|&pair| Opening { effect, keys, pair }));
    };
    check("would admit other addresses", &["access"], &mut |pair| {
        admits_more_addresses(pair, is_rule_list_kept)
    });
    check(
        "would accept requests without a current secret",
        &["require"],
        &mut accepts_more_secrets,
    );
    check(
        "would admit a blocked key",
        &["overrides", "overrides_file", "use_limits"],
        &mut |pair| blocked_keys.admits_any(pair),
    );
    check("would admit other users", &["auth", "require_claims"], &mut |pair| {
        let auth = |target: Target<'a>| target.options()?.auth.as_deref();
        auth(pair.current).is_some_and(|current| admits_more_users(current, auth(pair.restored)))
    });
    check("would admit other identities", &["authorization"], &mut |pair| {
        let restored = authorizations(pair.restored);
        authorizations(pair.current).iter().any(|plan| admits_more_identities(plan, &restored))
    });
    check("would need no client certificate", &["client_ca", "client_auth"], &mut |pair| {
        requires_certificate(pair.current.rule) && !requires_certificate(pair.restored.rule)
    });
    check("would serve requests that get a fixed error", &["match", "respond"], &mut |pair| {
        lifts_rejection(pair, keeps_default_rejection)
    });
    check("would serve blocked requests", &["block"], &mut |pair| {
        blocked_requests.serves_any(pair)
    });
    // Only the senders of PROXY headers may connect.
    if let (Some(current), Some(restored)) =
        (&first.current.rule.proxy_from, &first.restored.rule.proxy_from)
        && !covers(current, restored)
    {
        check("would accept other senders of PROXY headers", &["proxy_protocol"], &mut |_| true);
    }
    openings
}

/// Whether `target` gives clients more than an error or a redirect.
fn serves(target: Target<'_>) -> bool {
    target.fixed_status().is_none_or(|status| status < 300)
}

fn admits_more_addresses(Pair { current, restored }: Pair<'_>, is_rule_list_kept: bool) -> bool {
    let lists = Vec::from_iter(restored.access_lists());
    let scope = Vec::from_iter(client_conditions(current).chain(client_conditions(restored)));
    let mut required = current.access_lists().skip(usize::from(is_rule_list_kept));
    required.any(|required| evades(required, &lists, &scope))
}

fn client_conditions(target: Target<'_>) -> impl Iterator<Item = &NetworkSet> {
    target.matches().conditions.iter().filter_map(|condition| match &condition.test {
        ValueTest::Within(networks) => Some(networks),
        _ => None,
    })
}

fn accepts_more_secrets(Pair { current, restored }: Pair<'_>) -> bool {
    let [required, restored] = [current, restored]
        .map(|target| target.options().map_or(&[][..], |options| &options.required_headers[..]));
    required.iter().any(|required| !restored.iter().any(|header| header.implies(required)))
}

fn authorizations(target: Target<'_>) -> Vec<&AuthorizationPlan> {
    let of_routes = target.levels().flat_map(|route| &route.authorization);
    target.rule.authorization.iter().chain(of_routes).collect()
}

fn requires_certificate(rule: &RuleSpec) -> bool {
    let Some(TlsMode::Terminate(tls)) = rule.tls.as_ref().map(|tls| &tls.mode) else {
        return false;
    };
    tls.clients.as_ref().is_some_and(|clients| clients.required)
}

/// Whether the current route rejects requests on purpose, rather than for lack of a site.
fn lifts_rejection(Pair { current, restored }: Pair<'_>, keeps_default_rejection: bool) -> bool {
    match current.fixed_status() {
        // The restored route of a deleted site takes its requests from the default response.
        Some(401 | 403) if current.is_default() && !keeps_default_rejection => true,
        Some(401 | 403 | 404) => !current.is_default() || selects_clients(restored),
        _ => false,
    }
}

/// Whether `target` serves only the clients with certain addresses or secrets.
fn selects_clients(target: Target<'_>) -> bool {
    let is_secret = |name: &str, values: &[String]| {
        names_secret_or_key(name) || values.iter().any(|value| looks_secret(value))
    };
    let matches = target.matches();
    matches.headers.iter().any(|(name, values)| is_secret(name, values))
        || matches.conditions.iter().any(|condition| match &condition.test {
            ValueTest::Within(_) => true,
            ValueTest::OneOf(values) => is_secret(&condition.name, values),
            _ => false,
        })
}

/// The keys with a limit of 0, by the address of their overrides. Thousands of routes can share these.
#[derive(Default)]
struct BlockedKeys<'a>(HashMap<*const OverridePlan, HashSet<&'a str>>);

impl<'a> BlockedKeys<'a> {
    fn admits_any(&mut self, Pair { current, restored }: Pair<'a>) -> bool {
        let [current, restored] = [current, restored].map(enforced_overrides);
        for &plan in current.iter().chain(&restored) {
            self.0.entry(ptr::from_ref(plan)).or_insert_with(|| blocked_keys(plan));
        }
        let keys_of = |plan: &OverridePlan| &self.0[&ptr::from_ref(plan)];
        let mut blocked = current.iter().flat_map(|plan| keys_of(plan));
        blocked.any(|key| !restored.iter().any(|plan| keys_of(plan).contains(key)))
    }
}

fn blocked_keys(plan: &OverridePlan) -> HashSet<&str> {
    let mut keys = HashSet::new();
    // The overrides in the rules take precedence.
    for entry in plan.from_file.iter().chain(&plan.inline) {
        if entry.is_blocked {
            keys.insert(&*entry.key);
        } else {
            keys.remove(&*entry.key);
        }
    }
    keys
}

/// The overrides of the limits that can reject a request of `target`.
fn enforced_overrides(target: Target<'_>) -> Vec<&OverridePlan> {
    let Some(http) = &target.rule.http else { return Vec::new() };
    let mut limits = Vec::from_iter(http.rate_limits.iter().zip(&http.quotas.overrides));
    for route in target.levels() {
        limits.retain(|(limit, _)| route.quotas.inherits(limit));
        limits.extend(route.rate_limits.iter().zip(&route.quotas.overrides));
    }
    for &index in &target.route().map_or(&http.quotas, |route| &route.quotas).shared_limits {
        limits.push((&http.shared_limits[index].plan, &http.shared_limits[index].overrides));
    }
    limits.retain(|(limit, _)| !limit.limit.shadow);
    limits.into_iter().filter_map(|(_, overrides)| overrides.as_deref()).collect()
}
