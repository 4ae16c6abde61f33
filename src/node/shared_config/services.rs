//! Decides whether new rules have taken a service away from clients. Clients know addresses rather
//! than names, so the comparison follows a service across the renaming of its rule or route.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::net::SocketAddr;

use super::availability::{Availability, PoolSummaries};
use super::overlap_index::OverlapIndex;
use super::request_scope::RequestScope;
use crate::base::ListenAddr;
use crate::internal::proxy::http_plan::PathMatch;
use crate::internal::proxy::{Rule, Snapshot};
use crate::net::tls::TlsRoute;
use crate::node::pool_group::PoolGroup;

/// A rule's default backends, an HTTP route or a TLS route.
#[derive(Clone, Debug)]
pub(super) struct Service {
    /// `web`, or `web/api`.
    name: String,
    listen: Vec<SocketAddr>,
    /// A UDP service is unrelated to a TCP service on the same address.
    is_udp: bool,
    scope: RequestScope,
    /// The position among all services. The earlier of two equally specific routes wins.
    position: usize,
    /// The service only returns a fixed error, so another route may take its requests.
    is_error_page: bool,
    availability: Availability,
}

/// The services of all running rules.
pub(super) fn services(snapshot: &Snapshot) -> Vec<Service> {
    let mut pools = PoolSummaries::default();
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
pub(super) fn find_lost<'a: 'b, 'b>(
    before: &'b [Service],
    after: &'a [Service],
) -> Option<(&'a str, &'a str)> {
    let mut down = after.iter().filter(|new| new.failure().is_some()).peekable();
    down.peek()?;
    let (served, unserved): (Vec<_>, Vec<_>) =
        before.iter().partition(|old| old.availability == Availability::Serving);
    let served_names: HashSet<_> = served.iter().map(|old| &old.name).collect();
    let served = PortIndex::new(served, |_| ());
    let remaining = PortIndex::new(after.iter().filter(|new| new.failure().is_none()), |_| ());
    let (unserved, current) = (ScopeIndex::by_scope(unserved), ScopeIndex::by_scope(after));
    let mut by_address = HashMap::new();
    // A service that was already down is the least likely cause, so it is reported last.
    let (still_down, newly_down): (Vec<_>, Vec<_>) =
        down.partition(|&new| unserved.find(new).is_some());
    let lost = newly_down.into_iter().chain(still_down).find(|&new| {
        let Neighbors { routes, served, removed, remaining } = by_address
            .entry((new.is_udp, new.listen.clone()))
            .or_insert_with(|| Neighbors::new(new, &served, &remaining, &current));
        let loses_requests =
            |old: &Service| !old.is_error_page && new.scope.may_precede(&old.scope);
        // A route that was already down gains requests only by overtaking an equally specific one.
        let previous = unserved.find(new);
        let is_new_rival = |old: &'b Service| {
            previous.is_none_or(|previous| {
                old.position < previous.position
                    && current.find(old).is_none_or(|moved| new.position < moved.position)
                    && old.scope.may_precede(&new.scope)
            })
        };
        served_names.contains(&new.name)
            || routes.contains(&new.route())
            || remaining.is_empty() && !served.is_empty()
            || removed
                .candidates(&new.scope)
                .into_iter()
                .any(|old| old.may_fall_to(&new.scope, &remaining.candidates(old)))
            || served
                .candidates(&new.scope)
                .into_iter()
                .any(|old| loses_requests(old) && is_new_rival(old))
    })?;
    Some((lost.name.as_str(), lost.failure()?))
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
    fn new(
        down: &Service,
        served: &PortIndex<'a, ()>,
        remaining: &PortIndex<'a, ()>,
        current: &ScopeIndex<'a>,
    ) -> Self {
        let served = served.sharing_address(down, ());
        let removed =
            served.iter().copied().filter(|&old| !old.is_error_page && current.find(old).is_none());
        let scope = |service: &'a Service| (&service.scope, &service.scope);
        Neighbors {
            removed: OverlapIndex::new(removed.map(scope)),
            remaining: OverlapIndex::new(
                remaining.sharing_address(down, ()).into_iter().map(scope),
            ),
            routes: served.iter().map(|&old| old.route()).collect(),
            served: OverlapIndex::new(served.iter().map(|&old| (&old.scope, old))),
        }
    }
}

/// Services by their ports and another key.
struct PortIndex<'a, K>(HashMap<(u16, K), Vec<&'a Service>>);

type ScopeIndex<'a> = PortIndex<'a, HostsAndPaths<'a>>;
type HostsAndPaths<'a> = (&'a [String], &'a [PathMatch]);

impl<'a, K: Copy + Eq + Hash> PortIndex<'a, K> {
    fn new(services: impl IntoIterator<Item = &'a Service>, key: fn(&'a Service) -> K) -> Self {
        let mut index: HashMap<_, Vec<_>> = HashMap::new();
        for service in services {
            for port in service.ports() {
                index.entry((port, key(service))).or_default().push(service);
            }
        }
        PortIndex(index)
    }

    fn sharing_address(&self, service: &Service, key: K) -> Vec<&'a Service> {
        let groups = service.ports().into_iter().filter_map(|port| self.0.get(&(port, key)));
        let mut found: Vec<_> = groups.flatten().copied().collect();
        found.sort_by_key(|other| other.position);
        found.dedup_by_key(|other| other.position);
        found.retain(|other| other.shares_address(service));
        found
    }
}

impl<'a> ScopeIndex<'a> {
    fn by_scope(services: impl IntoIterator<Item = &'a Service>) -> Self {
        PortIndex::new(services, Service::hosts_and_paths)
    }

    /// The first service with the address and the scope of `service`.
    fn find(&self, service: &'a Service) -> Option<&'a Service> {
        let candidates = self.sharing_address(service, service.hosts_and_paths());
        candidates.into_iter().find(|other| other.scope == service.scope)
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
    /// The service of `rule` that has the name `route`, or else its default backends.
    fn new(
        rule: &Rule,
        route: Option<&str>,
        scope: RequestScope,
        availability: Availability,
    ) -> Self {
        let name = &rule.plan.name;
        let name = route.map_or_else(|| name.to_string(), |route| format!("{name}/{route}"));
        Service {
            name,
            listen: rule.plan.listen.clone(),
            is_udp: rule.plan.udp.is_some(),
            scope,
            position: 0,
            is_error_page: false,
            availability,
        }
    }

    fn failure(&self) -> Option<&str> {
        match &self.availability {
            Availability::Down(cause) => Some(cause.as_str()),
            Availability::Serving | Availability::Unknown(_) => None,
        }
    }

    fn hosts_and_paths(&self) -> HostsAndPaths<'_> {
        (&self.scope.matches.hosts, &self.scope.matches.paths)
    }

    fn ports(&self) -> HashSet<u16> {
        self.listen.iter().map(SocketAddr::port).collect()
    }

    fn route(&self) -> Option<&str> {
        self.name.split_once('/').map(|(_, route)| route)
    }

    fn shares_address(&self, other: &Service) -> bool {
        let overlaps = |a: &SocketAddr, b: &SocketAddr| ListenAddr(*a).overlaps(ListenAddr(*b));
        self.is_udp == other.is_udp
            && self.listen.iter().any(|a| other.listen.iter().any(|b| overlaps(a, b)))
    }
}

fn services_of(rule: &Rule, pools: &mut PoolSummaries) -> Vec<Service> {
    let tls_routes = rule.plan.tls.iter().flat_map(|tls| &tls.routes).enumerate();
    let backends = rule.pool.snapshot().backends;
    let by_name = group_by(&backends, |backend| &backend.name);
    let tls_services = tls_routes.filter_map(|(index, route)| {
        if let Some(Some(pool)) = rule.tls_pools.get(index) {
            if pool.plan().upstream.is_some() {
                let state = pools.availability(&PoolGroup::single(pool), "backend")?;
                return Some(tls_service(rule, route, state));
            }
            let mut backends = pool.snapshot().backends;
            backends.retain(|backend| route.backends.contains(&backend.name));
            let state = Availability::of_backends(&Vec::from_iter(&backends))?;
            return Some(tls_service(rule, route, state));
        }
        let listed = route.backends.iter().filter_map(|name| by_name.get(name)).flatten();
        Some(tls_service(rule, route, Availability::of_backends(&Vec::from_iter(listed.copied()))?))
    });
    let mut services: Vec<_> = tls_services.collect();
    let routed = rule.plan.pool.backends.iter().filter(|backend| backend.routed);
    let routed: HashSet<_> = routed.map(|backend| &backend.address).collect();
    let default = backends.iter().filter(|backend| !routed.contains(&backend.name));
    let default = Availability::of_backends(&Vec::from_iter(default));
    let (Some(http), Some(plan)) = (&rule.http, &rule.plan.http) else {
        services
            .extend(default.map(|state| Service::new(rule, None, RequestScope::default(), state)));
        return services;
    };
    for (index, route) in http.routes().enumerate() {
        let auth = route.parts.auth.as_ref().and_then(|auth| auth.pool());
        let auth =
            auth.and_then(|pool| pools.availability(&PoolGroup::single(pool), "auth service"));
        // The default backends come last, and have no plan.
        let Some(plan) = plan.routes.get(index) else {
            let state = default.max(auth);
            services.extend(
                state.map(|state| Service::new(rule, None, RequestScope::default(), state)),
            );
            break;
        };
        let backends = match PoolGroup::for_route(plan, &route.parts) {
            Some(group) => pools.availability(&group, "backend"),
            None => Some(Availability::Serving),
        };
        let conditions = plan.conditions.clone();
        let scope = RequestScope { matches: plan.matches.clone(), conditions, alpn: Vec::new() };
        services.extend(backends.max(auth).map(|state| Service {
            is_error_page: route.is_blocking(),
            ..Service::new(rule, Some(plan.name.as_str()), scope, state)
        }));
    }
    services
}

fn tls_service(rule: &Rule, route: &TlsRoute, availability: Availability) -> Service {
    let mut scope = RequestScope { alpn: route.alpn.clone(), ..RequestScope::default() };
    scope.matches.hosts.extend(route.server_name.clone());
    let protocols = route.alpn.iter().map(|protocol| protocol.escape_ascii().to_string());
    let name = route.server_name.iter().cloned().chain(protocols).collect::<Vec<_>>().join(" ");
    Service::new(rule, Some(name.as_str()), scope, availability)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            Service {
                name: name.to_owned(),
                listen,
                is_udp: name.starts_with("udp"),
                scope,
                position: 0,
                is_error_page: false,
                availability,
            }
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
