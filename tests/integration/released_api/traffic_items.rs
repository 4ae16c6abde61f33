//! The documented items of `tidegate::traffic` in 2e5edc43.

use std::fmt::Debug;
use std::hash::Hash;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::num::NonZeroU64;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;
use std::time::Instant;

use super::*;

const _: () = { use tidegate::traffic::{Access, AccessPlan, Action, AdaptiveCap, Algorithm, Authorization, AuthorizationPlan, AuthorizationRule, AuthzDecision, BandwidthDemand, BandwidthPlan, Bans, CapDenial, CapKey, CapQueueEntry, CapQueuePlan, CapReached, CapsPlan, ClientPacer, ClientPacers, ClusterSize, ConnectionCaps, Consistency, Destination, Ending, HeldBack, HeldBackClients, IPV6_PREFIX, LevelSink, LevelUpdate, LimitKey, LimitPlan, LimitScope, LimitSpec, MAX_KEYS, NameFault, NoCluster, OnIsolated, OnPartition, Pacer, PacerControl, Permission, Permit, PermitControl, PermitStore, PermitUsage, Quota, Rates, RetryBudget, SharedCap, SharedPacers, Sharing, ShorthandError, Tells, Turnover, UsageReport, UsageSource, check_name, doubtful_sign, parse_short}; };
const _: () = { use tidegate::traffic::cluster_api::{ClusterSize, LevelSink, LevelUpdate, LimitSpec, NoCluster, UsageReport, UsageSource}; };
const _: () = { use tidegate::traffic::plan::{AccessPlan, Action, Algorithm, BandwidthPlan, CapsPlan, Consistency, IPV6_PREFIX, LimitKey, LimitPlan, LimitScope, MAX_KEYS, OnIsolated, OnPartition, Quota, Rates, Sharing}; };
const _: () = { use tidegate::traffic::refusals::{ClientName, Refusals, RefusedClient, RefusedClients, RefusedCounts}; };
const _: () = {
    fn new(a: &traffic::AccessPlan) { let _: traffic::Access = traffic::Access::new(a); }
    fn allows(a: &traffic::Access, b: IpAddr) { let _: bool = traffic::Access::allows(a, b); }
    fn denies(a: &traffic::Access, b: IpAddr) { let _: bool = traffic::Access::denies(a, b); }
    implements!(traffic::Access: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn _fields(traffic::AccessPlan { allow, deny }: &traffic::AccessPlan) {
        let _: Vec<ipnet::IpNet> = field(allow);
        let _: Vec<ipnet::IpNet> = field(deny);
    }
    implements!(traffic::AccessPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &traffic::Action) { match value {
        traffic::Action::Reject => {}
        traffic::Action::Drop => {}
        traffic::Action::Delay { queue, max } => { let _: u32 = field(queue); let _: Duration = field(max); }
    } }
    implements!(traffic::Action: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn new(a: u32, b: Instant, c: Duration) { let _: traffic::AdaptiveCap = traffic::AdaptiveCap::new(a, b, c); }
    fn most(a: &traffic::AdaptiveCap) { let _: u32 = traffic::AdaptiveCap::most(a); }
    fn limit(a: &traffic::AdaptiveCap) { let _: u32 = traffic::AdaptiveCap::limit(a); }
    fn begin(a: &traffic::AdaptiveCap) { let _: () = traffic::AdaptiveCap::begin(a); }
    fn end(a: &traffic::AdaptiveCap, b: Instant, c: traffic::Ending, d: u32, e: u32) { let _: bool = traffic::AdaptiveCap::end(a, b, c, d, e); }
    fn has_room_after_all(a: &traffic::AdaptiveCap, b: Instant) { let _: bool = traffic::AdaptiveCap::has_room_after_all(a, b); }
    implements!(traffic::AdaptiveCap: Send + Sync + Unpin + UnwindSafe + Debug);
};
const _: () = {
    fn _variants(value: &traffic::Algorithm) { match value {
        traffic::Algorithm::TokenBucket(a) => { let _: traffic::Quota = field(a); }
        traffic::Algorithm::FixedWindow { limit, window } => { let _: NonZeroU32 = field(limit); let _: Duration = field(window); }
    } }
    implements!(traffic::Algorithm: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn new(a: &traffic::AuthorizationPlan) { let _: traffic::Authorization = traffic::Authorization::new(a); }
    fn judge(a: &traffic::Authorization, b: Option<&base::Identity>, c: traffic::Destination<'_>) { let _: traffic::AuthzDecision<'_> = traffic::Authorization::judge(a, b, c); }
    implements!(traffic::Authorization: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn _fields(traffic::AuthorizationPlan { default, rules }: &traffic::AuthorizationPlan) {
        let _: traffic::Permission = field(default);
        let _: Vec<traffic::AuthorizationRule> = field(rules);
    }
    implements!(traffic::AuthorizationPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::AuthorizationRule { text, identity, action, backend, route }: &traffic::AuthorizationRule) {
        let _: String = field(text);
        let _: String = field(identity);
        let _: traffic::Permission = field(action);
        let _: Option<base::Endpoint> = field(backend);
        let _: Option<String> = field(route);
    }
    fn covers(a: &traffic::AuthorizationRule, b: &traffic::AuthorizationRule) { let _: bool = traffic::AuthorizationRule::covers(a, b); }
    implements!(traffic::AuthorizationRule: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields<'a>(traffic::AuthzDecision { permission, rule }: &traffic::AuthzDecision<'a>) {
        let _: traffic::Permission = field(permission);
        let _: Option<&'a traffic::AuthorizationRule> = field(rule);
    }
    implements!(traffic::AuthzDecision: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::BandwidthDemand { key, rate, moved, hungry }: &traffic::BandwidthDemand) {
        let _: traffic::CapKey = field(key);
        let _: u64 = field(rate);
        let _: u64 = field(moved);
        let _: bool = field(hungry);
    }
    implements!(traffic::BandwidthDemand: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn _fields(traffic::BandwidthPlan { client, backend, shared }: &traffic::BandwidthPlan) {
        let _: traffic::Rates = field(client);
        let _: traffic::Rates = field(backend);
        let _: Option<base::LimitId> = field(shared);
    }
    implements!(traffic::BandwidthPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn new(a: impl IntoIterator<Item = (ipnet::IpNet, bool)> + Clone) { let _: traffic::Bans = traffic::Bans::new(a); }
    fn refuses(a: &traffic::Bans, b: IpAddr) { let _: bool = traffic::Bans::refuses(a, b); }
    fn cuts(a: &traffic::Bans, b: IpAddr) { let _: bool = traffic::Bans::cuts(a, b); }
    implements!(traffic::Bans: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _fields(traffic::CapDenial { cap, request }: &traffic::CapDenial) {
        let _: traffic::CapReached = field(cap);
        let _: Option<traffic::CapKey> = field(request);
    }
    implements!(traffic::CapDenial: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::CapKey { limit, key }: &traffic::CapKey) {
        let _: base::LimitId = field(limit);
        let _: base::KeyHash = field(key);
    }
    fn ask(a: traffic::CapKey, b: u32) { let _: _ = traffic::CapKey::ask(a, b); }
    implements!(traffic::CapKey: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord);
};
const _: () = {
    fn poll_turn(a: &mut traffic::CapQueueEntry, b: &mut Context<'_>) { let _: Poll<()> = traffic::CapQueueEntry::poll_turn(a, b); }
    fn served(a: traffic::CapQueueEntry, b: Instant) { let _: () = traffic::CapQueueEntry::served(a, b); }
    implements!(traffic::CapQueueEntry: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(traffic::CapQueuePlan { size, timeout }: &traffic::CapQueuePlan) {
        let _: u32 = field(size);
        let _: Duration = field(timeout);
    }
    implements!(traffic::CapQueuePlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &traffic::CapReached) { match value {
        traffic::CapReached::PerClient => {}
        traffic::CapReached::Total => {}
    } }
    fn label(a: traffic::CapReached) { let _: &'static str = traffic::CapReached::label(a); }
    implements!(traffic::CapReached: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::CapsPlan { per_client, total, shared }: &traffic::CapsPlan) {
        let _: Option<NonZeroU32> = field(per_client);
        let _: Option<NonZeroU32> = field(total);
        let _: Option<base::LimitId> = field(shared);
    }
    implements!(traffic::CapsPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn upload(a: &traffic::ClientPacer) { let _: Option<&Arc<traffic::Pacer>> = traffic::ClientPacer::upload(a); }
    fn download(a: &traffic::ClientPacer) { let _: Option<&Arc<traffic::Pacer>> = traffic::ClientPacer::download(a); }
    implements!(traffic::ClientPacer: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn new(a: traffic::Rates, b: u8) { let _: traffic::ClientPacers = traffic::ClientPacers::new(a, b); }
    fn with_shared(a: traffic::ClientPacers, b: &Arc<traffic::SharedPacers>, c: base::LimitId, d: u64) { let _: traffic::ClientPacers = traffic::ClientPacers::with_shared(a, b, c, d); }
    fn for_address(a: &Arc<traffic::ClientPacers>, b: IpAddr, c: Instant) { let _: traffic::ClientPacer = traffic::ClientPacers::for_address(a, b, c); }
    fn for_identity(a: &Arc<traffic::ClientPacers>, b: &str, c: Instant) { let _: traffic::ClientPacer = traffic::ClientPacers::for_identity(a, b, c); }
    fn held_back(a: &traffic::ClientPacers, b: Instant) { let _: traffic::HeldBackClients = traffic::ClientPacers::held_back(a, b); }
    fn is_shared(a: &traffic::ClientPacers) { let _: bool = traffic::ClientPacers::is_shared(a); }
    fn clients(a: &traffic::ClientPacers) { let _: usize = traffic::ClientPacers::clients(a); }
    implements!(traffic::ClientPacers: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(traffic::ClusterSize { alive, known }: &traffic::ClusterSize) {
        let _: usize = field(alive);
        let _: usize = field(known);
    }
    fn _alone() { let _: traffic::ClusterSize = traffic::ClusterSize::ALONE; }
    fn isolated(a: traffic::ClusterSize) { let _: bool = traffic::ClusterSize::isolated(a); }
    implements!(traffic::ClusterSize: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn new(a: traffic::CapsPlan, b: u8) { let _: traffic::ConnectionCaps = traffic::ConnectionCaps::new(a, b); }
    fn succeed(a: &traffic::ConnectionCaps, b: traffic::CapsPlan, c: u8) { let _: traffic::ConnectionCaps = traffic::ConnectionCaps::succeed(a, b, c); }
    fn with_permits(a: traffic::ConnectionCaps, b: &Arc<traffic::PermitStore>, c: u64) { let _: traffic::ConnectionCaps = traffic::ConnectionCaps::with_permits(a, b, c); }
    fn with_queue(a: traffic::ConnectionCaps, b: traffic::CapQueuePlan) { let _: traffic::ConnectionCaps = traffic::ConnectionCaps::with_queue(a, b); }
    fn queue(a: &traffic::ConnectionCaps) { let _: traffic::CapQueuePlan = traffic::ConnectionCaps::queue(a); }
    fn has_waiting(a: &traffic::ConnectionCaps) { let _: bool = traffic::ConnectionCaps::has_waiting(a); }
    fn waiting(a: &traffic::ConnectionCaps) { let _: u32 = traffic::ConnectionCaps::waiting(a); }
    fn longest_wait(a: &traffic::ConnectionCaps, b: Instant) { let _: Duration = traffic::ConnectionCaps::longest_wait(a, b); }
    fn enter_queue(a: &traffic::ConnectionCaps, b: Instant) { let _: Option<traffic::CapQueueEntry> = traffic::ConnectionCaps::enter_queue(a, b); }
    fn is_waited_for(a: &traffic::ConnectionCaps, b: &traffic::CapQueueEntry) { let _: bool = traffic::ConnectionCaps::is_waited_for(a, b); }
    fn recheck_queue(a: &traffic::ConnectionCaps) { let _: () = traffic::ConnectionCaps::recheck_queue(a); }
    fn retry_after(a: &traffic::ConnectionCaps, b: Instant) { let _: u32 = traffic::ConnectionCaps::retry_after(a, b); }
    fn acquire(a: &Arc<traffic::ConnectionCaps>, b: IpAddr) { let _: Result<traffic::Permit, traffic::CapDenial> = traffic::ConnectionCaps::acquire(a, b); }
    fn acquire_unconfirmed(a: &Arc<traffic::ConnectionCaps>, b: IpAddr) { let _: Result<traffic::Permit, traffic::CapReached> = traffic::ConnectionCaps::acquire_unconfirmed(a, b); }
    fn request_permits(a: &traffic::ConnectionCaps, b: traffic::CapDenial) { let _: _ = traffic::ConnectionCaps::request_permits(a, b); }
    fn active(a: &traffic::ConnectionCaps) { let _: u32 = traffic::ConnectionCaps::active(a); }
    fn record_refusal(a: &traffic::ConnectionCaps, b: traffic::CapReached, c: IpAddr, d: Instant) { let _: () = traffic::ConnectionCaps::record_refusal(a, b, c, d); }
    fn refused_clients(a: &traffic::ConnectionCaps, b: traffic::CapReached, c: Instant) { let _: traffic::refusals::RefusedClients = traffic::ConnectionCaps::refused_clients(a, b, c); }
    fn plan(a: &traffic::ConnectionCaps) { let _: &traffic::CapsPlan = traffic::ConnectionCaps::plan(a); }
    implements!(traffic::ConnectionCaps: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _variants(value: &traffic::Consistency) { match value {
        traffic::Consistency::Auto => {}
        traffic::Consistency::Optimistic => {}
        traffic::Consistency::Strict => {}
    } }
    implements!(traffic::Consistency: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _fields<'a>(traffic::Destination { name, address, route }: &traffic::Destination<'a>) {
        let _: &'a base::Endpoint = field(name);
        let _: SocketAddr = field(address);
        let _: Option<&'a str> = field(route);
    }
    implements!(traffic::Destination: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug);
};
const _: () = {
    fn _fields(traffic::Ending { took, tells }: &traffic::Ending) {
        let _: Duration = field(took);
        let _: traffic::Tells = field(tells);
    }
    implements!(traffic::Ending: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug);
};
const _: () = {
    fn _fields(traffic::HeldBack { name, direction, rate }: &traffic::HeldBack) {
        let _: traffic::refusals::ClientName = field(name);
        let _: &'static str = field(direction);
        let _: NonZeroU64 = field(rate);
    }
    implements!(traffic::HeldBack: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::HeldBackClients { named, others }: &traffic::HeldBackClients) {
        let _: Vec<traffic::HeldBack> = field(named);
        let _: u64 = field(others);
    }
    implements!(traffic::HeldBackClients: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = { let _: u8 = traffic::IPV6_PREFIX; };
const _: () = {
    fn apply_level<T: traffic::LevelSink>(a: &T, b: Instant, c: base::LimitId, d: base::KeyHash, e: traffic::LevelUpdate) { let _: () = T::apply_level(a, b, c, d, e); }
    fn apply_low_level<T: traffic::LevelSink>(a: &T, b: Instant, c: base::LimitId, d: base::KeyHash, e: f32) { let _: () = T::apply_low_level(a, b, c, d, e); }
    fn apply_owner_silence<T: traffic::LevelSink>(a: &T, b: Instant, c: base::LimitId, d: base::KeyHash, e: Duration) { let _: () = T::apply_owner_silence(a, b, c, d, e); }
    fn set_cluster_size<T: traffic::LevelSink>(a: &T, b: Instant, c: traffic::ClusterSize) { let _: () = T::set_cluster_size(a, b, c); }
    fn limit_spec<T: traffic::LevelSink>(a: &T, b: base::LimitId, c: Instant) { let _: Option<traffic::LimitSpec> = T::limit_spec(a, b, c); }
    #[derive(Debug)] struct Custom;
    impl traffic::LevelSink for Custom {
        fn apply_level(self: &Self, _: Instant, _: base::LimitId, _: base::KeyHash, _: traffic::LevelUpdate) { hidden() }
        fn apply_low_level(self: &Self, _: Instant, _: base::LimitId, _: base::KeyHash, _: f32) { hidden() }
        fn apply_owner_silence(self: &Self, _: Instant, _: base::LimitId, _: base::KeyHash, _: Duration) { hidden() }
        fn set_cluster_size(self: &Self, _: Instant, _: traffic::ClusterSize) { hidden() }
        fn limit_spec(self: &Self, _: base::LimitId, _: Instant) -> Option<traffic::LimitSpec> { hidden() }
    }
};
const _: () = {
    fn _fields(traffic::LevelUpdate { level, acked, remote }: &traffic::LevelUpdate) {
        let _: f32 = field(level);
        let _: u32 = field(acked);
        let _: f32 = field(remote);
    }
    implements!(traffic::LevelUpdate: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn _variants(value: &traffic::LimitKey) { match value {
        traffic::LimitKey::Client => {}
        traffic::LimitKey::Rule => {}
        traffic::LimitKey::Identity => {}
    } }
    implements!(traffic::LimitKey: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::LimitPlan { id, algorithm, scope, key, action, ipv6_prefix, exempt, shadow, max_keys, sharing }: &traffic::LimitPlan) {
        let _: base::LimitId = field(id);
        let _: traffic::Algorithm = field(algorithm);
        let _: traffic::LimitScope = field(scope);
        let _: traffic::LimitKey = field(key);
        let _: traffic::Action = field(action);
        let _: u8 = field(ipv6_prefix);
        let _: Vec<ipnet::IpNet> = field(exempt);
        let _: bool = field(shadow);
        let _: u32 = field(max_keys);
        let _: traffic::Sharing = field(sharing);
    }
    implements!(traffic::LimitPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = {
    fn _variants(value: &traffic::LimitScope) { match value {
        traffic::LimitScope::Cluster => {}
        traffic::LimitScope::Node => {}
    } }
    implements!(traffic::LimitScope: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::LimitSpec { algorithm, meter, keys }: &traffic::LimitSpec) {
        let _: traffic::Algorithm = field(algorithm);
        let _: _ = field(meter);
        let _: usize = field(keys);
    }
    implements!(traffic::LimitSpec: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = { let _: u32 = traffic::MAX_KEYS; };
const _: () = {
    fn _variants(value: &traffic::NameFault) { match value {
        traffic::NameFault::Wrapped(a) => { let _: String = field(a); }
        traffic::NameFault::Printed(a) => { let _: String = field(a); }
        traffic::NameFault::Sign(a, b) => { let _: String = field(a); let _: &'static str = field(b); }
    } }
    fn remedy(a: &traffic::NameFault) { let _: &'static str = traffic::NameFault::remedy(a); }
    implements!(traffic::NameFault: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = { implements!(traffic::NoCluster: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + traffic::UsageSource + traffic::LevelSink + traffic::PacerControl + traffic::PermitControl); };
const _: () = {
    fn _variants(value: &traffic::OnIsolated) { match value {
        traffic::OnIsolated::LocalFull => {}
        traffic::OnIsolated::LocalShare => {}
        traffic::OnIsolated::Deny => {}
    } }
    implements!(traffic::OnIsolated: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &traffic::OnPartition) { match value {
        traffic::OnPartition::Full => {}
        traffic::OnPartition::Proportional => {}
    } }
    implements!(traffic::OnPartition: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn new(a: NonZeroU64, b: Instant) { let _: traffic::Pacer = traffic::Pacer::new(a, b); }
    fn rate(a: &traffic::Pacer) { let _: NonZeroU64 = traffic::Pacer::rate(a); }
    fn pace(a: &traffic::Pacer) { let _: u64 = traffic::Pacer::pace(a); }
    fn current_rate(a: &traffic::Pacer) { let _: u64 = traffic::Pacer::current_rate(a); }
    fn key(a: &traffic::Pacer) { let _: Option<traffic::CapKey> = traffic::Pacer::key(a); }
    fn quantum(a: &traffic::Pacer) { let _: usize = traffic::Pacer::quantum(a); }
    fn charge(a: &traffic::Pacer, b: usize, c: Instant) { let _: Duration = traffic::Pacer::charge(a, b, c); }
    fn wait(a: &traffic::Pacer, b: Instant) { let _: Duration = traffic::Pacer::wait(a, b); }
    implements!(traffic::Pacer: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn sample<T: traffic::PacerControl>(a: &T, b: Instant, c: &mut Vec<traffic::BandwidthDemand>) { let _: () = T::sample(a, b, c); }
    fn set_share<T: traffic::PacerControl>(a: &T, b: Instant, c: traffic::CapKey, d: u64) { let _: () = T::set_share(a, b, c, d); }
    fn set_nodes<T: traffic::PacerControl>(a: &T, b: usize) { let _: () = T::set_nodes(a, b); }
    #[derive(Debug)] struct Custom;
    impl traffic::PacerControl for Custom {
        fn sample(self: &Self, _: Instant, _: &mut Vec<traffic::BandwidthDemand>) { hidden() }
        fn set_share(self: &Self, _: Instant, _: traffic::CapKey, _: u64) { hidden() }
        fn set_nodes(self: &Self, _: usize) { hidden() }
    }
};
const _: () = {
    fn _variants(value: &traffic::Permission) { match value {
        traffic::Permission::Allow => {}
        traffic::Permission::Deny => {}
    } }
    implements!(traffic::Permission: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = { implements!(traffic::Permit: Send + Sync + Unpin + Debug); };
const _: () = {
    fn drain<T: traffic::PermitControl>(a: &T, b: usize, c: &mut Vec<traffic::CapKey>) { let _: () = T::drain(a, b, c); }
    fn usage<T: traffic::PermitControl>(a: &T, b: traffic::CapKey) { let _: Option<traffic::PermitUsage> = T::usage(a, b); }
    fn clear_arrived<T: traffic::PermitControl>(a: &T, b: traffic::CapKey) { let _: () = T::clear_arrived(a, b); }
    fn add<T: traffic::PermitControl>(a: &T, b: traffic::CapKey, c: u32, d: u32) { let _: () = T::add(a, b, c, d); }
    fn keep<T: traffic::PermitControl>(a: &T, b: traffic::CapKey, c: u32) { let _: () = T::keep(a, b, c); }
    fn set_contended<T: traffic::PermitControl>(a: &T, b: traffic::CapKey, c: bool) { let _: () = T::set_contended(a, b, c); }
    fn set_nodes<T: traffic::PermitControl>(a: &T, b: usize) { let _: () = T::set_nodes(a, b); }
    fn mark_all<T: traffic::PermitControl>(a: &T) { let _: () = T::mark_all(a); }
    fn on_urgent<T: traffic::PermitControl>(a: &T, b: Box<dyn Fn() + Send + Sync>) { let _: () = T::on_urgent(a, b); }
    #[derive(Debug)] struct Custom;
    impl traffic::PermitControl for Custom {
        fn drain(self: &Self, _: usize, _: &mut Vec<traffic::CapKey>) { hidden() }
        fn usage(self: &Self, _: traffic::CapKey) -> Option<traffic::PermitUsage> { hidden() }
        fn clear_arrived(self: &Self, _: traffic::CapKey) { hidden() }
        fn add(self: &Self, _: traffic::CapKey, _: u32, _: u32) { hidden() }
        fn keep(self: &Self, _: traffic::CapKey, _: u32) { hidden() }
        fn set_contended(self: &Self, _: traffic::CapKey, _: bool) { hidden() }
        fn set_nodes(self: &Self, _: usize) { hidden() }
        fn mark_all(self: &Self) { hidden() }
    }
};
const _: () = {
    fn set_owner_client(a: &traffic::PermitStore) { let _: () = traffic::PermitStore::set_owner_client(a, hidden()); }
    fn request(a: &traffic::PermitStore, b: traffic::CapKey, c: u32) { let _: _ = traffic::PermitStore::request(a, b, c); }
    fn shared_cap(a: &traffic::PermitStore, b: traffic::CapKey, c: u32) { let _: Arc<traffic::SharedCap> = traffic::PermitStore::shared_cap(a, b, c); }
    fn acquire(a: &traffic::PermitStore, b: traffic::CapKey, c: u32) { let _: bool = traffic::PermitStore::acquire(a, b, c); }
    fn acquire_unconfirmed(a: &traffic::PermitStore, b: traffic::CapKey, c: u32) { let _: bool = traffic::PermitStore::acquire_unconfirmed(a, b, c); }
    fn release(a: &traffic::PermitStore, b: traffic::CapKey) { let _: () = traffic::PermitStore::release(a, b); }
    fn acquire_shared_unconfirmed(a: &traffic::PermitStore, b: &traffic::SharedCap) { let _: bool = traffic::PermitStore::acquire_shared_unconfirmed(a, b); }
    fn clients(a: &traffic::PermitStore) { let _: usize = traffic::PermitStore::clients(a); }
    fn unconfirmed(a: &traffic::PermitStore) { let _: u64 = traffic::PermitStore::unconfirmed(a); }
    fn sums(a: &traffic::PermitStore) { let _: (u64, u64) = traffic::PermitStore::sums(a); }
    implements!(traffic::PermitStore: Send + Sync + Unpin + Default + traffic::PermitControl + Debug);
};
const _: () = {
    fn _fields(traffic::PermitUsage { used, held, cap, reserve, arrived }: &traffic::PermitUsage) {
        let _: u32 = field(used);
        let _: u32 = field(held);
        let _: u32 = field(cap);
        let _: u32 = field(reserve);
        let _: bool = field(arrived);
    }
    implements!(traffic::PermitUsage: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _fields(traffic::Quota { rate, burst }: &traffic::Quota) {
        let _: f64 = field(rate);
        let _: f64 = field(burst);
    }
    fn new(a: f64, b: f64) { let _: Option<traffic::Quota> = traffic::Quota::new(a, b); }
    implements!(traffic::Quota: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn _fields(traffic::Rates { upload, download }: &traffic::Rates) {
        let _: Option<NonZeroU64> = field(upload);
        let _: Option<NonZeroU64> = field(download);
    }
    implements!(traffic::Rates: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn new(a: Instant) { let _: traffic::RetryBudget = traffic::RetryBudget::new(a); }
    fn count_request(a: &traffic::RetryBudget, b: usize, c: Instant) { let _: () = traffic::RetryBudget::count_request(a, b, c); }
    fn take(a: &traffic::RetryBudget, b: base::Ratio, c: Instant) { let _: bool = traffic::RetryBudget::take(a, b, c); }
    implements!(traffic::RetryBudget: Send + Sync + Unpin + UnwindSafe + Debug);
};
const _: () = {
    fn acquire(a: &traffic::SharedCap) { let _: bool = traffic::SharedCap::acquire(a); }
    fn release(a: &traffic::SharedCap) { let _: () = traffic::SharedCap::release(a); }
    fn on_more(a: &traffic::SharedCap, b: Box<dyn Fn() + Send + Sync>) { let _: () = traffic::SharedCap::on_more(a, b); }
    fn key(a: &traffic::SharedCap) { let _: traffic::CapKey = traffic::SharedCap::key(a); }
    fn used(a: &traffic::SharedCap) { let _: u32 = traffic::SharedCap::used(a); }
    implements!(traffic::SharedCap: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn pacer(a: &Arc<traffic::SharedPacers>, b: traffic::CapKey, c: NonZeroU64, d: Instant) { let _: Arc<traffic::Pacer> = traffic::SharedPacers::pacer(a, b, c, d); }
    implements!(traffic::SharedPacers: Send + Sync + Unpin + Default + traffic::PacerControl + Debug);
};
const _: () = {
    fn _fields(traffic::Sharing { consistency, on_partition, on_isolated }: &traffic::Sharing) {
        let _: traffic::Consistency = field(consistency);
        let _: traffic::OnPartition = field(on_partition);
        let _: traffic::OnIsolated = field(on_isolated);
    }
    implements!(traffic::Sharing: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &traffic::ShorthandError) { match value {
        traffic::ShorthandError::NoAction(a) => { let _: String = field(a); }
        traffic::ShorthandError::NoIdentity(a) => { let _: String = field(a); }
        traffic::ShorthandError::NoBackend { text, why } => { let _: String = field(text); let _: base::EndpointError = field(why); }
        traffic::ShorthandError::NoPort(a) => { let _: String = field(a); }
        traffic::ShorthandError::Ambiguous { text, one, other } => { let _: String = field(text); let _: String = field(one); let _: String = field(other); }
    } }
    fn remedy(a: &traffic::ShorthandError) { let _: &'static str = traffic::ShorthandError::remedy(a); }
    implements!(traffic::ShorthandError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _variants(value: &traffic::Tells) { match value {
        traffic::Tells::Latency => {}
        traffic::Tells::AtLeast => {}
        traffic::Tells::Nothing => {}
    } }
    implements!(traffic::Tells: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn served(a: &mut traffic::Turnover, b: Instant) { let _: () = traffic::Turnover::served(a, b); }
    fn seconds_for(a: &traffic::Turnover, b: u32, c: Instant) { let _: u32 = traffic::Turnover::seconds_for(a, b, c); }
    implements!(traffic::Turnover: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default);
};
const _: () = {
    fn _fields(traffic::UsageReport { limit, key, total, tenure, recent, level }: &traffic::UsageReport) {
        let _: base::LimitId = field(limit);
        let _: base::KeyHash = field(key);
        let _: u64 = field(total);
        let _: u32 = field(tenure);
        let _: u32 = field(recent);
        let _: Option<f32> = field(level);
    }
    implements!(traffic::UsageReport: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn drain<T: traffic::UsageSource>(a: &T, b: Instant, c: bool, d: usize, e: &mut Vec<traffic::UsageReport>) { let _: () = T::drain(a, b, c, d, e); }
    fn report<T: traffic::UsageSource>(a: &T, b: Instant, c: base::LimitId, d: base::KeyHash) { let _: Option<traffic::UsageReport> = T::report(a, b, c, d); }
    fn on_urgent<T: traffic::UsageSource>(a: &T, b: Box<dyn Fn() + Send + Sync>) { let _: () = T::on_urgent(a, b); }
    #[derive(Debug)] struct Custom;
    impl traffic::UsageSource for Custom {
        fn drain(self: &Self, _: Instant, _: bool, _: usize, _: &mut Vec<traffic::UsageReport>) { hidden() }
        fn report(self: &Self, _: Instant, _: base::LimitId, _: base::KeyHash) -> Option<traffic::UsageReport> { hidden() }
    }
};
const _: () = { fn check_name(a: &str) { let _: Result<(), traffic::NameFault> = traffic::check_name(a); } };
const _: () = { fn doubtful_sign(a: &str) { let _: Option<&'static str> = traffic::doubtful_sign(a); } };
const _: () = { fn parse_short(a: &str) { let _: Result<traffic::AuthorizationRule, traffic::ShorthandError> = traffic::parse_short(a); } };
const _: () = {
    fn _variants(value: &traffic::refusals::ClientName) { match value {
        traffic::refusals::ClientName::Address(a) => { let _: ipnet::IpNet = field(a); }
        traffic::refusals::ClientName::Identity(a) => { let _: Box<str> = field(a); }
        traffic::refusals::ClientName::Header { name, value } => { let _: Box<str> = field(name); let _: Box<str> = field(value); }
    } }
    fn kind(a: &traffic::refusals::ClientName) { let _: &str = traffic::refusals::ClientName::kind(a); }
    implements!(traffic::refusals::ClientName: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + std::fmt::Display);
};
const _: () = { implements!(traffic::refusals::Refusals: Send + Sync + Unpin + UnwindSafe + Debug + Default); };
const _: () = {
    fn _fields(traffic::refusals::RefusedClient { name, refused, last, asked }: &traffic::refusals::RefusedClient) {
        let _: traffic::refusals::ClientName = field(name);
        let _: traffic::refusals::RefusedCounts = field(refused);
        let _: Duration = field(last);
        let _: Option<f64> = field(asked);
    }
    implements!(traffic::refusals::RefusedClient: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(traffic::refusals::RefusedClients { clients, all }: &traffic::refusals::RefusedClients) {
        let _: Vec<traffic::refusals::RefusedClient> = field(clients);
        let _: traffic::refusals::RefusedCounts = field(all);
    }
    implements!(traffic::refusals::RefusedClients: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq);
};
const _: () = {
    fn _fields(traffic::refusals::RefusedCounts { short, long }: &traffic::refusals::RefusedCounts) {
        let _: u64 = field(short);
        let _: u64 = field(long);
    }
    implements!(traffic::refusals::RefusedCounts: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
