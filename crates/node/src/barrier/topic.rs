//! The interface between the barrier and the services whose state it fetches.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

/// State that a node fetches from its peers before it serves clients.
pub(crate) trait StartupTopic: Send + Sync {
    /// The name that `tidegate status` shows. It is also a wire format.
    fn name(&self) -> &'static str;

    /// Whether `plan` uses the state. A node fetches and reports only the topics that it needs.
    fn is_needed(&self, plan: &Plan) -> bool;

    /// Whether an upgrade that starts to need the topic fetches it before the new process serves.
    fn delays_upgrade(&self) -> bool {
        false
    }

    /// Makes one attempt to fetch the state of `peer`, and returns whether this node has all of it.
    /// The barrier repeats a failed attempt, and drops the future when the listeners open.
    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool>;

    /// Whether a long transfer keeps the listeners closed, even after the deadline. The barrier has
    /// `waited` this long.
    fn is_busy(&self, _waited: Duration) -> bool {
        false
    }
}
