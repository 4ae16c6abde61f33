//! Finds the routes that may compete for a request, without comparing every pair.
//!
//! Host suffixes form a tree, and so do path prefixes. Two routes can overlap only if, in both
//! trees, one is at or below the other.

use std::collections::{HashMap, HashSet};

use super::request_scope::RequestScope;

pub(super) struct OverlapIndex<'a, T> {
    items: Vec<T>,
    positions: HashMap<(Key<'a>, Key<'a>), Vec<usize>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key<'a> {
    At(&'a str),
    AtOrBelow(&'a str),
}

impl<'a, T: Copy> OverlapIndex<'a, T> {
    pub(super) fn new(items: impl IntoIterator<Item = (&'a RequestScope, T)>) -> Self {
        let mut index = OverlapIndex { items: Vec::new(), positions: HashMap::new() };
        for (scope, item) in items {
            for key in keys(scope, Key::At, Key::AtOrBelow) {
                index.positions.entry(key).or_default().push(index.items.len());
            }
            index.items.push(item);
        }
        index
    }

    /// Returns at least the items that overlap with `scope`.
    pub(super) fn candidates(&self, scope: &'a RequestScope) -> Vec<T> {
        let keys = keys(scope, Key::AtOrBelow, Key::At);
        let found = keys.iter().filter_map(|key| self.positions.get(key)).flatten();
        let found: HashSet<usize> = found.copied().collect();
        found.into_iter().map(|position| self.items[position]).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }
}

/// Returns the index keys of `scope`, each a pair of a host key and a path key. `own` builds the
/// key for the scope's own host or path. `chain` builds the keys for that value and for each parent
/// domain or parent path. Insertion and lookup swap the two constructors, so that a lookup finds
/// both broader and narrower scopes.
fn keys<'a>(
    scope: &'a RequestScope,
    own: fn(&'a str) -> Key<'a>,
    chain: fn(&'a str) -> Key<'a>,
) -> HashSet<(Key<'a>, Key<'a>)> {
    let mut keys = HashSet::new();
    for (host, path) in scope.anchors() {
        let domains = host.match_indices('.').map(|(dot, _)| &host[dot..]);
        for host in domains.chain(["", host]).map(chain).chain([own(host)]) {
            let parents = path.match_indices('/').map(|(slash, _)| &path[..slash]);
            let paths = parents.chain(["", path]).map(chain).chain([own(path)]);
            keys.extend(paths.map(|path| (host, path)));
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_competing_route_is_a_candidate() {
        let hosts = ["", "*", "*.test", "*.a.test", "a.test", "b.a.test.", "a.test:80", "[::1]"];
        let paths = ["", "/", "/a", "/a/", "/a/b", "/ab"];
        let scopes =
            hosts.map(|host| paths.map(|path| RequestScope::parse(&[host, path].concat())));
        let scopes = scopes.as_flattened();
        let index = OverlapIndex::new(scopes.iter().zip(scopes));
        for a in scopes {
            for b in scopes.iter().filter(|b| a.may_precede(b) || b.may_precede(a)) {
                assert!(index.candidates(a).contains(&b), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn routes_of_other_hosts_and_paths_are_not_candidates() {
        let scopes = ["a.test/x/1", "a.test/x/2", "b.test/x/1", "/y"].map(RequestScope::parse);
        let index = OverlapIndex::new(scopes.iter().zip(0..4));
        assert_eq!(index.candidates(&scopes[0]).into_iter().max(), Some(0));
    }
}
