//! Decides whether new rules have taken a service away from clients. Clients know addresses rather
//! than names, so the comparison follows a service across the renaming of its rule or route.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use tidegate_base::common::PoolKey;
use tidegate_net::tls::TlsRoute;
use tidegate_proxy::{Rule, Snapshot};

use super::overlap_index::OverlapIndex;
use super::request_scope::RequestScope;
use crate::availability::{Availability, PoolSummaries, Recheck};
use crate::change::matching::{RouteMatches, match_routes};
use crate::change::route_id::RouteId;
use crate::overrides::backend_overrides::RemovedBackends;
use crate::pool_group::PoolGroup;

/// A rule's default backends, an HTTP route or a TLS route.
#[derive(Clone, Debug)]
pub(super) struct Service {
    /// `web`, or `web/api`.
    name: String,
    id: RouteId,
    scope: RequestScope,
    /// The position among all services. The earlier of two equally specific routes wins.
    position: usize,
    /// The service only returns a fixed error, so another route may take its requests.
    is_error_page: bool,
    availability: Availability,
}

/// The services of all running rules.
pub(super) fn services(
    snapshot: &Snapshot,
    removed: RemovedBackends,
    recheck: &Recheck,
) -> Vec<Service> {
    let mut pools = PoolSummaries::new(removed, recheck);
    numbered(snapshot.rules.iter().flat_map(|rule| services_of(rule, &mut pools)))
}

/// Whether a health check that could change the result of [`find_lost`] is pending.
pub(super) fn has_pending_checks(services: &[Service]) -> bool {
    services.iter().any(|service| matches!(service.availability, Availability::Unknown(_)))
}

/// Counts the services that are still waiting for a lookup or a health check as down.
pub(super) fn fail_pending_checks(services: &mut [Service]) {
    for service in services {
        if let Availability::Unknown(cause) = &service.availability {
            service.availability = Availability::Down(cause.clone());
        }
    }
}

/// Finds a service that is down and receives requests that were served `before`, and returns its name
/// and the cause. Removing a service is not a loss, and neither is adding one for new requests.
///
/// A service that is down can receive such requests in three ways:
///
/// 1. It was serving under the same name. For example, `web/api` gets a mistyped backend.
/// 2. Requests fall through to it. For example, the route for `/api` is removed, and the rule's
///    default backends are down.
/// 3. It shadows a working service. For example, a new route for `/api/v2` has no healthy backend,
///    and `/api` used to serve that path.
pub(super) fn find_lost<'a>(
    before: &[Service],
    after: &'a [Service],
) -> Option<(&'a str, &'a str)> {
    let mut down: Vec<_> = after.iter().filter(|new| new.failure().is_some()).collect();
    if down.is_empty() {
        return None;
    }
    let matches = match_routes(before, after);
    let served = PortIndex::new(before.iter().filter(|old| old.is_serving()));
    let remaining = PortIndex::new(after.iter().filter(|new| new.failure().is_none()));
    // A service that was already down is the least likely cause, so it is reported last.
    down.sort_by_cached_key(|new| unserved_predecessor(&matches, new).is_some());
    let mut neighbors_by_address = HashMap::new();
    for new in down {
        let neighbors = neighbors_by_address
            .entry((new.id.is_udp, &new.id.listen))
            .or_insert_with(|| Neighbors::new(new, &served, &remaining, &matches));
        let was_serving = matches.old.same_name(new).is_some_and(Service::is_serving);
        if was_serving || neighbors.fall_through_to(new) || neighbors.are_shadowed_by(new, &matches)
        {
            return Some((new.name.as_str(), new.failure()?));
        }
    }
    None
}

/// The old service that had the clients of `new`, but did not serve them.
fn unserved_predecessor<'a>(
    matches: &RouteMatches<'a, Service>,
    new: &Service,
) -> Option<&'a Service> {
    matches.old.same_clients(new).into_iter().find(|old| !old.is_serving())
}

/// The services that share an address with a service that is down.
struct Neighbors<'a> {
    /// The old services that were serving.
    served: OverlapIndex<'a, &'a Service>,
    /// Their route names.
    routes: HashSet<Option<&'a str>>,
    /// Their scopes that the new rules no longer have, except for those of error pages.
    removed: OverlapIndex<'a, &'a RequestScope>,
    /// The scopes of the new services that are not down.
    remaining: OverlapIndex<'a, &'a RequestScope>,
}

impl<'a> Neighbors<'a> {
    /// Indexes the services that share a listen address with `down`. `served` has the old services
    /// that were serving, and `remaining` has the new services that are not down.
    fn new(
        down: &Service,
        served: &PortIndex<'a>,
        remaining: &PortIndex<'a>,
        matches: &RouteMatches<'_, Service>,
    ) -> Self {
        let served = served.sharing_address(down);
        let removed = served
            .iter()
            .copied()
            .filter(|&old| !old.is_error_page && matches.new.same_clients(old).is_empty());
        let scope = |service: &'a Service| (&service.scope, &service.scope);
        Neighbors {
            removed: OverlapIndex::new(removed.map(scope)),
            remaining: OverlapIndex::new(remaining.sharing_address(down).into_iter().map(scope)),
            routes: served.iter().map(|&old| old.route()).collect(),
            served: OverlapIndex::new(served.iter().map(|&old| (&old.scope, old))),
        }
    }

    /// Whether `down` receives the requests of a service that was removed or whose rule was renamed.
    fn fall_through_to(&self, down: &'a Service) -> bool {
        let is_address_down = self.remaining.is_empty() && !self.served.is_empty();
        if is_address_down || self.routes.contains(&down.route()) {
            return true;
        }
        let removed = self.removed.candidates(&down.scope);
        removed.into_iter().any(|old| old.may_fall_to(&down.scope, &self.remaining.candidates(old)))
    }

    /// Whether `down` takes precedence over a service for requests that this service used to serve.
    fn are_shadowed_by(&self, down: &'a Service, matches: &RouteMatches<'_, Service>) -> bool {
        let previous = unserved_predecessor(matches, down);
        for old in self.served.candidates(&down.scope) {
            if old.is_error_page || !down.scope.may_precede(&old.scope) {
                continue;
            }
            let Some(previous) = previous else { return true };
            // A route that was already down gains requests only by overtaking an equally specific one.
            let was_behind = old.position < previous.position;
            let successors = matches.new.same_clients(old);
            let is_ahead = successors.first().is_none_or(|moved| down.position < moved.position);
            if was_behind && is_ahead && old.scope.may_precede(&down.scope) {
                return true;
            }
        }
        false
    }
}

/// Services by their ports.
struct PortIndex<'a>(HashMap<u16, Vec<&'a Service>>);

impl<'a> PortIndex<'a> {
    fn new(services: impl IntoIterator<Item = &'a Service>) -> Self {
        let mut index: HashMap<_, Vec<_>> = HashMap::new();
        for service in services {
            for port in service.id.ports() {
                index.entry(port).or_default().push(service);
            }
        }
        PortIndex(index)
    }

    fn sharing_address(&self, service: &Service) -> Vec<&'a Service> {
        let groups = service.id.ports().into_iter().filter_map(|port| self.0.get(&port));
        let mut found: Vec<_> = groups.flatten().copied().collect();
        found.sort_by_key(|other| other.position);
        found.dedup_by_key(|other| other.position);
        found.retain(|other| other.id.shares_address(&service.id));
        found
    }
}

fn numbered(services: impl Iterator<Item = Service>) -> Vec<Service> {
    services.enumerate().map(|(position, service)| Service { position, ..service }).collect()
}

fn group_by<'a, T, K: Eq + Hash>(
    items: impl IntoIterator<Item = &'a T>,
    key: impl Fn(&'a T) -> K,
) -> HashMap<K, Vec<&'a T>> {
    let mut groups: HashMap<K, Vec<&T>> = HashMap::new();
    for item in items {
        groups.entry(key(item)).or_default().push(item);
    }
    groups
}

impl Service {
    fn new(name: String, id: RouteId, scope: RequestScope, availability: Availability) -> Self {
        Service { name, id, scope, position: 0, is_error_page: false, availability }
    }

    fn is_serving(&self) -> bool {
        self.availability == Availability::Serving
    }

    fn failure(&self) -> Option<&str> {
        match &self.availability {
            Availability::Down(cause) => Some(cause.as_str()),
            Availability::Serving | Availability::Unknown(_) => None,
        }
    }

    /// The route part of a name such as `web/api`, or `None` for a rule's default backends.
    fn route(&self) -> Option<&str> {
        let (_, route) = PoolKey::split_rule(&self.name, |_| false);
        route
    }
}

impl AsRef<RouteId> for Service {
    fn as_ref(&self) -> &RouteId {
        &self.id
    }
}

/// Lists the TLS routes, HTTP routes and default backends of `rule`, each with its availability. A
/// service that needs an auth service is only as available as the worse of the two, which `max`
/// selects.
fn services_of(rule: &Rule, pools: &mut PoolSummaries<'_>) -> Vec<Service> {
    let tls_routes = rule.plan.tls.iter().flat_map(|tls| &tls.routes).enumerate();
    let backends = pools.status(&rule.pool).backends;
    let by_name = group_by(&backends, |backend| &backend.name);
    let tls_services = tls_routes.filter_map(|(index, route)| {
        if let Some(group) = PoolGroup::for_backends(rule, Some(index)) {
            return Some(tls_service(rule, route, pools.availability(&group, "backend")?));
        }
        let own_pool = rule.tls_pools.get(index).and_then(Option::as_ref);
        let state = match own_pool {
            Some(pool) if pool.plan().upstream.is_some() => {
                pools.availability(&PoolGroup::single(pool), "backend")
            }
            Some(pool) => {
                let mut backends = pools.status(pool).backends;
                backends.retain(|backend| route.backends.contains(&backend.name));
                Availability::of_backends(pool.plan(), &Vec::from_iter(&backends))
            }
            // Without a pool of its own, a TLS route uses some of the backends in the rule's pool.
            None => {
                let listed = route.backends.iter().filter_map(|name| by_name.get(name)).flatten();
                Availability::of_backends(rule.pool.plan(), &Vec::from_iter(listed.copied()))
            }
        };
        let pool = own_pool.unwrap_or(&rule.pool);
        let state =
            state.or_else(|| pools.emptied(pool, |plan| route.backends.contains(&plan.address)));
        Some(tls_service(rule, route, state?))
    });
    let mut services: Vec<_> = tls_services.collect();
    let routed = rule.plan.pool.backends.iter().filter(|backend| backend.routed);
    let routed: HashSet<_> = routed.map(|backend| &backend.address).collect();
    let default = backends.iter().filter(|backend| !routed.contains(&backend.name));
    let mut default = match PoolGroup::for_backends(rule, None) {
        Some(group) => pools.availability(&group, "backend"),
        None => Availability::of_backends(rule.pool.plan(), &Vec::from_iter(default))
            .or_else(|| pools.emptied(&rule.pool, |plan| !plan.routed)),
    };
    let (Some(http), Some(plan)) = (&rule.http, &rule.plan.http) else {
        services.extend(default.map(|state| default_service(rule, state)));
        return services;
    };
    for (index, route) in http.routes().enumerate() {
        let auth = route.parts.auth.as_ref().and_then(|auth| auth.pool());
        let auth =
            auth.and_then(|pool| pools.availability(&PoolGroup::single(pool), "auth service"));
        // The default backends come last, and have no plan.
        let Some(plan) = plan.routes.get(index) else {
            default = default.max(auth);
            break;
        };
        let backends = match PoolGroup::for_route(plan, &route.parts) {
            Some(group) => pools.availability(&group, "backend"),
            None => Some(Availability::Serving),
        };
        let scope = RequestScope { matches: plan.matches.clone(), alpn: Vec::new() };
        let name = PoolKey::route(&rule.plan.name.0, &plan.name).to_string();
        services.extend(backends.max(auth).map(|state| Service {
            is_error_page: route.is_blocking(),
            ..Service::new(name, RouteId::http(&rule.plan, plan), scope, state)
        }));
    }
    // This includes a rule that has no default route because overrides have emptied its pool.
    services.extend(default.map(|state| default_service(rule, state)));
    services
}

fn default_service(rule: &Rule, availability: Availability) -> Service {
    let id = RouteId::default_route(&rule.plan);
    Service::new(rule.plan.name.to_string(), id, RequestScope::default(), availability)
}

fn tls_service(rule: &Rule, route: &TlsRoute, availability: Availability) -> Service {
    let mut scope = RequestScope { alpn: route.alpn.clone(), ..RequestScope::default() };
    scope.matches.hosts.extend(route.server_name.clone());
    let protocols = route.alpn.iter().map(|protocol| protocol.escape_ascii().to_string());
    let name = route.server_name.iter().cloned().chain(protocols).collect::<Vec<_>>().join(" ");
    let id = RouteId::tls(&rule.plan, route);
    Service::new(format!("{}/{name}", rule.plan.name), id, scope, availability)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::change::route_id::{RouteName, request_hash};

    /// Parses items such as `web/api:80+`. The last character is `+` for serving, `-` for down and
    /// `?` for unknown. A route's name is also its path prefix.
    fn parse(text: &str) -> Vec<Service> {
        let service = |item: &str| {
            let (name, rest) = item.split_once(':').unwrap();
            let (port, state) = rest.split_at(rest.len() - 1);
            let availability = match state {
                "+" => Availability::Serving,
                "-" => Availability::Down(String::new()),
                _ => Availability::Unknown(String::new()),
            };
            let listen = vec![SocketAddr::from(([0, 0, 0, 0], port.parse().unwrap()))];
            let scope = RequestScope::parse(name.find('/').map_or("", |start| &name[start..]));
            let id = RouteId {
                request_hash: Some(request_hash(&scope.matches, &scope.alpn)),
                listen,
                is_udp: name.starts_with("udp"),
                ..RouteId::named(RouteName::Plain(name.into()))
            };
            Service::new(name.to_owned(), id, scope, availability)
        };
        numbered(text.split(' ').map(service))
    }

    #[test]
    fn loss_is_found_across_renames_and_moves() {
        for (before, after, lost) in [
            ("web:80+", "web:80-", Some("web")),
            ("web:80+", "web:81-", Some("web")),
            ("web:80+", "www:80-", Some("www")),
            ("a:80+ b:81-", "b:80- a:81+", Some("b")),
            ("web:80+ web/api:80+", "www:80+ www/api:80-", Some("www/api")),
            ("web:80+ web/api:80+", "web:80+ web/v1:80-", Some("web/v1")),
            ("web/page:80+", "web:80-", Some("web")),
            ("web:80- web/api:80+", "web:80-", Some("web")),
            ("web:80- web/a:80+", "web:80- web/typo:80+", Some("web")),
            ("web:80- web/a:80+", "web:80- web/a/b:80+", Some("web")),
            ("web:80- web/a/b:80+", "web:80- web/a:80+", None),
            ("web/a:80+ web/b:80+", "web/a:80+ web/c:80-", None),
            ("web/a:80+ web/a/b:80- web/c:80+", "web/a/b:80- web/c:80+", None),
            ("web/a:80+ web/a/:80-", "web/a/:80- web/a:80+", Some("web/a/")),
            ("web/a:80+ web/a/:80-", "web/a:80+ web/a/:80-", None),
            ("web/a:80+ web/a/b:80-", "web/a/b:80- web/a:80+", None),
            ("web/a:80- web/b:80+", "web/a:80- web/b:80-", Some("web/b")),
            ("web:80+", "www:80?", None),
            ("dns:53+", "dns:53+ udp:53-", None),
            ("dns:53+ udp:53+", "dns:53+ udp2:53-", Some("udp2")),
            ("web:80-", "www:80-", None),
            ("web:80+ old:81+", "web:80+ new:82-", None),
            ("web:80+", "web:80+ web/:80-", Some("web/")),
            ("web:80+", "web:80+ web/new:80-", Some("web/new")),
            ("web/a:80+", "web/a:80+ web/new:80-", None),
            ("web/a:80+", "web/a:80+ web:80-", None),
            ("web:80+ web/a:80+ web/b:80-", "www:80+ www/b:80-", None),
        ] {
            assert_eq!(
                find_lost(&parse(before), &parse(after)).unzip().0,
                lost,
                "{before} to {after}"
            );
        }
    }

    #[test]
    fn check_that_never_finishes_is_a_loss() {
        let mut after = parse("web:80?");
        fail_pending_checks(&mut after);
        assert_eq!(find_lost(&parse("web:80+"), &after), Some(("web", "")));
    }
}
