//! Warnings about a configuration that a reload or an apply is about to activate.

use super::instance::Node;
use crate::config::Plan;

pub(super) struct ChangeWarnings {
    /// Ended splits and drains, and services without instances.
    pub(super) routing: Vec<String>,
    /// A summary of the new backend names that do not resolve.
    pub(super) unresolved_names: Option<String>,
}

impl Node {
    /// Compares `next` with the running configuration. The lookups run concurrently, so that their
    /// timeouts do not add up. `next` must have passed [`Node::check_new_services`].
    pub(super) async fn change_warnings(&self, next: &Plan) -> ChangeWarnings {
        let (services, server, unresolved_names) = tokio::join!(
            self.new_service_warnings(next),
            self.new_server_warning(next),
            self.new_name_warning(next),
        );
        let mut routing = self.split_warnings(next);
        routing.extend(self.drain_warnings(next).into_iter().chain(services).chain(server));
        ChangeWarnings { routing, unresolved_names }
    }
}
