//! The documented items of `tidegate::upstream` in 2e5edc43.

use std::collections::HashSet;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use super::*;

const _: () = { use tidegate::upstream::{BackendFilter, BackendPlan, BackendProtocol, BackendState, BackendStatus, CircuitStatus, DialError, Dialed, Lease, OnDown, Pool, PoolDeps, PoolPlan, PoolStatus, Preamble, QueuePlan}; };
const _: () = { use tidegate::upstream::plan::{BackendPlan, BackendProtocol, OnDown, PoolPlan, QueuePlan}; };
const _: () = { fn alias<'a>(a: upstream::BackendFilter<'a>) { let _: &'a (dyn Fn(&base::Endpoint, SocketAddr) -> bool + Sync) = a; } };
const _: () = {
    fn _fields(upstream::BackendPlan { address, weight, backup, max_connections, tls, routed }: &upstream::BackendPlan) {
        let _: base::Endpoint = field(address);
        let _: u32 = field(weight);
        let _: bool = field(backup);
        let _: Option<NonZeroU32> = field(max_connections);
        let _: Option<Arc<net::tls::OriginatePlan>> = field(tls);
        let _: bool = field(routed);
    }
    fn new(a: impl Into<base::Endpoint>) { let _: upstream::BackendPlan = upstream::BackendPlan::new(a); }
    implements!(upstream::BackendPlan: Send + Sync + Unpin + Clone + Debug + PartialEq + From<base::Endpoint> + From<SocketAddr>);
};
const _: () = {
    fn _variants(value: &upstream::BackendProtocol) { match value {
        upstream::BackendProtocol::Http1 => {}
        upstream::BackendProtocol::Http2 => {}
        upstream::BackendProtocol::Auto => {}
    } }
    implements!(upstream::BackendProtocol: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &upstream::BackendState) { match value {
        upstream::BackendState::Up => {}
        upstream::BackendState::Down => {}
        upstream::BackendState::Ejected => {}
        upstream::BackendState::Draining => {}
        upstream::BackendState::Unchecked => {}
    } }
    fn label(a: upstream::BackendState) { let _: &'static str = upstream::BackendState::label(a); }
    implements!(upstream::BackendState: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(upstream::BackendStatus { name, address, state, weight, backup, active, elsewhere, limit, connections, connect_failures, requests, last_check, own, votes, checked_here, circuit }: &upstream::BackendStatus) {
        let _: base::Endpoint = field(name);
        let _: Option<base::BackendAddr> = field(address);
        let _: upstream::BackendState = field(state);
        let _: u32 = field(weight);
        let _: bool = field(backup);
        let _: u32 = field(active);
        let _: u32 = field(elsewhere);
        let _: Option<u32> = field(limit);
        let _: u64 = field(connections);
        let _: u64 = field(connect_failures);
        let _: _ = field(requests);
        let _: String = field(last_check);
        let _: Option<health::HealthReport> = field(own);
        let _: Vec<health::Vote> = field(votes);
        let _: bool = field(checked_here);
        let _: Option<upstream::CircuitStatus> = field(circuit);
    }
    implements!(upstream::BackendStatus: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn _variants(value: &upstream::CircuitStatus) { match value {
        upstream::CircuitStatus::Closed => {}
        upstream::CircuitStatus::Open(a) => { let _: health::CircuitState = field(a); }
    } }
    implements!(upstream::CircuitStatus: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &upstream::DialError) { match value {
        upstream::DialError::NoBackend => {}
        upstream::DialError::CircuitOpen => {}
        upstream::DialError::MaxRequests => {}
        upstream::DialError::NotAllowed => {}
        upstream::DialError::Full => {}
        upstream::DialError::QueueFull => {}
        upstream::DialError::QueueTimeout => {}
        upstream::DialError::Connect { address, error, attempts, took_us } => { let _: base::BackendAddr = field(address); let _: std::io::Error = field(error); let _: u32 = field(attempts); let _: u32 = field(took_us); }
        upstream::DialError::Timeout { address, attempts, took_us } => { let _: base::BackendAddr = field(address); let _: u32 = field(attempts); let _: u32 = field(took_us); }
        upstream::DialError::Deadline => {}
    } }
    fn label(a: &upstream::DialError) { let _: &'static str = upstream::DialError::label(a); }
    fn attempts(a: &upstream::DialError) { let _: u32 = upstream::DialError::attempts(a); }
    implements!(upstream::DialError: Send + Sync + Unpin + Debug + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _fields(upstream::Dialed { stream, session, lease, attempts, queued, connect }: &upstream::Dialed) {
        let _: tokio::net::TcpStream = field(stream);
        let _: Option<Box<net::tls::Session>> = field(session);
        let _: upstream::Lease = field(lease);
        let _: u32 = field(attempts);
        let _: Duration = field(queued);
        let _: Duration = field(connect);
    }
    implements!(upstream::Dialed: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn address(a: &upstream::Lease) { let _: base::BackendAddr = upstream::Lease::address(a); }
    fn upload(a: &upstream::Lease) { let _: Option<&traffic::Pacer> = upstream::Lease::upload(a); }
    fn download(a: &upstream::Lease) { let _: Option<&traffic::Pacer> = upstream::Lease::download(a); }
    implements!(upstream::Lease: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _variants(value: &upstream::OnDown) { match value {
        upstream::OnDown::Keep => {}
        upstream::OnDown::Reset => {}
    } }
    implements!(upstream::OnDown: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn dial<'a>(a: &'a Arc<upstream::Pool>, b: base::ClientAddr, c: Option<upstream::BackendFilter<'a>>) { let _: _ = upstream::Pool::dial(a, b, c); }
    fn dial_with<'a>(a: &'a Arc<upstream::Pool>, b: base::ClientAddr, c: Option<upstream::BackendFilter<'a>>, d: upstream::Preamble<'a>) { let _: _ = upstream::Pool::dial_with(a, b, c, d); }
    fn start(a: upstream::PoolPlan, b: upstream::PoolDeps, c: Option<&upstream::Pool>, d: u64) { let _: Arc<upstream::Pool> = upstream::Pool::start(a, b, c, d); }
    fn plan(a: &upstream::Pool) { let _: &upstream::PoolPlan = upstream::Pool::plan(a); }
    async fn first_checks(a: &upstream::Pool) { let _: () = upstream::Pool::first_checks(a).await; }
    fn drain(a: &upstream::Pool, b: HashSet<base::Endpoint>) { let _: () = upstream::Pool::drain(a, b); }
    fn dismiss_clients(a: &upstream::Pool, b: HashSet<base::Endpoint>) { let _: () = upstream::Pool::dismiss_clients(a, b); }
    fn cut_drained(a: &upstream::Pool, b: &base::Endpoint) { let _: () = upstream::Pool::cut_drained(a, b); }
    fn wake_on_cut(a: &upstream::Pool, b: Arc<tokio::sync::Notify>) { let _: () = upstream::Pool::wake_on_cut(a, b); }
    fn members(a: &upstream::Pool) { let _: Vec<(base::Endpoint, SocketAddr)> = upstream::Pool::members(a); }
    fn snapshot(a: &upstream::Pool) { let _: upstream::PoolStatus = upstream::Pool::snapshot(a); }
    fn close(a: &upstream::Pool) { let _: () = upstream::Pool::close(a); }
    implements!(upstream::Pool: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(upstream::PoolDeps { resolver, verdicts, peers, permits, shared_pacers, loads, circuits, events }: &upstream::PoolDeps) {
        let _: net::Resolver = field(resolver);
        let _: Arc<health::LocalVerdicts> = field(verdicts);
        let _: Arc<dyn health::VoteSource> = field(peers);
        let _: Arc<traffic::PermitStore> = field(permits);
        let _: Arc<traffic::SharedPacers> = field(shared_pacers);
        let _: Arc<balance::LoadTable> = field(loads);
        let _: Arc<health::CircuitTable> = field(circuits);
        let _: base::events::EventSink = field(events);
    }
    implements!(upstream::PoolDeps: Send + Sync + Unpin + Clone);
};
const _: () = {
    fn _fields(upstream::PoolPlan { rule, backends, policy, check, on_down, outlier, breaker, panic_threshold, slow_start, connect_timeout, connect_attempts, connection_limit, adaptive, shared_caps, queue, bandwidth, shared_bandwidth, tls, send_proxy, protocol, tcp }: &upstream::PoolPlan) {
        let _: base::RuleName = field(rule);
        let _: Vec<upstream::BackendPlan> = field(backends);
        let _: balance::Policy = field(policy);
        let _: health::CheckPlan = field(check);
        let _: upstream::OnDown = field(on_down);
        let _: health::OutlierPlan = field(outlier);
        let _: Option<health::BreakerPlan> = field(breaker);
        let _: base::Ratio = field(panic_threshold);
        let _: Duration = field(slow_start);
        let _: Duration = field(connect_timeout);
        let _: u32 = field(connect_attempts);
        let _: Option<NonZeroU32> = field(connection_limit);
        let _: bool = field(adaptive);
        let _: Option<base::LimitId> = field(shared_caps);
        let _: upstream::QueuePlan = field(queue);
        let _: traffic::Rates = field(bandwidth);
        let _: Option<base::LimitId> = field(shared_bandwidth);
        let _: Option<Arc<net::tls::OriginatePlan>> = field(tls);
        let _: Option<net::HeaderVersion> = field(send_proxy);
        let _: upstream::BackendProtocol = field(protocol);
        let _: net::TcpOptions = field(tcp);
    }
    fn new(a: impl Into<base::RuleName>) { let _: upstream::PoolPlan = upstream::PoolPlan::new(a); }
    implements!(upstream::PoolPlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(upstream::PoolStatus { backends, usable, total, panic, queued, longest_wait }: &upstream::PoolStatus) {
        let _: Vec<upstream::BackendStatus> = field(backends);
        let _: usize = field(usable);
        let _: usize = field(total);
        let _: bool = field(panic);
        let _: u32 = field(queued);
        let _: Duration = field(longest_wait);
    }
    implements!(upstream::PoolStatus: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _fields<'a>(upstream::Preamble { header, first }: &upstream::Preamble<'a>) {
        let _: &'a [u8] = field(header);
        let _: &'a [u8] = field(first);
    }
    implements!(upstream::Preamble: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default);
};
const _: () = {
    fn _fields(upstream::QueuePlan { size, timeout }: &upstream::QueuePlan) {
        let _: u32 = field(size);
        let _: Duration = field(timeout);
    }
    implements!(upstream::QueuePlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
