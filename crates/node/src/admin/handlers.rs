//! Routes each admin operation to the service that handles it.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::api::commands::CommandError::{Conflict, Invalid, Unavailable};
use tidegate_admin::api::credentials::{NewApiKey, NewToken};
use tidegate_admin::api::key_usage::{KeyAction, KeyScope};
use tidegate_admin::guard::AuthFailures;
use tidegate_admin::node_api::{ApiFuture, NODE_STOPPED};
use tidegate_admin::operations::{Done, Leaving, Operation, ReloadStarted, Reply};
use tidegate_admin::overview::Overview;
use tidegate_admin::overview::stream::next_overview;
use tidegate_base::auth::api_keys::KeyHash;

use super::cache_explain::CacheExplainer;
use super::cluster_events::EventFeed;
use super::commands::{Commands, DrainMonitor};
use super::connections::LiveConnections;
use super::connectivity::Connectivity;
use super::explain::RequestExplainer;
use super::key_usage::LimitKeys;
use super::limited_clients::LimitedClientList;
use super::overview::OverviewService;
use super::running_config::ConfigPrinter;
use super::splits::SplitCommands;
use super::tail::{TailScope, TailService};
use super::view::{MemberList, RuleViews, StatusView};
use crate::backup::BackupJobs;
use crate::change::reload::Trigger;
use crate::events::History;
use crate::lifecycle::requests::RunRequests;
use crate::lifecycle::upgrade::{CommandGate, ProcessGroup};
use crate::metrics::NodeMetrics;
use crate::services::acme::AcmeService;
use crate::services::credentials::CredentialService;
use crate::services::floating_ips::FloatingIpService;
use crate::services::gossip_keys::KeyRotation;
use crate::services::invitations::InvitationService;
use crate::services::maintenance::MaintenanceControl;
use crate::services::purges::PurgeService;
use crate::services::readiness::Readiness;
use crate::services::webhooks::Notifier;
use crate::shared_config::{Replicator, SharedConfig, not_enabled};
use crate::state::NodeHandles;

/// The services behind the admin API. It has no logic of its own.
pub(crate) struct AdminApi {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) gate: Arc<CommandGate>,
    pub(crate) auth_failures: Arc<Mutex<AuthFailures>>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) purge_service: Arc<PurgeService>,
    pub(crate) maintenance_control: Arc<MaintenanceControl>,
    pub(crate) acme_service: Arc<AcmeService>,
    pub(crate) credentials: Arc<CredentialService>,
    pub(crate) backups: BackupJobs,
    pub(crate) invitations: Arc<InvitationService>,
    pub(crate) tail_service: Arc<TailService>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) key_rotation: Arc<KeyRotation>,
    pub(crate) replicator: Option<Arc<Replicator>>,
    pub(crate) requests: Arc<RunRequests>,
    pub(crate) connections: Arc<LiveConnections>,
    pub(crate) members: Arc<MemberList>,
    pub(crate) status: Arc<StatusView>,
    pub(crate) views: Arc<RuleViews>,
    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) limited: Arc<LimitedClientList>,
    pub(crate) overview: Arc<OverviewService>,
    pub(crate) event_feed: Arc<EventFeed>,
    pub(crate) history: Arc<History>,
    pub(crate) connectivity: Arc<Connectivity>,
    pub(crate) limit_keys: Arc<LimitKeys>,
    pub(crate) cache_explainer: Arc<CacheExplainer>,
    pub(crate) explainer: Arc<RequestExplainer>,
    pub(crate) config_printer: Arc<ConfigPrinter>,
    pub(crate) split_commands: Arc<SplitCommands>,
    pub(crate) commands: Arc<Commands>,
    pub(crate) drains: DrainMonitor,
}

/// An operation that a node handles. `serve!` implements it.
pub(crate) trait Serve: Operation {
    fn serve(api: Arc<AdminApi>, request: Self::Request) -> ApiFuture<'static, Reply<Self>>;
}

/// Defines handlers as `Operation, ... => |api, request| result;`. The result may use `.await`.
macro_rules! serve {
    ($($($operation:ident),+ => |$api:ident, $request:pat_param| $result:expr;)+) => {$($(
        impl Serve for tidegate_admin::operations::$operation {
            fn serve(
                $api: Arc<AdminApi>,
                $request: Self::Request,
            ) -> ApiFuture<'static, Reply<Self>> {
                Box::pin(async move { $result })
            }
        }
    )+)+};
}

serve! {
    GetStatus => |api, ()| Ok(api.status.node_status());
    GetMembers => |api, ()| Ok(api.members.member_list());
    GetRules => |api, ()| Ok(api.views.rules());
    GetBackends => |api, ()| Ok(api.views.backends());
    GetLimits => |api, ()| Ok(api.views.limits());
    GetBans => |api, ()| Ok(api.views.bans());
    GetCertificates => |api, ()| {
        api.acme_service.fetch_last_uses().await;
        Ok(api.views.certificates())
    };
    ShowCertificate => |api, name| Ok(api.explainer.show_certificate(&name).await);
    OrderCertificates => |api, order| api.commands.renewals.order_certificates(order.names).await;
    TestPeers => |api, ()| Ok(api.connectivity.probe_peers().await);
    GetOverview => |api, read_only| {
        let overviews = api.overview.subscribe_overview();
        drop(api);
        let next = next_overview(overviews).await.ok_or(Unavailable(NODE_STOPPED.to_owned()))?;
        Ok(Overview { read_only, ..Overview::clone(&next) })
    };
    GetEvents => |api, query| api.event_feed.cluster_events(&query).await.map_err(Invalid);
    GetLimitedClients => |api, filter| Ok(api.limited.select_limited_clients(&filter).await);
    ShowLimitKey => |api, request| {
        let mut usage = api.limit_keys.key_usage(&request, KeyAction::Show, KeyScope::Any).await?;
        api.limit_keys.mark_plans(&api.credentials, &request.key, &mut usage.limits).await;
        Ok(usage)
    };
    ResetLimitKey => |api, (request, scope)| {
        api.limit_keys.key_usage(&request, KeyAction::Reset, scope).await
    };
    GetApiKeys => |api, query| {
        let (store, has_usage) = (query.store.clone(), query.has_usage);
        let mut list = api.credentials.list_keys(query).await?;
        if has_usage {
            api.limit_keys.add_usage(&store, &mut list).await;
        }
        Ok(list)
    };
    AddApiKey => |api, (change, key)| {
        let receipt = api.credentials.change(change).await?;
        Ok(NewApiKey { id: KeyHash::of(key.as_bytes()).id(), key, receipt })
    };
    CreateBackup => |api, query| api.backups.poll(query).await;
    CreateInvitation => |api, ()| api.invitations.invite();
    GetTokens => |api, page| api.credentials.list_tokens(&page);
    CreateToken => |api, (change, token)| {
        Ok(NewToken { token, receipt: api.credentials.change(change).await? })
    };
    SetApiKeys, RevokeApiKeys, RemoveApiUser, ImportApiKeys, RevokeToken => |api, change| {
        api.credentials.change(change).await
    };
    Explain => |api, request| api.explainer.explain(request).await;
    ExplainCache => |api, (query, all_nodes)| {
        api.cache_explainer.explain_cache(query, all_nodes).await
    };
    GetConnections, KillConnections => |api, (operation, all_nodes)| {
        api.connections.record_kill(&operation, all_nodes)?;
        match all_nodes {
            false => api.connections.run_connection_operation(&operation, usize::MAX).await,
            true => api.connections.run_connection_operation_on_all_nodes(operation).await,
        }
    };
    GetConfig => |api, query| Arc::clone(&api.config_printer).running_config(query).await;
    Reload => |api, is_explicit| {
        // As on SIGHUP, reopen the log even if the reload fails, because it may have been rotated.
        api.processes.reopen_access_log();
        let trigger = if is_explicit { Trigger::Requested } else { Trigger::Automatic };
        Ok(ReloadStarted { reload: api.requests.request_reload(trigger).map_err(Conflict)? })
    };
    Upgrade => |api, timeout| api.requests.request_upgrade(timeout).await.map_err(Conflict);
    Leave => |api, ()| {
        api.requests.request_leave();
        Ok(Leaving { leaving: true })
    };
    TestWebhooks => |api, ()| Ok(Done { done: api.notifier.send_samples().await.map_err(Conflict)? });
    GetDrainStatus => |api, selector| api.drains.cluster_status(&selector).await;
    GetSplits => |api, route| api.split_commands.list_splits(route.as_deref());
    SetSplit => |api, request| Ok(Done { done: api.split_commands.set_split(&request).await? });
    CheckSplit => |api, request| api.split_commands.check_split(&request).await;
    GetSplitStatus => |api, request| api.split_commands.split_status(&request).await;
    CutSplit => |api, request| Ok(Done { done: api.split_commands.cut_split(&request).await? });
    PurgeCache => |api, purges| Ok(api.purge_service.purge(purges).await);
    Tail => |api, request| {
        let service = Arc::clone(&api.tail_service);
        drop(api);
        service.poll_tail(request, TailScope::Cluster).await
    };
    SetMaintenance => |api, request| {
        Ok(Done { done: api.maintenance_control.set_maintenance(request).await? })
    };
    RotateKeys => |api, ()| {
        Ok(Done { done: Arc::clone(&api.key_rotation).rotate().await.map_err(Conflict)? })
    };
    GetFloatingIps => |api, ()| Ok(api.floating_ips.view());
    MoveFloatingIp => |api, request| {
        let done = api.floating_ips.move_address(&api.node, request.address, request.node).await?;
        Ok(Done { done })
    };
    GetConfigHistory => |api, ()| {
        Ok(api.shared_config.as_deref().ok_or_else(not_enabled)?.config_history())
    };
    GetConfigDiff => |api, query| {
        api.replicator.clone().ok_or_else(not_enabled)?.diff_revisions(query).await
    };
    ApplyConfig, RollBackConfig => |api, (change, options, message)| {
        let replicator = api.replicator.clone().ok_or_else(not_enabled)?;
        replicator.change_shared_config(change, options, message).await
    };
    Ban, Unban, DrainBackend, UndrainBackend, AddBackend, RemoveBackend, SetBackendWeight,
    ForgetNode, RenewCertificate, DeleteCertificate => |api, command| {
        Ok(Done { done: api.commands.run_command(command).await? })
    };
}
