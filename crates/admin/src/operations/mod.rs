//! The JSON operations of the admin API. The router, the client and the OpenAPI file follow these
//! declarations, and the node does not compile until it has a handler for each.

mod declare;

use std::net::IpAddr;
use std::time::Duration;

use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tidegate_http::cache::Purge;

use self::declare::operations;
pub use self::declare::{Effect, Handler, Input, Operation, Reply, Spec};
use crate::api::backup::{BackupProgress, BackupQuery};
use crate::api::certificates::names::{MAX_ORDER_BYTES, NameReport, OrderRequest, OrderedNames};
use crate::api::commands::{
    BackendId, BackendSelector, Command, CommandError, CommandKind, parse_body,
    parse_certificate_name,
};
use crate::api::connections::{ConnectionFilter, ConnectionOperation, ConnectionQuery};
use crate::api::credentials::{
    self, ApiKeyList, ApiKeyQuery, ApiKeyRequest, ImportKeysRequest, Issuance, NewApiKey, NewToken,
    Page, RemoveUserRequest, RevokeKeysRequest, RevokeTokenRequest, SetKeysRequest, StoreChange,
    StoreReceipt, TokenList, TokenRequest, TokenRole,
};
use crate::api::drain_status::DrainStatus;
use crate::api::event_query::EventQuery;
use crate::api::explain::{self, ExplainRequest, RequestExplanation};
use crate::api::explain_query::ExplainQuery;
use crate::api::invitations::Invitation;
use crate::api::key_usage::{self, KeyRequest, KeyScope, KeyUsage};
use crate::api::limited_clients::{ClientFilter, LimitedClients};
use crate::api::purge::{self, PurgeResult};
use crate::api::running_config::ConfigQuery;
use crate::api::shared_config::{
    self, ApplyOutcome, ApplyReport, ChangeRequest, ConfigChange, ConfigDiff, ConfigHistory,
    DiffQuery,
};
use crate::api::splits::{SplitProgress, SplitRequest, Splits};
use crate::api::tail::{TailBatch, TailRequest};
use crate::api::upgrade;
use crate::api_types::{
    Backends, Bans, Certificates, Events, FloatingIps, Limits, Members, NodeResponses, PeerLinks,
    Rules, Status, Upgraded,
};
use crate::overview::Overview;
use crate::server::response::{HttpResponse, json, respond};

operations! {
    views {
        /// Get the node status
        GetStatus -> Status: "/api/v1/status" as Status;
        /// List cluster members
        GetMembers -> Members: "/api/v1/members" as Members;
        /// List rules and their traffic
        GetRules -> Rules: "/api/v1/rules" as Rules;
        /// List backends and their health
        GetBackends -> Backends: "/api/v1/backends" as Backends;
        /// List rate limits
        GetLimits -> Limits: "/api/v1/limits" as Limits;
        /// List active bans
        GetBans -> Bans: "/api/v1/bans" as Bans;
        /// List the floating IPs and their holders
        GetFloatingIps -> FloatingIps: "/api/v1/ips" as Ips;
        /// List the certificates from files and from ACME
        GetCertificates -> Certificates: "/api/v1/certificates" as Certificates;
    }

    /// Test UDP and TCP connectivity with every peer
    TestPeers(()) -> PeerLinks: Read "/api/v1/peers" { schema: "Peers" } |_| Ok(());

    /// Get a summary of the whole cluster
    GetOverview(Option<String>) -> Overview: Read "/api/v1/overview" {}
        |input| Ok(input.read_only.map(|rejection| rejection.message().to_owned()));

    /// List the events of all nodes
    GetEvents(EventQuery) -> Events: Read "/api/v1/events" {}
        |input| EventQuery::parse(input.query, input.headers).map_err(CommandError::Invalid);

    /// List clients that limits reject or delay
    GetLimitedClients(ClientFilter) -> LimitedClients: Read "/api/v1/limits/clients" {}
        |input| ClientFilter::parse(input.query);

    /// Show the usage of a rate limit key across the cluster
    ShowLimitKey(KeyRequest) -> KeyUsage: Lookup "/api/v1/limits/show"
        { body: Some("KeyRequest"), max_bytes: key_usage::MAX_BODY_BYTES }
        |input| KeyRequest::from_body(input.body);

    /// Restore the full quota of a rate limit key on all nodes
    ResetLimitKey((KeyRequest, KeyScope)) -> KeyUsage: Change "/api/v1/limits/reset"
        { body: Some("KeyRequest"), max_bytes: key_usage::MAX_BODY_BYTES }
        |input| Ok((KeyRequest::from_body(input.body)?, reset_scope(input.role)));

    /// List the API keys of a store
    GetApiKeys(ApiKeyQuery) -> ApiKeyList: Read "/api/v1/api-keys" {}
        |input| ApiKeyQuery::parse(input.query);

    /// Create an API key on all nodes
    AddApiKey(Issuance) -> NewApiKey: Change "/api/v1/api-keys"
        { body: Some("ApiKeyRequest"), max_bytes: credentials::MAX_BODY_BYTES }
        |input| ApiKeyRequest::parse_add(input.query, input.body);

    /// Change the claims of a user, or the expiry time of keys
    SetApiKeys(StoreChange) -> StoreReceipt: Change "/api/v1/api-keys/set"
        { body: Some("SetKeysRequest"), max_bytes: credentials::MAX_BODY_BYTES }
        |input| SetKeysRequest::parse(input.query, input.body);

    /// Revoke one API key or all keys of a user
    RevokeApiKeys(StoreChange) -> StoreReceipt: Change "/api/v1/api-keys/revoke"
        { body: Some("RevokeKeysRequest") }
        |input| RevokeKeysRequest::parse(input.query, input.body);

    /// Revoke all keys of a user, and clear the user's claims
    RemoveApiUser(StoreChange) -> StoreReceipt: Change "/api/v1/api-keys/remove"
        { body: Some("RemoveUserRequest") }
        |input| RemoveUserRequest::parse(input.query, input.body);

    /// Add existing API keys by their hashes
    ImportApiKeys(StoreChange) -> StoreReceipt: Change "/api/v1/api-keys/import"
        { body: Some("ImportKeysRequest"), max_bytes: credentials::MAX_IMPORT_BYTES }
        |input| ImportKeysRequest::parse(input.query, input.body);

    /// List the admin tokens
    GetTokens(Page) -> TokenList: Read "/api/v1/tokens" {}
        |input| Page::parse(input.query, &["after", "limit"]);

    /// Create an admin token on all nodes
    CreateToken(Issuance) -> NewToken: Change "/api/v1/tokens"
        { body: Some("TokenRequest") }
        |input| TokenRequest::parse(input.query, input.body);

    /// Revoke an admin token on all nodes
    RevokeToken(StoreChange) -> StoreReceipt: Change "/api/v1/tokens/revoke"
        { body: Some("RevokeTokenRequest") }
        |input| RevokeTokenRequest::parse(input.query, input.body);

    /// Show how a request would be handled, without sending it
    Explain(ExplainRequest) -> RequestExplanation: Lookup "/api/v1/explain"
        { body: Some("ExplainRequest"), max_bytes: explain::MAX_BODY_BYTES }
        |input| ExplainRequest::from_body(input.body);

    /// Show whether a URL is cached and, if not, why
    ExplainCache(Scoped<ExplainQuery>) -> Box<RawValue>: Read "/api/v1/cache/explain"
        { schema: "CacheExplanation" }
        |input| scoped(input, ExplainQuery::parse(input.query)?);

    /// Remove responses from the HTTP cache on all nodes
    PurgeCache(Vec<Purge>) -> NodeResponses<PurgeResult>: Change "/api/v1/cache/purge"
        { body: Some("PurgeRequest"), max_bytes: purge::MAX_BODY_BYTES, schema: "PurgedByNode" }
        |input| purge::parse_purges(input.body);

    /// List live connections
    GetConnections(Scoped<ConnectionOperation>) -> Box<RawValue>: Read "/api/v1/connections"
        { schema: "Connections" }
        |input| scoped(input, ConnectionOperation::List(ConnectionQuery::parse(input.query)?));

    /// Reset matching connections
    KillConnections(Scoped<ConnectionOperation>) -> Box<RawValue>: Change "/api/v1/connections/kill"
        { body: Some("KillRequest"), schema: "Killed" }
        |input| scoped(input, ConnectionOperation::Kill(ConnectionFilter::from_body(input.body)?));

    /// Follow the completed requests and connections of all nodes
    Tail(TailRequest) -> TailBatch: Lookup "/api/v1/tail"
        { body: Some("TailRequest") }
        |input| TailRequest::from_body(input.body);

    /// Get the running configuration
    GetConfig(ConfigQuery) -> String: Read "/api/v1/config" { schema: "Config" }
        |input| ConfigQuery::parse(input.query), config_response;

    /// Validate a bundle on all nodes and activate it everywhere
    ApplyConfig(ChangeRequest) -> ApplyReport: Reconfigure "/api/v1/config/apply"
        { body: Some("Bundle"), max_bytes: shared_config::MAX_BODY_BYTES }
        |input| ConfigChange::parse(input.query, Some(input.body)), report_response;

    /// Apply the bundle of an earlier revision
    RollBackConfig(ChangeRequest) -> ApplyReport:
        Reconfigure "/api/v1/config/rollback" {}
        |input| ConfigChange::parse(input.query, None), report_response;

    /// List the recent revisions
    GetConfigHistory(()) -> ConfigHistory: Read "/api/v1/config/history" {} |_| Ok(());

    /// Compare two revisions
    GetConfigDiff(DiffQuery) -> ConfigDiff: Read "/api/v1/config/diff" {}
        |input| DiffQuery::parse(input.query);

    /// Reload the configuration of this node
    Reload(bool) -> ReloadStarted: Change "/api/v1/reload" { status: StatusCode::ACCEPTED }
        |input| is_explicit_reload(input.query.get("explicit"));

    /// Replace the running binary of this node
    Upgrade(Duration) -> Upgraded: Replace "/api/v1/upgrade" {}
        |input| upgrade::timeout_from_query(input.query);

    /// Leave the cluster and shut down gracefully
    Leave(()) -> Leaving: Change "/api/v1/leave" { status: StatusCode::ACCEPTED } |_| Ok(());

    /// Start or end the maintenance of a node
    SetMaintenance(MaintenanceRequest) -> Done: Change "/api/v1/maintenance"
        { body: Some("MaintenanceRequest") }
        |input| parse_body(input.body);

    /// Send a sample message to each webhook of this node
    TestWebhooks(()) -> Done: Change "/api/v1/notify/test" {}
        |_| Ok(());

    /// Replace the gossip key on all nodes
    RotateKeys(()) -> Done: Change "/api/v1/keys/rotate" {}
        |_| Ok(());

    /// Move a floating IP to another node
    MoveFloatingIp(MoveIpRequest) -> Done: Change "/api/v1/ips/move" { body: Some("MoveIpRequest") }
        |input| parse_body(input.body);

    /// Ban a client on all nodes
    Ban(Command) -> Done: Change "/api/v1/bans" { body: Some("BanRequest") }
        |input| CommandKind::Ban.parse_command(input.body);

    /// Lift a ban on all nodes
    Unban(Command) -> Done: Change "/api/v1/bans/lift" { body: Some("UnbanRequest") }
        |input| CommandKind::Unban.parse_command(input.body);

    /// Drain a backend on all nodes
    DrainBackend(Command) -> Done: Change "/api/v1/backends/drain" { body: Some("DrainRequest") }
        |input| CommandKind::Drain.parse_command(input.body);

    /// Show what a drained backend still serves on all nodes
    GetDrainStatus(BackendSelector<BackendId>) -> DrainStatus:
        Lookup "/api/v1/backends/drain/status" { body: Some("UndrainRequest") }
        |input| BackendSelector::from_body(input.body);

    /// Return a drained backend to service on all nodes
    UndrainBackend(Command) -> Done: Change "/api/v1/backends/undrain"
        { body: Some("UndrainRequest") }
        |input| CommandKind::Undrain.parse_command(input.body);

    /// Add a backend on all nodes
    AddBackend(Command) -> Done: Change "/api/v1/backends/add" { body: Some("AddRequest") }
        |input| CommandKind::Add.parse_command(input.body);

    /// Remove a backend on all nodes
    RemoveBackend(Command) -> Done: Change "/api/v1/backends/remove" { body: Some("RemoveRequest") }
        |input| CommandKind::Remove.parse_command(input.body);

    /// Change the weight of a backend on all nodes
    SetBackendWeight(Command) -> Done: Change "/api/v1/backends/weight"
        { body: Some("WeightRequest") }
        |input| CommandKind::SetWeight.parse_command(input.body);

    /// List the group weights of routes
    GetSplits(Option<String>) -> Splits: Read "/api/v1/splits" {}
        |input| input.query.reject_unknown(&["route"])
            .map(|()| input.query.get("route").map(str::to_owned));

    /// Change the group weights of a route on all nodes
    SetSplit(SplitRequest) -> Done: Change "/api/v1/splits" { body: Some("SplitRequest") }
        |input| SplitRequest::from_body(input.body);

    /// Run the health checks of the groups that a split would give more traffic, on all nodes
    CheckSplit(SplitRequest) -> SplitProgress: Lookup "/api/v1/splits/check"
        { body: Some("SplitRequest") }
        |input| SplitRequest::from_body(input.body);

    /// Show what the groups to which a split gives weight 0 still serve on all nodes
    GetSplitStatus(SplitRequest) -> SplitProgress: Lookup "/api/v1/splits/status"
        { body: Some("SplitRequest") }
        |input| SplitRequest::from_body(input.body);

    /// Close the connections of the groups to which a split gives weight 0, on all nodes
    CutSplit(SplitRequest) -> Done: Change "/api/v1/splits/cut" { body: Some("SplitRequest") }
        |input| SplitRequest::from_body(input.body);

    /// Create a token with which one new host can join the cluster
    CreateInvitation(()) -> Invitation: Change "/api/v1/invitations" {}
        |_| Ok(());

    /// Write a backup into the state directory of this node
    CreateBackup(BackupQuery) -> BackupProgress: Change "/api/v1/backup" {}
        |input| input.query.reject_unknown(&["id", "stored"]).map(|()| BackupQuery {
            id: input.query.get("id").map(str::to_owned),
            is_stored: input.query.get("stored") == Some("true"),
        });

    /// Make the cluster stop expecting a node that is gone
    ForgetNode(Command) -> Done: Change "/api/v1/members/forget" { body: Some("ForgetRequest") }
        |input| CommandKind::Forget.parse_command(input.body);

    /// Show whether a name has a valid certificate and, if not, why
    ShowCertificate(String) -> NameReport: Lookup "/api/v1/certificates/show"
        { body: Some("RenewRequest") }
        |input| parse_certificate_name(input.body);

    /// Order on-demand certificates ahead of the first visitor
    OrderCertificates(OrderRequest) -> OrderedNames: Change "/api/v1/certificates/order"
        { body: Some("OrderRequest"), max_bytes: MAX_ORDER_BYTES }
        |input| OrderRequest::from_body(input.body);

    /// Renew an ACME certificate now
    RenewCertificate(Command) -> Done: Change "/api/v1/certificates/renew"
        { body: Some("RenewRequest") }
        |input| CommandKind::Renew.parse_command(input.body);

    /// Delete an on-demand certificate or a fallback on all nodes
    DeleteCertificate(Command) -> Done: Change "/api/v1/certificates/delete"
        { body: Some("DeleteCertificateRequest") }
        |input| CommandKind::DeleteCertificate.parse_command(input.body);
}

type Parser<T> = fn(&Input<'_>) -> Result<T, CommandError>;

/// A request, and whether it has `nodes=all`.
pub type Scoped<T> = (T, bool);

/// The result of a command.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Done {
    /// A description of its effect.
    pub done: String,
}

fn is_explicit_reload(parameter: Option<&str>) -> Result<bool, CommandError> {
    let invalid = |_| CommandError::Invalid("`explicit` must be `true` or `false`".to_owned());
    parameter.map_or(Ok(true), str::parse).map_err(invalid)
}

/// The response to [`Reload`].
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReloadStarted {
    /// The value that `config.reloads` in the status has once the current file has been read.
    pub reload: u64,
}

/// The response to [`Leave`].
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Leaving {
    /// Always true.
    pub leaving: bool,
}

/// The body of [`SetMaintenance`].
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MaintenanceRequest {
    /// True starts the maintenance, and false ends it.
    pub enabled: bool,
    /// The name of a running node. The default is the node that receives the request.
    pub node: Option<String>,
    /// Whether to proceed even if no other node is ready.
    #[serde(default)]
    pub force: bool,
}

/// The body of [`MoveFloatingIp`].
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MoveIpRequest {
    /// The floating IP.
    pub address: IpAddr,
    /// The next holder's name.
    pub node: String,
}

impl CommandKind {
    /// The request path for this kind of command.
    pub fn path(self) -> &'static str {
        match self {
            CommandKind::Ban => Ban::PATH,
            CommandKind::Unban => Unban::PATH,
            CommandKind::Drain => DrainBackend::PATH,
            CommandKind::Undrain => UndrainBackend::PATH,
            CommandKind::Add => AddBackend::PATH,
            CommandKind::Remove => RemoveBackend::PATH,
            CommandKind::SetWeight => SetBackendWeight::PATH,
            CommandKind::Forget => ForgetNode::PATH,
            CommandKind::Renew => RenewCertificate::PATH,
            CommandKind::DeleteCertificate => DeleteCertificate::PATH,
        }
    }
}

/// The buckets that a token with `role` may reset.
fn reset_scope(role: &TokenRole) -> KeyScope {
    if *role == TokenRole::Admin { KeyScope::Any } else { KeyScope::OneClient }
}

fn scoped<T>(input: &Input<'_>, request: T) -> Result<Scoped<T>, CommandError> {
    Ok((request, input.query.all_nodes()?))
}

/// Returns the configuration `text` with the content type of the requested format. The handler has
/// already encoded it, because encoding can take too long for the control thread.
fn config_response(input: &Input<'_>, text: String) -> HttpResponse {
    let is_yaml = input.query.get("format") == Some("yaml");
    respond(StatusCode::OK, if is_yaml { "application/yaml" } else { "application/json" }, text)
}

fn report_response(_: &Input<'_>, report: ApplyReport) -> HttpResponse {
    let has_failed = report.outcome == ApplyOutcome::Failed;
    json(if has_failed { StatusCode::CONFLICT } else { StatusCode::OK }, &report)
}
