//! Decides which routes of an old and a new configuration are the same.
//!
//! One edit can rename a route and give its name to another route, so a route can have more than one
//! counterpart. Overrides follow the name, whereas clients follow the address and the match.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;

use super::route_id::{RouteId, RouteName};

/// Relates the `old` routes to the `new` routes, in linear time.
pub(crate) fn match_routes<'a, T: AsRef<RouteId>>(
    old: &'a [T],
    new: &'a [T],
) -> RouteMatches<'a, T> {
    RouteMatches { old: Counterparts::new(old), new: Counterparts::new(new) }
}

/// Pairs a `removed` item with an `added` item if no other item in the lists has their `key`.
pub(super) fn unique_pairs<T: Copy, K: Eq + Hash>(
    removed: &[T],
    added: &[T],
    key: impl Fn(T) -> K,
) -> Vec<(T, T)> {
    let mut by_key = HashMap::<K, (Vec<_>, Vec<_>)>::new();
    for &item in removed {
        by_key.entry(key(item)).or_default().0.push(item);
    }
    for &item in added {
        by_key.entry(key(item)).or_default().1.push(item);
    }
    let mut pairs = Vec::new();
    for (removed, added) in by_key.values() {
        if let ([before], [after]) = (&removed[..], &added[..]) {
            pairs.push((*before, *after));
        }
    }
    pairs
}

/// The result of [`match_routes`].
pub(crate) struct RouteMatches<'a, T> {
    /// Finds the predecessors of a new route.
    pub(crate) old: Counterparts<'a, T>,
    /// Finds the successors of an old route.
    pub(crate) new: Counterparts<'a, T>,
}

/// The routes of one configuration, with their positions indexed by each identifying property.
pub(crate) struct Counterparts<'a, T> {
    routes: &'a [T],
    by_name: HashMap<&'a RouteName, usize>,
    by_listener: HashMap<u64, usize>,
    /// All default routes have the same match, so a lookup by address also needs the port.
    by_port_and_requests: HashMap<(u16, u64), Vec<usize>>,
}

impl<'a, T: AsRef<RouteId>> RouteMatches<'a, T> {
    /// Each new route, preceded by the old route with the same name. The order is arbitrary.
    pub(crate) fn pairs_by_name(&self) -> Vec<(Option<&'a T>, &'a T)> {
        let routes = self.new.at(self.new.by_name.values());
        routes.into_iter().map(|new| (self.old.same_name(new), new)).collect()
    }

    /// Each new route, preceded by the old route with the same listener and match. The order is
    /// arbitrary.
    pub(crate) fn pairs_by_listener(&self) -> Vec<(Option<&'a T>, &'a T)> {
        let routes = self.new.at(self.new.by_listener.values());
        routes.into_iter().map(|new| (self.old.same_listener(new), new)).collect()
    }
}

impl<'a, T: AsRef<RouteId>> Counterparts<'a, T> {
    pub(crate) fn same_name(&self, route: &T) -> Option<&'a T> {
        let position = self.by_name.get(route.as_ref().name.as_ref()?)?;
        self.routes.get(*position)
    }

    /// The routes that have the match of `route` on any of its addresses, in configuration order.
    pub(crate) fn same_clients(&self, route: &T) -> Vec<&'a T> {
        let id = route.as_ref();
        let Some(hash) = id.request_hash else { return Vec::new() };
        let mut positions = BTreeSet::<usize>::new();
        for port in id.ports() {
            positions.extend(self.by_port_and_requests.get(&(port, hash)).into_iter().flatten());
        }
        let mut routes = self.at(&positions);
        routes.retain(|other| id.shares_address(other.as_ref()));
        routes
    }

    fn new(routes: &'a [T]) -> Self {
        let mut index = Counterparts {
            routes,
            by_name: HashMap::new(),
            by_listener: HashMap::new(),
            by_port_and_requests: HashMap::new(),
        };
        for (position, route) in routes.iter().enumerate() {
            let id = route.as_ref();
            if let Some(name) = &id.name {
                index.by_name.insert(name, position);
            }
            if let Some(hash) = id.listener_hash {
                index.by_listener.insert(hash, position);
            }
            if let Some(hash) = id.request_hash {
                for port in id.ports() {
                    index.by_port_and_requests.entry((port, hash)).or_default().push(position);
                }
            }
        }
        index
    }

    fn same_listener(&self, route: &T) -> Option<&'a T> {
        let position = self.by_listener.get(&route.as_ref().listener_hash?)?;
        self.routes.get(*position)
    }

    fn at<'p>(&self, positions: impl IntoIterator<Item = &'p usize>) -> Vec<&'a T> {
        positions.into_iter().map(|position| &self.routes[*position]).collect()
    }
}
