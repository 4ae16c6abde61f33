//! Routes each query from a peer to the service that handles it.

use std::sync::{Arc, Weak};

use serde_json::value::RawValue;
use tidegate_base::common::time;
use tidegate_cluster::PeerRequest;
use tidegate_cluster::calls::MAX_RESPONSE_SIZE;
use tokio::sync::mpsc::Receiver;

use super::cache_explain::CacheExplainer;
use super::cluster_events::EventFeed;
use super::commands::OverrideDelivery;
use super::connections::LiveConnections;
use super::connectivity::Connectivity;
use super::handlers::AdminApi;
use super::key_usage::LimitKeys;
use super::limited_clients::LimitedClientList;
use super::node_api::AdminView;
use super::overview::{OverviewService, ReportBudget};
use super::splits::SplitCommands;
use crate::backup::page_for_peer;
use crate::change::moved_pools::PoolLayout;
use crate::change::obsolete_overrides::ObsoleteOverrides;
use crate::change::usage_ids::UsageIdSync;
use crate::events::history::parse_lines;
use crate::peers::large_responses::LargeResponses;
use crate::peers::peer_calls::{PeerQuery, ResponseEnvelope, to_json};
use crate::replicated::{Collections, Replicated as _};
use crate::services::active_backends::ActiveBackends;
use crate::services::attendance::Attendance;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::services::credential_files::CredentialSync;
use crate::services::floating_ips::FloatingIpService;
use crate::services::gossip_keys::KeyComparison;
use crate::services::maintenance::{Maintenance, MaintenanceControl};
use crate::services::purges::PurgeService;
use crate::services::readiness::Readiness;
use crate::services::webhooks::Notifier;
use crate::shared_config::SharedConfig;
use crate::state::ActiveConfig;

/// The services that respond to peers.
pub(crate) struct QueryServer {
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) collections: Arc<Collections>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) credential_files: Arc<CredentialSync>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
    pub(crate) key_comparison: Arc<KeyComparison>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) active_backends: Arc<ActiveBackends>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) purge_service: Arc<PurgeService>,
    pub(crate) maintenance_control: Arc<MaintenanceControl>,
    pub(crate) delivery: Arc<OverrideDelivery>,
    pub(crate) obsolete_overrides: Arc<ObsoleteOverrides>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) connections: Arc<LiveConnections>,
    pub(crate) limited: Arc<LimitedClientList>,
    pub(crate) overview: Arc<OverviewService>,
    pub(crate) event_feed: Arc<EventFeed>,
    pub(crate) connectivity: Arc<Connectivity>,
    pub(crate) limit_keys: Arc<LimitKeys>,
    pub(crate) usage_ids: Arc<UsageIdSync>,
    pub(crate) cache_explainer: Arc<CacheExplainer>,
    pub(crate) split_commands: Arc<SplitCommands>,
    pub(crate) api: Arc<AdminApi>,
    pub(crate) large_responses: LargeResponses,
}

/// Handles queries from peers until the node is dropped.
pub(crate) async fn serve_peer_queries(
    server: Weak<QueryServer>,
    mut incoming: Receiver<PeerRequest>,
) {
    while let Some(request) = incoming.recv().await {
        let Some(server) = server.upgrade() else { return };
        // The cluster layer bounds the number of concurrent queries.
        tokio::spawn(async move {
            // Dropping the query without a reply rejects it.
            if let Ok(reply) = server.respond(&request.body).await {
                request.reply(reply);
            }
        });
    }
}

impl QueryServer {
    /// Returns the encoded response to an encoded query.
    async fn respond(&self, query: &[u8]) -> serde_json::Result<Vec<u8>> {
        let envelope = match serde_json::from_slice::<PeerQuery>(query) {
            Ok(PeerQuery::ResponsePart { id, offset }) => {
                return Ok(self.large_responses.part(id, offset));
            }
            Ok(query) => match self.handle_query(query).await {
                Ok(response) => ResponseEnvelope::Answer(response),
                Err(error) => ResponseEnvelope::Refused(error),
            },
            Err(_) => ResponseEnvelope::UnknownQuestion,
        };
        let response = serde_json::to_vec(&envelope)?;
        if response.len() <= MAX_RESPONSE_SIZE {
            return Ok(response);
        }
        serde_json::to_vec(&match self.large_responses.keep(response) {
            Ok(large) => ResponseEnvelope::LargeResponse(large),
            Err(error) => ResponseEnvelope::Refused(error),
        })
    }

    /// Runs a query on this node.
    async fn handle_query(&self, query: PeerQuery) -> Result<Box<RawValue>, String> {
        match query {
            PeerQuery::View(view) => AdminView(Arc::downgrade(&self.api)).read(view).await,
            PeerQuery::Overview { points, backends, scale } => {
                let budget = ReportBudget::requested(scale);
                to_json(&self.overview.overview_report(points, backends, budget))
            }
            PeerQuery::Events { after, kinds } => self.event_feed.local_events(&after, &kinds),
            PeerQuery::NewChanges(lines) => {
                self.api.history.merge(parse_lines(&lines));
                to_json(&true)
            }
            PeerQuery::PullChanges(request) => to_json(&self.api.history.respond(request)),
            PeerQuery::Hearing { id, name } => {
                to_json(&self.connectivity.probe_caller(&id, &name).await)
            }
            PeerQuery::SharedConfig => to_json(&self.shared_config.is_some()),
            PeerQuery::SetMaintenance { enabled, force } => {
                to_json(&self.maintenance_control.switch_maintenance(enabled, force).await?)
            }
            PeerQuery::MaintenanceRecords(records) => {
                self.maintenance.add(&records);
                to_json(&true)
            }
            PeerQuery::StaysReady => {
                to_json(&(!self.maintenance.is_switching() && self.readiness.check_ready().is_ok()))
            }
            PeerQuery::CredentialFiles => to_json(&self.credential_files.report()),
            PeerQuery::KeyMarks { start } => to_json(&self.credential_files.marks_for_peer(start)),
            PeerQuery::NewKeyMarks { node } => {
                self.credential_files.replica.announcing.lock().insert(node.as_str().into());
                to_json(&true)
            }
            PeerQuery::Records { collection, node, digest } => {
                to_json(&self.collections.respond(&collection, &node, digest).await)
            }
            PeerQuery::Webhook { id, checksum } => to_json(&self.notifier.report(&id, &checksum)),
            PeerQuery::Attendance(summary) => to_json(&self.attendance.respond(summary)),
            PeerQuery::ActiveBackends => to_json(&self.active_backends.report()?),
            PeerQuery::GossipKeys => to_json(&self.key_comparison.local_fingerprints()),
            PeerQuery::DeleteFallback(name) => {
                to_json(&self.api.commands.renewals.delete_local_fallback(&name).await)
            }
            PeerQuery::HasFallbacks => to_json(&self.fallbacks.has_entries_for_peers()),
            PeerQuery::Topics => to_json(&*self.api.node.topics.lock()),
            PeerQuery::OverridesHash => to_json(&self.delivery.overrides.digest().hash),
            PeerQuery::Time => to_json(&time::unix_ms()),
            PeerQuery::LimitedClients { rule } => {
                to_json(&self.limited.limited_clients(rule.as_deref()))
            }
            PeerQuery::KeyUsage { buckets, reset, reset_id } => {
                to_json(&self.limit_keys.local_key_usage(&buckets, reset, reset_id).await?)
            }
            PeerQuery::UsageIds => to_json(&self.usage_ids.report()),
            PeerQuery::UsageLayout => to_json(&self.usage_ids.layout()),
            PeerQuery::UsageTransfers => to_json(&self.usage_ids.transfer_status()),
            PeerQuery::OpenTransfers(transfers) => {
                self.usage_ids.open_here(&transfers);
                to_json(&true)
            }
            PeerQuery::EndTransfers(rules) => {
                self.usage_ids.end_here(&rules);
                to_json(&true)
            }
            PeerQuery::UsagePage(start) => {
                to_json(&page_for_peer(self.api.node.cluster.as_deref(), start).await?)
            }
            PeerQuery::Purged(range) => to_json(&self.purge_service.confirm_purge(range).await?),
            PeerQuery::OverridesArrived(receipts) => {
                self.delivery.await_arrival(&receipts).await?;
                to_json(&true)
            }
            PeerQuery::Split { route, weights } => {
                self.split_commands.confirm_split(&route, &weights).await?;
                to_json(&true)
            }
            PeerQuery::CheckSplit { split, is_repeated } => {
                to_json(&self.split_commands.local_health(&split.into(), is_repeated).await?)
            }
            PeerQuery::SplitLoad { split, cut } => {
                to_json(&self.split_commands.local_load(&split.into(), cut).await?)
            }
            PeerQuery::SplitRoutes => to_json(&self.obsolete_overrides.split_route_ids()),
            PeerQuery::ObsoleteOverrides => to_json(&self.obsolete_overrides.obsolete_ids()),
            PeerQuery::PoolLayout { unless_digest } => {
                let plan = self.config.plan();
                to_json(&(plan.digest != unless_digest).then(|| PoolLayout::new(plan.rules.iter())))
            }
            PeerQuery::MoveFloatingIp { address, node } => {
                to_json(&self.floating_ips.hand_to(address, &node).await?)
            }
            PeerQuery::ExplainCache(query) => {
                to_json(&self.cache_explainer.respond_to_query(&query)?)
            }
            PeerQuery::DrainStatus(query) => to_json(&self.api.drains.local_status(&query).await?),
            PeerQuery::ResponsePart { .. } => Err("has no JSON response to this query".to_owned()),
            PeerQuery::Connections(operation) => {
                self.connections.respond_to_query(&operation).await
            }
        }
    }
}
