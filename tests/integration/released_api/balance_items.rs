//! The documented items of `tidegate::balance` in 2e5edc43.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use super::*;

const _: () = { use tidegate::balance::{BackendLoad, Candidates, FailureShare, LoadEntry, LoadTable, Loads, MAX_SEQUENCE, PARTS, PeakLatency, PickSeed, Policy, Selector, WeightedBackend, belongs_to}; };
const _: () = {
    fn _fields(balance::BackendLoad { own, failures, latency, .. }: &balance::BackendLoad) {
        let _: AtomicU32 = field(own);
        let _: balance::FailureShare = field(failures);
        let _: balance::PeakLatency = field(latency);
    }
    fn own(a: &balance::BackendLoad) { let _: u32 = balance::BackendLoad::own(a); }
    fn elsewhere(a: &balance::BackendLoad) { let _: u32 = balance::BackendLoad::elsewhere(a); }
    fn load(a: &balance::BackendLoad) { let _: u32 = balance::BackendLoad::load(a); }
    fn effective_load(a: &balance::BackendLoad) { let _: u64 = balance::BackendLoad::effective_load(a); }
    fn update_elsewhere(a: &balance::BackendLoad, b: u64, c: f64) { let _: () = balance::BackendLoad::update_elsewhere(a, b, c); }
    implements!(balance::BackendLoad: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn failed(a: &balance::FailureShare, b: Duration) { let _: () = balance::FailureShare::failed(a, b); }
    fn succeeded(a: &balance::FailureShare, b: impl FnOnce() -> Duration) { let _: () = balance::FailureShare::succeeded(a, b); }
    fn handicap(a: &balance::FailureShare, b: impl FnOnce() -> Duration) { let _: u64 = balance::FailureShare::handicap(a, b); }
    implements!(balance::FailureShare: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn _fields(balance::LoadEntry { key, own, loads }: &balance::LoadEntry) {
        let _: base::BackendKey = field(key);
        let _: u32 = field(own);
        let _: Vec<Arc<balance::BackendLoad>> = field(loads);
    }
    implements!(balance::LoadEntry: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn add(a: &balance::LoadTable, b: &base::BackendKey) { let _: Arc<balance::BackendLoad> = balance::LoadTable::add(a, b); }
    fn entries(a: &balance::LoadTable) { let _: Vec<balance::LoadEntry> = balance::LoadTable::entries(a); }
    implements!(balance::LoadTable: Send + Sync + Unpin + UnwindSafe + Debug + Default);
};
const _: () = {
    fn load<T: balance::Loads>(a: &T, b: usize) { let _: u32 = T::load(a, b); }
    fn effective_load<T: balance::Loads>(a: &T, b: usize) { let _: u64 = T::effective_load(a, b); }
    fn handicap<T: balance::Loads>(a: &T, b: usize) { let _: u64 = T::handicap(a, b); }
    fn failure_penalty<T: balance::Loads>(a: &T, b: usize) { let _: u64 = T::failure_penalty(a, b); }
    fn latency<T: balance::Loads>(a: &T, b: usize) { let _: Option<f32> = T::latency(a, b); }
    fn whole_weight<T: balance::Loads>(a: &T, b: usize, c: u32) { let _: u32 = T::whole_weight(a, b, c); }
    #[derive(Debug)] struct Custom;
    impl balance::Loads for Custom {
        fn load(self: &Self, _: usize) -> u32 { hidden() }
    }
};
const _: () = { let _: u64 = balance::MAX_SEQUENCE; };
const _: () = { let _: u64 = balance::PARTS; };
const _: () = {
    fn add(a: &balance::PeakLatency, b: Duration, c: Duration) { let _: () = balance::PeakLatency::add(a, b, c); }
    fn get(a: &balance::PeakLatency, b: Duration) { let _: Option<f32> = balance::PeakLatency::get(a, b); }
    implements!(balance::PeakLatency: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn _fields(balance::PickSeed { number, noise, client }: &balance::PickSeed) {
        let _: u64 = field(number);
        let _: u64 = field(noise);
        let _: u64 = field(client);
    }
    fn new(a: u64, b: u64, c: u64) { let _: balance::PickSeed = balance::PickSeed::new(a, b, c); }
    implements!(balance::PickSeed: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &balance::Policy) { match value {
        balance::Policy::WeightedRoundRobin => {}
        balance::Policy::LeastConnections => {}
        balance::Policy::PowerOfTwo => {}
        balance::Policy::ConsistentHash => {}
        balance::Policy::Random => {}
        balance::Policy::PeakEwma => {}
    } }
    fn counts_load(a: balance::Policy) { let _: bool = balance::Policy::counts_load(a); }
    implements!(balance::Policy: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn new(a: balance::Policy, b: &[balance::WeightedBackend]) { let _: balance::Selector = balance::Selector::new(a, b); }
    fn candidates<'a, L: balance::Loads>(a: &'a balance::Selector, b: balance::PickSeed, c: &'a L) { let _: balance::Candidates<'a, L> = balance::Selector::candidates(a, b, c); }
    implements!(balance::Selector: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug);
};
const _: () = {
    fn _fields(balance::WeightedBackend { id, weight }: &balance::WeightedBackend) {
        let _: u64 = field(id);
        let _: u32 = field(weight);
    }
    implements!(balance::WeightedBackend: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = { fn belongs_to(a: u64, b: &balance::WeightedBackend, c: impl Iterator<Item = balance::WeightedBackend>) { let _: bool = balance::belongs_to(a, b, c); } };
