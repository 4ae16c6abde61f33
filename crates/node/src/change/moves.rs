//! Finds the backends that a route reaches through another pool after a change.

use tidegate_base::common::RuleName;

use super::route_id::RouteName;
use super::route_table::{Route, RouteTable, is_upstream};

/// A rule or route reached some backends through `from`, and now reaches them through `to`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Move {
    pub(crate) from: RuleName,
    pub(crate) to: RuleName,
    /// Whether the backends that were added to `from` at run time move too.
    pub(super) includes_added: bool,
}

/// The moves that result from editing the route `before` into `after`.
pub(super) fn moves_in_route(
    (old, before): (&RouteTable, &Route),
    (new, after): (&RouteTable, &Route),
) -> Vec<Move> {
    RouteEdit { old, new, before, after }.moves()
}

/// One route in the old and in the new table.
struct RouteEdit<'a> {
    old: &'a RouteTable,
    new: &'a RouteTable,
    before: &'a Route,
    after: &'a Route,
}

impl<'a> RouteEdit<'a> {
    fn moves(&self) -> Vec<Move> {
        let mut moves = Vec::new();
        for (index, to) in self.after.pools.iter().enumerate() {
            for from in self.sources(index, to) {
                let includes_added = self.moves_added_backends(from, to);
                moves.push(Move { from: from.clone(), to: to.clone(), includes_added });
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
