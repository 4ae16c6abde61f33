//! The documented items of `tidegate::proxy` in 2e5edc43.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::num::NonZeroU32;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::*;

const _: () = { use tidegate::{BalanceError, Balancer, BalancerBuilder, Served, StartError}; };
const _: () = { use tidegate::proxy::{AccessLog, AccessLogFormat, AccessLogOutput, AccessLogPlan, Activity, BalanceError, Balancer, BalancerBuilder, ConnectionFilter, ConnectionId, ConnectionIdError, ConnectionOrder, Hidden, HttpFault, Level, LiveConnection, MOST_ROWS, Outcome, Phase, PhaseHistogram, Protocol, Reason, Rule, RuleCounts, RulePlan, RuleStats, RuleTls, Served, Side, Snapshot, StartError, SurveyAim, Surveyed, Workers}; };
const _: () = { use tidegate::proxy::access_log::{AccessLog}; };
const _: () = { use tidegate::proxy::auth_plan::{AuthMethod, AuthPlan, ForwardPlan, UserFile}; };
const _: () = { use tidegate::proxy::balancer::{BalanceError, Balancer, BalancerBuilder, Served, StartError}; };
const _: () = { use tidegate::proxy::http_plan::{CookiePlan, Group, HeaderEdits, HttpOptions, HttpPlan, PathMatch, RouteAction, RouteMatch, RoutePlan, StickyPlan}; };
const _: () = { use tidegate::proxy::plan::{AccessLogFormat, AccessLogOutput, AccessLogPlan, RulePlan}; };
const _: () = {
    fn open(a: &proxy::AccessLogPlan) { let _: std::io::Result<Arc<proxy::AccessLog>> = proxy::AccessLog::open(a); }
    fn plan(a: &proxy::AccessLog) { let _: &proxy::AccessLogPlan = proxy::AccessLog::plan(a); }
    fn reopen(a: &proxy::AccessLog) { let _: () = proxy::AccessLog::reopen(a); }
    fn dropped(a: &proxy::AccessLog) { let _: u64 = proxy::AccessLog::dropped(a); }
    implements!(proxy::AccessLog: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _variants(value: &proxy::AccessLogFormat) { match value {
        proxy::AccessLogFormat::Json => {}
        proxy::AccessLogFormat::Text => {}
        proxy::AccessLogFormat::Combined => {}
    } }
    implements!(proxy::AccessLogFormat: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &proxy::AccessLogOutput) { match value {
        proxy::AccessLogOutput::Stdout => {}
        proxy::AccessLogOutput::Stderr => {}
        proxy::AccessLogOutput::File(a) => { let _: PathBuf = field(a); }
    } }
    implements!(proxy::AccessLogOutput: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::AccessLogPlan { output, format }: &proxy::AccessLogPlan) {
        let _: proxy::AccessLogOutput = field(output);
        let _: proxy::AccessLogFormat = field(format);
    }
    implements!(proxy::AccessLogPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &proxy::Activity) { match value {
        proxy::Activity::Handshake => {}
        proxy::Activity::Closing => {}
        proxy::Activity::Idle => {}
        proxy::Activity::Reading => {}
        proxy::Activity::Waiting => {}
        proxy::Activity::Answering => {}
        proxy::Activity::Relaying => {}
    } }
    fn label(a: proxy::Activity) { let _: &'static str = proxy::Activity::label(a); }
    implements!(proxy::Activity: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord);
};
const _: () = {
    fn _variants(value: &proxy::BalanceError) { match value {
        proxy::BalanceError::ClientGone(a) => { let _: std::io::Error = field(a); }
        proxy::BalanceError::RateLimited { retry_after } => { let _: Duration = field(retry_after); }
        proxy::BalanceError::NotAllowed => {}
        proxy::BalanceError::NoBackend => {}
        proxy::BalanceError::Full(a) => { let _: upstream::DialError = field(a); }
        proxy::BalanceError::Connect(a) => { let _: upstream::DialError = field(a); }
        _ => {}
    } }
    implements!(proxy::BalanceError: Send + Sync + Unpin + Debug + std::error::Error + std::fmt::Display + From<upstream::DialError>);
};
const _: () = {
    fn new<B>(a: impl IntoIterator<Item = B>) where B: Into<upstream::BackendPlan> { let _: Result<proxy::Balancer, proxy::StartError> = proxy::Balancer::new(a); }
    fn builder() { let _: proxy::BalancerBuilder = proxy::Balancer::builder(); }
    fn balance<'a, C, A>(a: &'a proxy::Balancer, b: C, c: &'a str, d: &[A]) where C: Into<net::MaybeTlsStream>, A: Clone + Into<base::Endpoint> { let _: _ = proxy::Balancer::balance(a, b, c, d); }
    fn balance_to_any<'a, C>(a: &'a proxy::Balancer, b: C, c: &'a str) where C: Into<net::MaybeTlsStream> { let _: _ = proxy::Balancer::balance_to_any(a, b, c); }
    async fn first_checks(a: &proxy::Balancer) { let _: () = proxy::Balancer::first_checks(a).await; }
    fn backends(a: &proxy::Balancer) { let _: Vec<upstream::BackendStatus> = proxy::Balancer::backends(a); }
    implements!(proxy::Balancer: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn name(a: proxy::BalancerBuilder, b: &str) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::name(a, b); }
    fn backend(a: proxy::BalancerBuilder, b: impl Into<upstream::BackendPlan>) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::backend(a, b); }
    fn backends<B: Into<upstream::BackendPlan>>(a: proxy::BalancerBuilder, b: impl IntoIterator<Item = B>) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::backends(a, b); }
    fn policy(a: proxy::BalancerBuilder, b: balance::Policy) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::policy(a, b); }
    fn health_check(a: proxy::BalancerBuilder, b: health::CheckPlan) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::health_check(a, b); }
    fn outlier(a: proxy::BalancerBuilder, b: health::OutlierPlan) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::outlier(a, b); }
    fn panic_threshold(a: proxy::BalancerBuilder, b: base::Ratio) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::panic_threshold(a, b); }
    fn connect_timeout(a: proxy::BalancerBuilder, b: Duration) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::connect_timeout(a, b); }
    fn connect_attempts(a: proxy::BalancerBuilder, b: NonZeroU32) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::connect_attempts(a, b); }
    fn backend_connection_limit(a: proxy::BalancerBuilder, b: NonZeroU32) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::backend_connection_limit(a, b); }
    fn queue(a: proxy::BalancerBuilder, b: upstream::QueuePlan) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::queue(a, b); }
    fn rate_limit(a: proxy::BalancerBuilder, b: f64, c: f64) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::rate_limit(a, b, c); }
    fn client_bandwidth(a: proxy::BalancerBuilder, b: traffic::Rates) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::client_bandwidth(a, b); }
    fn backend_bandwidth(a: proxy::BalancerBuilder, b: traffic::Rates) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::backend_bandwidth(a, b); }
    fn idle_timeout(a: proxy::BalancerBuilder, b: Duration) { let _: proxy::BalancerBuilder = proxy::BalancerBuilder::idle_timeout(a, b); }
    fn start(a: proxy::BalancerBuilder) { let _: Result<proxy::Balancer, proxy::StartError> = proxy::BalancerBuilder::start(a); }
    implements!(proxy::BalancerBuilder: Send + Sync + Unpin + Clone + Debug + Default);
};
const _: () = {
    fn _fields(proxy::ConnectionFilter { id, client, backends, rule }: &proxy::ConnectionFilter) {
        let _: Option<proxy::ConnectionId> = field(id);
        let _: Option<ipnet::IpNet> = field(client);
        let _: Option<Vec<SocketAddr>> = field(backends);
        let _: Option<base::RuleName> = field(rule);
    }
    implements!(proxy::ConnectionFilter: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = { implements!(proxy::ConnectionId: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + std::fmt::Display + FromStr); };
const _: () = { implements!(proxy::ConnectionIdError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display); };
const _: () = {
    fn _variants(value: &proxy::ConnectionOrder) { match value {
        proxy::ConnectionOrder::Bytes => {}
        proxy::ConnectionOrder::Upload => {}
        proxy::ConnectionOrder::Download => {}
        proxy::ConnectionOrder::Oldest => {}
        proxy::ConnectionOrder::Newest => {}
        proxy::ConnectionOrder::Idle => {}
    } }
    implements!(proxy::ConnectionOrder: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq + serde::Serialize + serde::de::DeserializeOwned);
};
const _: () = { fn alias(a: proxy::Hidden) { let _: _ = a; } };
const _: () = { fn alias(a: proxy::HttpFault) { let _: _ = a; } };
const _: () = {
    fn _variants(value: &proxy::Level) { match value {
        proxy::Level::Fine => {}
        proxy::Level::Notice => {}
        proxy::Level::Fault => {}
    } }
    implements!(proxy::Level: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord);
};
const _: () = {
    fn _fields(proxy::LiveConnection { id, rule, listener, client, backends, protocol, activity, age, idle, requests, up, down, tls, server_name, identity }: &proxy::LiveConnection) {
        let _: proxy::ConnectionId = field(id);
        let _: base::RuleName = field(rule);
        let _: base::ListenAddr = field(listener);
        let _: base::ClientAddr = field(client);
        let _: Vec<base::BackendAddr> = field(backends);
        let _: proxy::Protocol = field(protocol);
        let _: proxy::Activity = field(activity);
        let _: Duration = field(age);
        let _: Option<Duration> = field(idle);
        let _: Option<usize> = field(requests);
        let _: u64 = field(up);
        let _: u64 = field(down);
        let _: Option<&'static str> = field(tls);
        let _: Option<Box<str>> = field(server_name);
        let _: Option<Box<str>> = field(identity);
    }
    implements!(proxy::LiveConnection: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = { let _: usize = proxy::MOST_ROWS; };
const _: () = {
    fn _fields(proxy::Outcome { reason, side }: &proxy::Outcome) {
        let _: proxy::Reason = field(reason);
        let _: proxy::Side = field(side);
    }
    fn new(a: proxy::Reason, b: proxy::Side) { let _: proxy::Outcome = proxy::Outcome::new(a, b); }
    implements!(proxy::Outcome: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + From<&'static proxy::BalanceError> + Clone + Copy + Debug + PartialEq + Eq + From<traffic::CapReached> + From<&'static upstream::DialError> + From<&'static net::RelayEnd>);
};
const _: () = {
    fn _variants(value: &proxy::Phase) { match value {
        proxy::Phase::Handshake => {}
        proxy::Phase::Wait => {}
        proxy::Phase::Connect => {}
        proxy::Phase::Total => {}
    } }
    implements!(proxy::Phase: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &proxy::Protocol) { match value {
        proxy::Protocol::Tcp => {}
        proxy::Protocol::Http1 => {}
        proxy::Protocol::Http2 => {}
    } }
    fn label(a: proxy::Protocol) { let _: &'static str = proxy::Protocol::label(a); }
    implements!(proxy::Protocol: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &proxy::Reason) { match value {
        proxy::Reason::Ok => {}
        proxy::Reason::ClientClosed => {}
        proxy::Reason::ClientReset => {}
        proxy::Reason::ClientLost => {}
        proxy::Reason::ClientTls => {}
        proxy::Reason::Http2Flood => {}
        proxy::Reason::Http2Broken => {}
        proxy::Reason::IdleTimeout => {}
        proxy::Reason::Banned => {}
        proxy::Reason::BanCut => {}
        proxy::Reason::AccessDenied => {}
        proxy::Reason::NotAuthorized => {}
        proxy::Reason::RateLimited => {}
        proxy::Reason::ClientCap => {}
        proxy::Reason::RuleCap => {}
        proxy::Reason::ProxyUntrusted => {}
        proxy::Reason::ProxyHeader => {}
        proxy::Reason::ProxyTimeout => {}
        proxy::Reason::ClientGone => {}
        proxy::Reason::CrowdedOut => {}
        proxy::Reason::NotTls => {}
        proxy::Reason::TlsTimeout => {}
        proxy::Reason::TlsFailed => {}
        proxy::Reason::TlsIncompatible => {}
        proxy::Reason::TlsRefused => {}
        proxy::Reason::TlsNoCertificate => {}
        proxy::Reason::TlsUntrusted => {}
        proxy::Reason::TlsExpired => {}
        proxy::Reason::TlsRevoked => {}
        proxy::Reason::NoRoute => {}
        proxy::Reason::BackendTls => {}
        proxy::Reason::BackendHttp2 => {}
        proxy::Reason::NoBackend => {}
        proxy::Reason::CircuitOpen => {}
        proxy::Reason::MaxRequests => {}
        proxy::Reason::BackendFull => {}
        proxy::Reason::QueueFull => {}
        proxy::Reason::QueueTimeout => {}
        proxy::Reason::ConnectFailed => {}
        proxy::Reason::NoLocalPort => {}
        proxy::Reason::ConnectTimeout => {}
        proxy::Reason::UpstreamClosed => {}
        proxy::Reason::UpstreamReset => {}
        proxy::Reason::UpstreamLost => {}
        proxy::Reason::UpstreamTls => {}
        proxy::Reason::AnswerTruncated => {}
        proxy::Reason::RequestTimeout => {}
        proxy::Reason::GrpcTimeout => {}
        proxy::Reason::DownCut => {}
        proxy::Reason::DrainCut => {}
        proxy::Reason::KillCut => {}
        proxy::Reason::ShutdownCut => {}
        proxy::Reason::Panic => {}
        proxy::Reason::MemoryLimit => {}
        proxy::Reason::MemoryCut => {}
    } }
    fn _all() { let _: &[proxy::Reason] = proxy::Reason::ALL; }
    fn label(a: proxy::Reason) { let _: &'static str = proxy::Reason::label(a); }
    fn level(a: proxy::Reason) { let _: proxy::Level = proxy::Reason::level(a); }
    implements!(proxy::Reason: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::Rule { plan, pool, access, caps, limiter, client_pacers, tls, authorization, http, stats }: &proxy::Rule) {
        let _: proxy::RulePlan = field(plan);
        let _: Arc<upstream::Pool> = field(pool);
        let _: traffic::Access = field(access);
        let _: Option<Arc<traffic::ConnectionCaps>> = field(caps);
        let _: _ = field(limiter);
        let _: Option<Arc<traffic::ClientPacers>> = field(client_pacers);
        let _: Option<Arc<proxy::RuleTls>> = field(tls);
        let _: Option<Arc<traffic::Authorization>> = field(authorization);
        let _: _ = field(http);
        let _: Arc<proxy::RuleStats> = field(stats);
    }
    fn pools(a: &proxy::Rule) { let _: _ = proxy::Rule::pools(a); }
    fn authorities(a: &proxy::Rule) { let _: _ = proxy::Rule::authorities(a); }
    implements!(proxy::Rule: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(proxy::RuleCounts { connections, active, outcomes, bytes_up, bytes_down, phases }: &proxy::RuleCounts) {
        let _: u64 = field(connections);
        let _: u64 = field(active);
        let _: Vec<(&'static str, u64)> = field(outcomes);
        let _: u64 = field(bytes_up);
        let _: u64 = field(bytes_down);
        let _: Vec<base::PhaseHistogram> = field(phases);
    }
    implements!(proxy::RuleCounts: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq);
};
const _: () = {
    fn _fields(proxy::RulePlan { name, listen, pool, idle_timeout, rate_limit, caps, bandwidth, access, proxy_from, tls, authorization, http }: &proxy::RulePlan) {
        let _: base::RuleName = field(name);
        let _: Vec<SocketAddr> = field(listen);
        let _: upstream::PoolPlan = field(pool);
        let _: Duration = field(idle_timeout);
        let _: Option<traffic::LimitPlan> = field(rate_limit);
        let _: traffic::CapsPlan = field(caps);
        let _: traffic::BandwidthPlan = field(bandwidth);
        let _: traffic::AccessPlan = field(access);
        let _: Option<Vec<ipnet::IpNet>> = field(proxy_from);
        let _: Option<net::tls::TlsPlan> = field(tls);
        let _: Option<traffic::AuthorizationPlan> = field(authorization);
        let _: Option<proxy::http_plan::HttpPlan> = field(http);
    }
    implements!(proxy::RulePlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn counts(a: &proxy::RuleStats) { let _: proxy::RuleCounts = proxy::RuleStats::counts(a); }
    fn request_phases(a: &proxy::RuleStats) { let _: Vec<base::PhaseHistogram> = proxy::RuleStats::request_phases(a); }
    fn http2(a: &proxy::RuleStats) { let _: u64 = proxy::RuleStats::http2(a); }
    fn retries(a: &proxy::RuleStats) { let _: [(&'static str, u64); 3] = proxy::RuleStats::retries(a); }
    implements!(proxy::RuleStats: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn _fields(proxy::RuleTls { terminator, handshake_timeout, routes }: &proxy::RuleTls) {
        let _: Option<net::tls::Terminator> = field(terminator);
        let _: Duration = field(handshake_timeout);
        let _: Vec<net::tls::TlsRoute> = field(routes);
    }
    fn new(a: &net::tls::TlsPlan) { let _: Result<proxy::RuleTls, net::tls::SetupError> = proxy::RuleTls::new(a, hidden()); }
    implements!(proxy::RuleTls: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(proxy::Served { backend, attempts, queued, connect, bytes_up, bytes_down, outcome, .. }: &proxy::Served) {
        let _: SocketAddr = field(backend);
        let _: u32 = field(attempts);
        let _: Duration = field(queued);
        let _: Duration = field(connect);
        let _: u64 = field(bytes_up);
        let _: u64 = field(bytes_down);
        let _: proxy::Outcome = field(outcome);
    }
    implements!(proxy::Served: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn _variants(value: &proxy::Side) { match value {
        proxy::Side::Client => {}
        proxy::Side::Proxy => {}
        proxy::Side::Upstream => {}
    } }
    fn label(a: proxy::Side) { let _: &'static str = proxy::Side::label(a); }
    implements!(proxy::Side: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + From<net::Side>);
};
const _: () = {
    fn _fields(proxy::Snapshot { rules, by_listener, tcp, access_log, bans }: &proxy::Snapshot) {
        let _: Vec<Arc<proxy::Rule>> = field(rules);
        let _: HashMap<base::ListenAddr, Arc<proxy::Rule>> = field(by_listener);
        let _: net::TcpOptions = field(tcp);
        let _: Option<Arc<proxy::AccessLog>> = field(access_log);
        let _: base::View<traffic::Bans> = field(bans);
    }
    fn empty() { let _: proxy::Snapshot = proxy::Snapshot::empty(); }
    fn new(a: Vec<Arc<proxy::Rule>>, b: net::TcpOptions, c: Option<Arc<proxy::AccessLog>>) { let _: proxy::Snapshot = proxy::Snapshot::new(a, b, c); }
    fn successor(a: &proxy::Snapshot, b: &Arc<proxy::Rule>, c: base::ListenAddr) { let _: Option<&Arc<proxy::Rule>> = proxy::Snapshot::successor(a, b, c); }
    fn abandons_clients(a: &proxy::Snapshot, b: &proxy::Snapshot) { let _: bool = proxy::Snapshot::abandons_clients(a, b); }
    fn rule(a: &proxy::Snapshot, b: &base::RuleName) { let _: Option<&Arc<proxy::Rule>> = proxy::Snapshot::rule(a, b); }
    implements!(proxy::Snapshot: Send + Sync + Unpin + Debug + Default);
};
const _: () = {
    fn _variants(value: &proxy::StartError) { match value {
        proxy::StartError::NoRuntime => {}
        proxy::StartError::NoBackend => {}
        proxy::StartError::Twice(a) => { let _: base::Endpoint = field(a); }
        proxy::StartError::NoPort(a) => { let _: base::Endpoint = field(a); }
        proxy::StartError::NoQuota { rate, burst } => { let _: f64 = field(rate); let _: f64 = field(burst); }
        proxy::StartError::Resolver(a) => { let _: net::ResolveError = field(a); }
        _ => {}
    } }
    implements!(proxy::StartError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + std::error::Error + std::fmt::Display + From<net::ResolveError>);
};
const _: () = {
    fn _variants(value: &proxy::SurveyAim) { match value {
        proxy::SurveyAim::List(a, b) => { let _: proxy::ConnectionOrder = field(a); let _: usize = field(b); }
        proxy::SurveyAim::Kill => {}
    } }
    implements!(proxy::SurveyAim: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::Surveyed { matched, unasked, connections }: &proxy::Surveyed) {
        let _: u64 = field(matched);
        let _: u64 = field(unasked);
        let _: Vec<proxy::LiveConnection> = field(connections);
    }
    implements!(proxy::Surveyed: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn start(a: usize, b: base::View<proxy::Snapshot>, c: base::DrainWatch) { let _: std::io::Result<proxy::Workers> = proxy::Workers::start(a, b, c); }
    fn count(a: &proxy::Workers) { let _: usize = proxy::Workers::count(a); }
    fn listen(a: &proxy::Workers, b: base::ListenAddr, c: Vec<TcpListener>) { let _: () = proxy::Workers::listen(a, b, c); }
    fn reloaded(a: &proxy::Workers) { let _: () = proxy::Workers::reloaded(a); }
    fn recheck_clients(a: &proxy::Workers) { let _: () = proxy::Workers::recheck_clients(a); }
    fn unlisten(a: &proxy::Workers, b: base::ListenAddr) { let _: () = proxy::Workers::unlisten(a, b); }
    async fn unlisten_all(a: &proxy::Workers) { let _: () = proxy::Workers::unlisten_all(a).await; }
    async fn settled(a: &proxy::Workers) { let _: () = proxy::Workers::settled(a).await; }
    async fn answer(a: &proxy::Workers) { let _: bool = proxy::Workers::answer(a).await; }
    fn live(a: &proxy::Workers) { let _: u64 = proxy::Workers::live(a); }
    async fn idle(a: &proxy::Workers) { let _: () = proxy::Workers::idle(a).await; }
    fn cut(a: &proxy::Workers) { let _: () = proxy::Workers::cut(a); }
    fn cut_banned(a: &proxy::Workers, b: &traffic::Bans) { let _: usize = proxy::Workers::cut_banned(a, b); }
    fn check_cuts(a: &proxy::Workers) { let _: () = proxy::Workers::check_cuts(a); }
    async fn survey(a: &proxy::Workers, b: proxy::ConnectionFilter, c: proxy::SurveyAim) { let _: proxy::Surveyed = proxy::Workers::survey(a, b, c).await; }
    fn accept_pauses(a: &proxy::Workers) { let _: Vec<(&'static str, u64)> = proxy::Workers::accept_pauses(a); }
    implements!(proxy::Workers: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _variants(value: &proxy::auth_plan::AuthMethod) { match value {
        proxy::auth_plan::AuthMethod::Basic { realm, file } => { let _: String = field(realm); let _: Arc<proxy::auth_plan::UserFile> = field(file); }
        proxy::auth_plan::AuthMethod::Forward(a) => { let _: Box<proxy::auth_plan::ForwardPlan> = field(a); }
    } }
    implements!(proxy::auth_plan::AuthMethod: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(proxy::auth_plan::AuthPlan { by, allow_preflight, hide_credentials }: &proxy::auth_plan::AuthPlan) {
        let _: proxy::auth_plan::AuthMethod = field(by);
        let _: bool = field(allow_preflight);
        let _: bool = field(hide_credentials);
    }
    fn backend_headers(a: &proxy::auth_plan::AuthPlan) { let _: &[String] = proxy::auth_plan::AuthPlan::backend_headers(a); }
    implements!(proxy::auth_plan::AuthPlan: Send + Sync + Unpin + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::auth_plan::ForwardPlan { pool, host, target, timeout, backend_headers, client_headers, user_header }: &proxy::auth_plan::ForwardPlan) {
        let _: upstream::PoolPlan = field(pool);
        let _: String = field(host);
        let _: String = field(target);
        let _: Duration = field(timeout);
        let _: Vec<String> = field(backend_headers);
        let _: Vec<String> = field(client_headers);
        let _: Option<String> = field(user_header);
    }
    implements!(proxy::auth_plan::ForwardPlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(proxy::auth_plan::UserFile { path, users }: &proxy::auth_plan::UserFile) {
        let _: PathBuf = field(path);
        let _: _ = field(users);
    }
    implements!(proxy::auth_plan::UserFile: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::http_plan::CookiePlan { name, ttl, path, domain, secure, same_site }: &proxy::http_plan::CookiePlan) {
        let _: String = field(name);
        let _: Duration = field(ttl);
        let _: String = field(path);
        let _: Option<String> = field(domain);
        let _: Option<bool> = field(secure);
        let _: _ = field(same_site);
    }
    implements!(proxy::http_plan::CookiePlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::http_plan::Group { weight, pool }: &proxy::http_plan::Group) {
        let _: u32 = field(weight);
        let _: upstream::PoolPlan = field(pool);
    }
    implements!(proxy::http_plan::Group: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(proxy::http_plan::HeaderEdits { set, add, remove }: &proxy::http_plan::HeaderEdits) {
        let _: Vec<(String, String)> = field(set);
        let _: Vec<(String, String)> = field(add);
        let _: Vec<String> = field(remove);
    }
    implements!(proxy::http_plan::HeaderEdits: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _fields(proxy::http_plan::HttpOptions { normalize_path, reuse_backends, max_body, max_header, header_timeout, request_timeout, first_byte_timeout, keep_alive, max_streams, allow_methods, error_pages, disclosure, retries, compression, sticky, auth, reserved_headers }: &proxy::http_plan::HttpOptions) {
        let _: bool = field(normalize_path);
        let _: bool = field(reuse_backends);
        let _: Option<u64> = field(max_body);
        let _: usize = field(max_header);
        let _: Duration = field(header_timeout);
        let _: Duration = field(request_timeout);
        let _: Duration = field(first_byte_timeout);
        let _: Duration = field(keep_alive);
        let _: u32 = field(max_streams);
        let _: Vec<String> = field(allow_methods);
        let _: _ = field(error_pages);
        let _: _ = field(disclosure);
        let _: _ = field(retries);
        let _: _ = field(compression);
        let _: Option<proxy::http_plan::StickyPlan> = field(sticky);
        let _: Option<Arc<proxy::auth_plan::AuthPlan>> = field(auth);
        let _: Arc<Vec<String>> = field(reserved_headers);
    }
    implements!(proxy::http_plan::HttpOptions: Send + Sync + Unpin + Clone + Debug + PartialEq + Default);
};
const _: () = {
    fn _fields(proxy::http_plan::HttpPlan { options, rate_limits, trusted_proxies, request_headers, response_headers, strip_prefix, rewrite_prefix, routes }: &proxy::http_plan::HttpPlan) {
        let _: proxy::http_plan::HttpOptions = field(options);
        let _: _ = field(rate_limits);
        let _: Vec<ipnet::IpNet> = field(trusted_proxies);
        let _: proxy::http_plan::HeaderEdits = field(request_headers);
        let _: proxy::http_plan::HeaderEdits = field(response_headers);
        let _: Option<String> = field(strip_prefix);
        let _: Option<String> = field(rewrite_prefix);
        let _: Vec<proxy::http_plan::RoutePlan> = field(routes);
    }
    fn pools(a: &proxy::http_plan::HttpPlan) { let _: _ = proxy::http_plan::HttpPlan::pools(a); }
    implements!(proxy::http_plan::HttpPlan: Send + Sync + Unpin + Clone + Debug + Default + PartialEq);
};
const _: () = {
    fn _variants(value: &proxy::http_plan::PathMatch) { match value {
        proxy::http_plan::PathMatch::Exact(a) => { let _: String = field(a); }
        proxy::http_plan::PathMatch::Prefix(a) => { let _: String = field(a); }
        proxy::http_plan::PathMatch::Regex(a) => { let _: String = field(a); }
    } }
    implements!(proxy::http_plan::PathMatch: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash);
};
const _: () = {
    fn _variants(value: &proxy::http_plan::RouteAction) { match value {
        proxy::http_plan::RouteAction::Forward(a) => { let _: Vec<proxy::http_plan::Group> = field(a); }
        proxy::http_plan::RouteAction::Redirect { to, status } => { let _: String = field(to); let _: u16 = field(status); }
        proxy::http_plan::RouteAction::Respond { status, body, content_type } => { let _: u16 = field(status); let _: String = field(body); let _: String = field(content_type); }
    } }
    fn groups(a: &proxy::http_plan::RouteAction) { let _: &[proxy::http_plan::Group] = proxy::http_plan::RouteAction::groups(a); }
    implements!(proxy::http_plan::RouteAction: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(proxy::http_plan::RouteMatch { hosts, paths, methods, headers }: &proxy::http_plan::RouteMatch) {
        let _: Vec<String> = field(hosts);
        let _: Vec<proxy::http_plan::PathMatch> = field(paths);
        let _: Vec<String> = field(methods);
        let _: Vec<(String, Vec<String>)> = field(headers);
    }
    implements!(proxy::http_plan::RouteMatch: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq + Hash);
};
const _: () = {
    fn _fields(proxy::http_plan::RoutePlan { name, matches, action, strip_prefix, rewrite_prefix, request_headers, response_headers, rate_limits, caps, queue, bandwidth, access, authorization, options }: &proxy::http_plan::RoutePlan) {
        let _: String = field(name);
        let _: proxy::http_plan::RouteMatch = field(matches);
        let _: proxy::http_plan::RouteAction = field(action);
        let _: Option<String> = field(strip_prefix);
        let _: Option<String> = field(rewrite_prefix);
        let _: proxy::http_plan::HeaderEdits = field(request_headers);
        let _: proxy::http_plan::HeaderEdits = field(response_headers);
        let _: _ = field(rate_limits);
        let _: traffic::CapsPlan = field(caps);
        let _: traffic::CapQueuePlan = field(queue);
        let _: traffic::BandwidthPlan = field(bandwidth);
        let _: traffic::AccessPlan = field(access);
        let _: Option<traffic::AuthorizationPlan> = field(authorization);
        let _: proxy::http_plan::HttpOptions = field(options);
    }
    implements!(proxy::http_plan::RoutePlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _variants(value: &proxy::http_plan::StickyPlan) { match value {
        proxy::http_plan::StickyPlan::Client => {}
        proxy::http_plan::StickyPlan::Header(a) => { let _: String = field(a); }
        proxy::http_plan::StickyPlan::Cookie(a) => { let _: proxy::http_plan::CookiePlan = field(a); }
    } }
    fn is_by_hash(a: &proxy::http_plan::StickyPlan) { let _: bool = proxy::http_plan::StickyPlan::is_by_hash(a); }
    implements!(proxy::http_plan::StickyPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
