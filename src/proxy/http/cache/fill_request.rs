//! Everything that a fetch for the cache needs, independent of the client's connection.

use std::sync::Arc;
use std::time::Instant;

use crate::base::ClientAddr;
use crate::base::memory::MemoryAccount;
use crate::cache::peer::CacheNode;
use crate::cache::{CacheKey, Store, Stored};
use crate::http::cache::request::Requester;
use crate::http::header_list::Fields;
use crate::net::h2::ClientKey;
use crate::proxy::http::route::{CacheSettings, Route};
use crate::proxy::http::sticky::Binding;
use crate::proxy::http::timeouts::Timeouts;
use crate::proxy::rule::Rule;
use crate::proxy::worker_context::WorkerContext;

use super::backend_head::BackendHead;

/// A request that the cache could not serve immediately.
pub(super) struct FillRequest {
    pub(super) worker: Arc<WorkerContext>,
    pub(super) rule: Arc<Rule>,
    pub(super) route: Arc<Route>,
    pub(super) store: Arc<Store>,
    pub(super) settings: CacheSettings,
    pub(super) key: CacheKey,
    pub(super) requester: Requester,
    pub(super) head: BackendHead,
    pub(super) started_at: Instant,
    pub(super) client: ClientAddr,
    pub(super) client_key: ClientKey,
    /// `None` if another node sent the request.
    pub(super) connection: Option<ClientConnection>,
}

/// The properties of a request that came directly from a client.
pub(super) struct ClientConnection {
    pub(super) binding: Option<Binding>,
    /// The version 1 and version 2 PROXY headers. They are empty if the rule sends none.
    pub(super) proxy_headers: [Vec<u8>; 2],
    pub(super) memory: MemoryAccount,
}

impl FillRequest {
    /// The headers for the backend.
    pub(super) fn fields(&self) -> Fields<'_> {
        self.head.fields.iter()
    }

    /// The stored response for this request, whatever its age.
    pub(super) fn find_stored(&self, now: Instant) -> Option<Stored> {
        let resource = self.store.get(&self.key.url)?;
        resource.select(&self.key.context, || self.fields(), now).cloned()
    }

    /// The node that a shared fill for this request goes through, if that is not this node.
    pub(super) fn remote_owner(&self) -> Option<CacheNode> {
        let is_eligible = self.settings.is_cluster_wide && self.connection.is_some();
        let cache = self.route.cache.as_ref().filter(|_| is_eligible)?;
        let owner = *cache.node.peers.owners.load().owner_of(&self.key.url)?;
        (!owner.is_local).then_some(owner)
    }

    /// The route's timeouts for work that starts at `started_at`.
    pub(super) fn timeouts(&self, started_at: Instant) -> Timeouts {
        Timeouts {
            started_at,
            request: self.route.options.request_timeout,
            grpc: None,
            first_byte: self.route.options.first_byte_timeout,
            idle: self.rule.plan.idle_timeout,
        }
    }
}
