//! Applies overrides to this node, whichever node issued them.
//!
//! Overrides issued here take effect before the response is sent. A backend change works like a
//! reload of its rule: unchanged state is kept, new backends are health-checked, and open
//! connections are unaffected. It waits for any reload in progress.

pub(crate) mod backend_overrides;
pub(crate) mod bans;
pub(crate) mod choices;
mod drain_starts;
pub(crate) mod pools;
pub(crate) mod resolved_names;
pub(crate) mod split_overrides;
pub(crate) mod updates;
pub(crate) mod writer_marks;

/// The log target of overrides, which operators may use in `log.level`.
const LOG_TARGET: &str = "tidegate::node::acts";
