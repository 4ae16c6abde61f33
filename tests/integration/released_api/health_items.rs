//! The documented items of `tidegate::health` in 2e5edc43.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use super::*;

const _: () = { use tidegate::health::{ALL_BELOW, AnswerFault, BreakerPlan, CHECKERS, CheckDuty, CheckEffect, CheckKind, CheckPlan, CheckResult, CheckSharing, Circuit, CircuitState, CircuitTable, CombinedVerdict, Condition, Dialogue, Ejection, Eligibility, ErrorRate, Finding, HealthReport, HealthTracker, LocalVerdicts, NoVotes, OutlierPlan, OwnVerdict, Password, RequestTotals, RiseFall, Selection, SharedCircuit, SlowStart, Stance, Step, Transition, Verdict, Vote, VoteEffect, VoteSource, dialogue, grpc_health_request, join, majority, may_eject, most_out, read_grpc_health, select, shown}; };
const _: () = { let _: usize = health::ALL_BELOW; };
const _: () = {
    fn _variants(value: &health::AnswerFault) { match value {
        health::AnswerFault::Status(a) => { let _: u16 = field(a); }
        health::AnswerFault::Late(a) => { let _: Duration = field(a); }
    } }
    implements!(health::AnswerFault: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + std::fmt::Display);
};
const _: () = {
    fn _fields(health::BreakerPlan { failures, error_rate, min_requests, max_latency, open_for, max_requests }: &health::BreakerPlan) {
        let _: u32 = field(failures);
        let _: Option<base::Ratio> = field(error_rate);
        let _: u32 = field(min_requests);
        let _: Option<Duration> = field(max_latency);
        let _: Duration = field(open_for);
        let _: Option<NonZeroU32> = field(max_requests);
    }
    fn opens(a: &health::BreakerPlan) { let _: bool = health::BreakerPlan::opens(a); }
    fn fault(a: &health::BreakerPlan, b: u16, c: Duration) { let _: Option<health::AnswerFault> = health::BreakerPlan::fault(a, b, c); }
    implements!(health::BreakerPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Default);
};
const _: () = { let _: usize = health::CHECKERS; };
const _: () = {
    fn _variants(value: &health::CheckDuty) { match value {
        health::CheckDuty::On => {}
        health::CheckDuty::Off => {}
        health::CheckDuty::Spare => {}
    } }
    implements!(health::CheckDuty: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(health::CheckEffect { transition, result }: &health::CheckEffect) {
        let _: Option<health::Transition> = field(transition);
        let _: Option<health::CheckResult> = field(result);
    }
    implements!(health::CheckEffect: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn _variants(value: &health::CheckKind) { match value {
        health::CheckKind::Tcp => {}
        health::CheckKind::Http { path, host, expect_status, expect_body } => { let _: String = field(path); let _: Option<String> = field(host); let _: Vec<(u16, u16)> = field(expect_status); let _: Option<String> = field(expect_body); }
        health::CheckKind::Grpc { service, host } => { let _: String = field(service); let _: Option<String> = field(host); }
        health::CheckKind::Exchange { send, expect } => { let _: Vec<u8> = field(send); let _: Vec<u8> = field(expect); }
        health::CheckKind::Mysql { user } => { let _: String = field(user); }
        health::CheckKind::Postgresql { user, database } => { let _: String = field(user); let _: String = field(database); }
        health::CheckKind::Redis { user, password } => { let _: Option<String> = field(user); let _: Option<health::Password> = field(password); }
    } }
    implements!(health::CheckKind: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(health::CheckPlan { kind, interval, timeout, rise, fall, port }: &health::CheckPlan) {
        let _: Option<health::CheckKind> = field(kind);
        let _: Duration = field(interval);
        let _: Duration = field(timeout);
        let _: u32 = field(rise);
        let _: u32 = field(fall);
        let _: Option<u16> = field(port);
    }
    fn settling(a: &health::CheckPlan) { let _: Duration = health::CheckPlan::settling(a); }
    fn lasting(a: &health::CheckPlan) { let _: Duration = health::CheckPlan::lasting(a); }
    implements!(health::CheckPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Default);
};
const _: () = {
    fn _fields(health::CheckResult { verdict, streak, latency, settled, until }: &health::CheckResult) {
        let _: health::Verdict = field(verdict);
        let _: u32 = field(streak);
        let _: Option<Duration> = field(latency);
        let _: Instant = field(settled);
        let _: Instant = field(until);
    }
    implements!(health::CheckResult: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn _fields(health::CheckSharing { own, nodes, all_below }: &health::CheckSharing) {
        let _: base::NodeId = field(own);
        let _: Arc<[base::NodeId]> = field(nodes);
        let _: usize = field(all_below);
    }
    fn alone() { let _: health::CheckSharing = health::CheckSharing::alone(); }
    fn duty(a: &health::CheckSharing, b: u64, c: &[health::Vote]) { let _: health::CheckDuty = health::CheckSharing::duty(a, b, c); }
    implements!(health::CheckSharing: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn record_use(a: &mut health::Circuit, b: Instant) { let _: () = health::Circuit::record_use(a, b); }
    fn trip(a: &mut health::Circuit, b: Instant, c: String, d: Duration) { let _: bool = health::Circuit::trip(a, b, c, d); }
    fn apply_peers(a: &mut health::Circuit, b: Instant, c: &[health::Stance], d: Duration) { let _: bool = health::Circuit::apply_peers(a, b, c, d); }
    fn join_peers(a: &mut health::Circuit, b: Instant, c: &[health::Stance], d: Duration) { let _: () = health::Circuit::join_peers(a, b, c, d); }
    fn stance(a: &health::Circuit, b: Instant) { let _: health::Stance = health::Circuit::stance(a, b); }
    fn state(a: &health::Circuit, b: Instant) { let _: Option<health::CircuitState> = health::Circuit::state(a, b); }
    fn is_open(a: &health::Circuit) { let _: bool = health::Circuit::is_open(a); }
    fn next_probe(a: &health::Circuit) { let _: Option<Instant> = health::Circuit::next_probe(a); }
    fn hasten_probe(a: &mut health::Circuit, b: Instant) { let _: () = health::Circuit::hasten_probe(a, b); }
    fn begin_probe(a: &mut health::Circuit, b: Instant) { let _: Option<u64> = health::Circuit::begin_probe(a, b); }
    fn postpone_probe(a: &mut health::Circuit, b: u64, c: Instant) { let _: () = health::Circuit::postpone_probe(a, b, c); }
    fn end_probe(a: &mut health::Circuit, b: u64, c: Instant, d: Option<bool>, e: Duration) { let _: () = health::Circuit::end_probe(a, b, c, d, e); }
    implements!(health::Circuit: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _fields(health::CircuitState { since, reason, half_open }: &health::CircuitState) {
        let _: Instant = field(since);
        let _: String = field(reason);
        let _: bool = field(half_open);
    }
    implements!(health::CircuitState: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn circuit(a: &health::CircuitTable, b: &base::BackendKey) { let _: Arc<health::SharedCircuit> = health::CircuitTable::circuit(a, b); }
    fn find(a: &health::CircuitTable, b: u64) { let _: Option<Arc<health::SharedCircuit>> = health::CircuitTable::find(a, b); }
    fn all(a: &health::CircuitTable) { let _: Vec<(u64, Arc<health::SharedCircuit>)> = health::CircuitTable::all(a); }
    implements!(health::CircuitTable: Send + Sync + Unpin + Debug + Default);
};
const _: () = {
    fn _variants(value: &health::CombinedVerdict) { match value {
        health::CombinedVerdict::Good => {}
        health::CombinedVerdict::Doubted => {}
        health::CombinedVerdict::Bad => {}
        health::CombinedVerdict::Unknown => {}
    } }
    implements!(health::CombinedVerdict: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &health::Condition) { match value {
        health::Condition::Usable { percent } => { let _: u32 = field(percent); }
        health::Condition::Unknown => {}
        health::Condition::Out => {}
    } }
    implements!(health::Condition: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn opening<T: health::Dialogue>(a: &T) { let _: Vec<u8> = T::opening(a); }
    fn read<T: health::Dialogue>(a: &mut T, b: &[u8]) { let _: health::Step = T::read(a, b); }
    #[derive(Debug)] struct Custom;
    impl health::Dialogue for Custom {
        fn opening(self: &Self) -> Vec<u8> { hidden() }
        fn read(self: &mut Self, _: &[u8]) -> health::Step { hidden() }
    }
};
const _: () = {
    fn eject(a: &mut health::Ejection, b: &health::OutlierPlan, c: Instant) { let _: Duration = health::Ejection::eject(a, b, c); }
    fn until(a: &health::Ejection) { let _: Option<Instant> = health::Ejection::until(a); }
    fn readmit(a: &mut health::Ejection, b: Instant) { let _: bool = health::Ejection::readmit(a, b); }
    fn cancel(a: &mut health::Ejection, b: Instant) { let _: bool = health::Ejection::cancel(a, b); }
    implements!(health::Ejection: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _fields(health::Eligibility { weight, backup, condition }: &health::Eligibility) {
        let _: u32 = field(weight);
        let _: bool = field(backup);
        let _: health::Condition = field(condition);
    }
    implements!(health::Eligibility: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _window() { let _: Duration = health::ErrorRate::WINDOW; }
    fn check(a: &mut health::ErrorRate, b: Instant, c: health::RequestTotals, d: &health::BreakerPlan) { let _: Option<health::RequestTotals> = health::ErrorRate::check(a, b, c, d); }
    fn reset(a: &mut health::ErrorRate) { let _: () = health::ErrorRate::reset(a); }
    implements!(health::ErrorRate: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _variants(value: &health::Finding) { match value {
        health::Finding::Up(a) => { let _: String = field(a); }
        health::Finding::Down(a) => { let _: String = field(a); }
        health::Finding::Full(a) => { let _: String = field(a); }
    } }
    implements!(health::Finding: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(health::HealthReport { verdict, since, streak, latency, seq }: &health::HealthReport) {
        let _: health::Verdict = field(verdict);
        let _: Instant = field(since);
        let _: u32 = field(streak);
        let _: Option<Duration> = field(latency);
        let _: u64 = field(seq);
    }
    fn first(a: health::Verdict, b: Instant) { let _: health::HealthReport = health::HealthReport::first(a, b); }
    implements!(health::HealthReport: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn record_check(a: &mut health::HealthTracker, b: bool, c: Duration, d: &health::CheckPlan, e: Instant) { let _: health::CheckEffect = health::HealthTracker::record_check(a, b, c, d, e); }
    fn apply_votes(a: &mut health::HealthTracker, b: u64, c: Vec<health::Vote>, d: &health::CheckSharing, e: Instant) { let _: health::VoteEffect = health::HealthTracker::apply_votes(a, b, c, d, e); }
    fn connect_failed(a: &mut health::HealthTracker, b: &health::CheckPlan, c: Instant) { let _: bool = health::HealthTracker::connect_failed(a, b, c); }
    fn reset(a: &mut health::HealthTracker) { let _: () = health::HealthTracker::reset(a); }
    fn combined(a: &health::HealthTracker) { let _: health::CombinedVerdict = health::HealthTracker::combined(a); }
    fn own(a: &health::HealthTracker) { let _: Option<health::Verdict> = health::HealthTracker::own(a); }
    fn checked_once(a: &health::HealthTracker) { let _: bool = health::HealthTracker::checked_once(a); }
    fn delegated(a: &health::HealthTracker) { let _: bool = health::HealthTracker::delegated(a); }
    fn votes(a: &health::HealthTracker) { let _: &[health::Vote] = health::HealthTracker::votes(a); }
    implements!(health::HealthTracker: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn enroll(a: &health::LocalVerdicts, b: &base::BackendKey) { let _: () = health::LocalVerdicts::enroll(a, b); }
    fn record(a: &health::LocalVerdicts, b: &base::BackendKey, c: Instant, d: health::CheckResult) { let _: () = health::LocalVerdicts::record(a, b, c, d); }
    fn forget(a: &health::LocalVerdicts, b: &base::BackendKey) { let _: () = health::LocalVerdicts::forget(a, b); }
    fn outdate(a: &health::LocalVerdicts, b: &base::BackendKey) { let _: () = health::LocalVerdicts::outdate(a, b); }
    fn used(a: &health::LocalVerdicts) { let _: usize = health::LocalVerdicts::used(a); }
    fn fresh(a: &health::LocalVerdicts, b: Instant) { let _: Vec<(base::BackendKey, health::OwnVerdict)> = health::LocalVerdicts::fresh(a, b); }
    fn of(a: &health::LocalVerdicts, b: &base::RuleName, c: SocketAddr) { let _: Option<health::OwnVerdict> = health::LocalVerdicts::of(a, b, c); }
    implements!(health::LocalVerdicts: Send + Sync + Unpin + UnwindSafe + Debug + Default);
};
const _: () = { implements!(health::NoVotes: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + health::VoteSource); };
const _: () = {
    fn _fields(health::OutlierPlan { failures, eject_for, max_ejected }: &health::OutlierPlan) {
        let _: u32 = field(failures);
        let _: Duration = field(eject_for);
        let _: base::Ratio = field(max_ejected);
    }
    implements!(health::OutlierPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Default);
};
const _: () = {
    fn _fields(health::OwnVerdict { report, settled, until }: &health::OwnVerdict) {
        let _: health::HealthReport = field(report);
        let _: Instant = field(settled);
        let _: Instant = field(until);
    }
    implements!(health::OwnVerdict: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq);
};
const _: () = {
    fn new(a: impl Into<String>) { let _: health::Password = health::Password::new(a); }
    implements!(health::Password: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + PartialEq + Eq + Debug);
};
const _: () = {
    fn _fields(health::RequestTotals { requests, failures }: &health::RequestTotals) {
        let _: u64 = field(requests);
        let _: u64 = field(failures);
    }
    implements!(health::RequestTotals: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn verdict(a: &health::RiseFall) { let _: Option<health::Verdict> = health::RiseFall::verdict(a); }
    fn own(a: &health::RiseFall) { let _: Option<health::Verdict> = health::RiseFall::own(a); }
    fn run(a: &health::RiseFall) { let _: u32 = health::RiseFall::run(a); }
    fn checked(a: &health::RiseFall) { let _: bool = health::RiseFall::checked(a); }
    fn reset(a: &mut health::RiseFall) { let _: () = health::RiseFall::reset(a); }
    fn adopt(a: &mut health::RiseFall, b: health::Verdict) { let _: Option<health::Verdict> = health::RiseFall::adopt(a, b); }
    fn expire(a: &mut health::RiseFall) { let _: () = health::RiseFall::expire(a); }
    fn record(a: &mut health::RiseFall, b: bool, c: &health::CheckPlan) { let _: Option<health::Verdict> = health::RiseFall::record(a, b, c); }
    implements!(health::RiseFall: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default);
};
const _: () = {
    fn _fields(health::Selection { first, then, panic }: &health::Selection) {
        let _: Vec<(usize, u32)> = field(first);
        let _: Vec<(usize, u32)> = field(then);
        let _: bool = field(panic);
    }
    implements!(health::Selection: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn with<T>(a: &health::SharedCircuit, b: impl FnOnce(&mut health::Circuit) -> T) { let _: T = health::SharedCircuit::with(a, b); }
    fn set_peers(a: &health::SharedCircuit, b: Vec<health::Stance>) { let _: () = health::SharedCircuit::set_peers(a, b); }
    fn apply_peers(a: &health::SharedCircuit, b: Instant, c: Duration) { let _: bool = health::SharedCircuit::apply_peers(a, b, c); }
    fn join_peers(a: &health::SharedCircuit, b: Instant, c: Duration) { let _: () = health::SharedCircuit::join_peers(a, b, c); }
    implements!(health::SharedCircuit: Send + Sync + Unpin + UnwindSafe + Debug + Default);
};
const _: () = {
    fn begin(a: &mut health::SlowStart, b: Instant) { let _: () = health::SlowStart::begin(a, b); }
    fn percent(a: &health::SlowStart, b: Duration, c: Instant) { let _: u32 = health::SlowStart::percent(a, b, c); }
    fn next_step(a: &health::SlowStart, b: Duration, c: Instant) { let _: Option<Instant> = health::SlowStart::next_step(a, b, c); }
    implements!(health::SlowStart: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default);
};
const _: () = {
    fn _fields(health::Stance { uses, failed, cured }: &health::Stance) {
        let _: bool = field(uses);
        let _: Option<Instant> = field(failed);
        let _: Option<Instant> = field(cured);
    }
    implements!(health::Stance: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &health::Step) { match value {
        health::Step::Continue { used, send } => { let _: usize = field(used); let _: Vec<u8> = field(send); }
        health::Step::End { send, finding } => { let _: Vec<u8> = field(send); let _: health::Finding = field(finding); }
    } }
    implements!(health::Step: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(health::Transition { verdict, first }: &health::Transition) {
        let _: health::Verdict = field(verdict);
        let _: bool = field(first);
    }
    implements!(health::Transition: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &health::Verdict) { match value {
        health::Verdict::Up => {}
        health::Verdict::Down => {}
    } }
    fn label(a: health::Verdict) { let _: &'static str = health::Verdict::label(a); }
    implements!(health::Verdict: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + serde::Serialize + serde::de::DeserializeOwned);
};
const _: () = {
    fn _fields(health::Vote { observer, node, report }: &health::Vote) {
        let _: base::NodeName = field(observer);
        let _: base::NodeId = field(node);
        let _: health::HealthReport = field(report);
    }
    implements!(health::Vote: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(health::VoteEffect { transition, check_now, doubted }: &health::VoteEffect) {
        let _: Option<health::Transition> = field(transition);
        let _: bool = field(check_now);
        let _: bool = field(doubted);
    }
    implements!(health::VoteEffect: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn votes<T: health::VoteSource>(a: &T, b: &base::BackendKey) { let _: Vec<health::Vote> = T::votes(a, b); }
    fn check_sharing<T: health::VoteSource>(a: &T) { let _: health::CheckSharing = T::check_sharing(a); }
    fn alone<T: health::VoteSource>(a: &T) { let _: bool = T::alone(a); }
    #[derive(Debug)] struct Custom;
    impl health::VoteSource for Custom {
        fn votes(self: &Self, _: &base::BackendKey) -> Vec<health::Vote> { hidden() }
    }
};
const _: () = { fn dialogue(a: &health::CheckKind) { let _: Option<Box<dyn health::Dialogue>> = health::dialogue(a); } };
const _: () = { fn grpc_health_request(a: &str) { let _: Vec<u8> = health::grpc_health_request(a); } };
const _: () = { fn join(a: Option<health::Verdict>, b: &[health::Vote]) { let _: health::CombinedVerdict = health::join(a, b); } };
const _: () = { fn majority(a: &[health::Vote]) { let _: Option<health::Verdict> = health::majority(a); } };
const _: () = { fn may_eject(a: &health::OutlierPlan, b: usize, c: usize) { let _: bool = health::may_eject(a, b, c); } };
const _: () = { fn most_out(a: &health::OutlierPlan, b: usize) { let _: usize = health::most_out(a, b); } };
const _: () = { fn read_grpc_health(a: &[u8]) { let _: health::Finding = health::read_grpc_health(a); } };
const _: () = { fn select(a: &[health::Eligibility], b: base::Ratio) { let _: health::Selection = health::select(a, b); } };
const _: () = { fn shown(a: &[u8]) { let _: String = health::shown(a); } };
