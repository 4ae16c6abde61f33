//! Finds the backends that a route reaches through another pool after a change.

use std::collections::BTreeSet;

use tidegate_base::common::RuleName;

use super::matching::{RouteMatches, match_routes};
use super::route_id::RouteName;
use super::route_table::{Route, RouteTable, is_upstream};

/// A rule or route reached some backends through `from`, and now reaches them through `to`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Move<'a> {
    pub(crate) from: &'a RuleName,
    pub(crate) to: &'a RuleName,
    /// Whether the backends that were added to `from` at run time move too.
    pub(super) includes_added: bool,
}

/// The moves in the routes that keep their name and use an upstream in either table.
pub(super) fn moves_between<'a>(old: &'a RouteTable, new: &'a RouteTable) -> BTreeSet<Move<'a>> {
    let mut moves = BTreeSet::new();
    for (before, after) in match_routes(&old.routes, &new.routes).pairs_by_name() {
        let Some(before) = before else { continue };
        if before.pools.iter().chain(&after.pools).any(is_upstream) {
            moves.extend(RouteEdit { old, new, before, after }.moves());
        }
    }
    moves
}

/// The new pools that serve the routes of the old `pool`, even with other backends.
pub(super) fn successor_pools<'a>(
    matches: &RouteMatches<'a, Route>,
    pool: &RuleName,
) -> BTreeSet<&'a RuleName> {
    let mut successors = BTreeSet::new();
    for before in matches.old.routes() {
        if before.id.is_mirror() || !before.pools.contains(pool) {
            continue;
        }
        let Some(after) = matches.new.same_name(before) else { continue };
        // The other groups of the route do not replace `pool`.
        successors
            .extend(after.pools.iter().filter(|key| *key == pool || !before.pools.contains(key)));
    }
    successors
}

/// One route in the old and in the new table.
struct RouteEdit<'a> {
    old: &'a RouteTable,
    new: &'a RouteTable,
    before: &'a Route,
    after: &'a Route,
}

impl<'a> RouteEdit<'a> {
    fn moves(&self) -> Vec<Move<'a>> {
        let mut moves = Vec::new();
        for (index, to) in self.after.pools.iter().enumerate() {
            for from in self.sources(index, to) {
                moves.push(Move { from, to, includes_added: self.moves_added_backends(from, to) });
            }
        }
        moves
    }

    /// The old pools whose backends move to the pool `to` of the group at `index`.
    ///
    /// For example, the groups `[a, b]` and `[b]` become two upstreams. Both old pools contain `b`,
    /// but each upstream inherits only from the group with exactly its backends.
    fn sources(&self, index: usize, to: &RuleName) -> Vec<&'a RuleName> {
        let sources: Vec<_> =
            self.before.pools.iter().filter(|from| self.is_source(from, to)).collect();
        // Groups can overlap. A group with the same backends is then the only source, and the group
        // at the same position takes precedence.
        let same_position = self.before.pools.get(index).filter(|from| sources.contains(from));
        for &from in same_position.iter().chain(&sources) {
            if self.has_same_backends(from, to) {
                return vec![from];
            }
        }
        sources
    }

    /// Whether backends move from the old pool `from` to the new pool `to`. They do if `to`
    /// replaces `from` with the same backends, or if the route starts to reach any backend of
    /// `from` through `to`.
    fn is_source(&self, from: &RuleName, to: &RuleName) -> bool {
        if from == to {
            return false;
        }
        let is_replaced = !self.after.pools.contains(from) && self.has_same_backends(from, to);
        is_replaced || self.old.backends(from).keys().any(|address| self.gains(to, address))
    }

    /// Whether the route starts to reach the backend at `address` through `pool`.
    fn gains(&self, pool: &RuleName, address: &str) -> bool {
        let was_reached =
            self.before.pools.contains(pool) && self.old.backends(pool).contains_key(address);
        !was_reached && self.new.backends(pool).contains_key(address)
    }

    /// Whether the backends that an operator added to `from` at run time also move to `to`. They do
    /// if the route stops using `from`, or if both pools have the same configured backends.
    fn moves_added_backends(&self, from: &RuleName, to: &RuleName) -> bool {
        // A backend that is added to a rule's inline pool belongs to no TLS route.
        let is_tls = matches!(self.after.id.name, Some(RouteName::Tls { .. }));
        if is_tls && !(is_upstream(from) && is_upstream(to)) {
            return false;
        }
        !self.after.pools.contains(from) || self.has_same_backends(from, to)
    }

    fn has_same_backends(&self, from: &RuleName, to: &RuleName) -> bool {
        self.old.backends(from).keys().eq(self.new.backends(to).keys())
    }
}
