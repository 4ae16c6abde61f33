//! Measures one rate limiter decision with a million tracked keys: nanoseconds (median and p99 over
//! batches) and allocations. Exits with status 1 above the targets of 200 ns and no allocations.
//!
//! Keys are random and decisions are serialized, so nearly every decision waits for a cache miss.
//! The cost of a cache miss is measured alternately with the decisions. It can reach 175 ns on a
//! busy or virtual host, so compare hosts by the ratio instead of the nanoseconds.
//!
//! Also measures a ban lookup, with an empty and a full ban list, and the cost of recording a
//! rejected client, both for a few repeat clients and for a flood of distinct ones.
//!
//! `cargo bench --bench decision`

use std::alloc::{GlobalAlloc, Layout};
use std::hint::black_box;
use std::net::IpAddr;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate_base::common::{LimitId, publish_and_view};
use tidegate_cluster::overrides::MAX_BANS;
use tidegate_limits::{
    Action, Algorithm, Bans, Decision, LimitKey, LimitPlan, LimitScope, Limiter, Quota, Sharing,
};
use tidegate_net::Allocator;
use tidegate_net::prefetch;

const KEY_COUNT: u32 = 1_000_000;
const BATCH_SIZE: usize = 1_000;
const BATCHES: usize = 2_000;
const ROUNDS: usize = 10;
const TARGET_NS: f64 = 200.0;

/// The binary's allocator, with an allocation counter.
struct CountingAllocator;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

// SAFETY: every call is forwarded unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { Allocator.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { Allocator.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { Allocator.realloc(ptr, layout, size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { Allocator.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> ExitCode {
    let mut meets_target = true;
    for (name, max_keys) in
        [("all keys fit", KEY_COUNT + KEY_COUNT / 4), ("table full, evicting", KEY_COUNT / 2)]
    {
        meets_target &= bench_decisions(name, max_keys);
    }
    meets_target &= bench_ban_lookups();
    meets_target &= bench_rejection_recording();
    if meets_target {
        return ExitCode::SUCCESS;
    }
    println!("target missed: expected a median of at most {TARGET_NS} ns and no allocations");
    ExitCode::FAILURE
}

/// Measures a decision with capacity for `max_keys`. Returns whether it meets the target.
fn bench_decisions(name: &str, max_keys: u32) -> bool {
    let start = Instant::now();
    let limiter = Limiter::new(limit_plan(max_keys), 1, 2, start).fetching(prefetch);
    for n in 0..KEY_COUNT {
        limiter.admit(client_ip(n), start);
    }
    let mut memory = MemoryProbe::new(limiter.bytes());
    let mut rng = StdRng::seed_from_u64(1);
    let keys: Vec<u32> =
        (0..BATCH_SIZE * BATCHES).map(|_| rng.random_range(0..KEY_COUNT)).collect();
    let (mut decisions, mut dependent_loads, mut independent_loads) =
        (Vec::new(), Vec::new(), Vec::new());
    for times in [&mut decisions, &mut dependent_loads, &mut independent_loads] {
        times.reserve(BATCHES);
    }
    let (mut allocations, mut admitted) = (0, 0);
    // Interleave the three measurements, so that background load affects them equally.
    for round in keys.chunks(BATCH_SIZE * BATCHES / ROUNDS) {
        let allocations_before = ALLOCATIONS.load(Ordering::Relaxed);
        for batch in round.chunks(BATCH_SIZE) {
            let started = Instant::now();
            for n in batch {
                // Make each key depend on the previous result, as if connections arrived one at a
                // time. This prevents the CPU from overlapping decisions.
                let dependency = black_box(admitted >> 63) as u32;
                let decision = limiter.admit(client_ip(*n | dependency), started);
                admitted += u64::from(decision == Decision::Admit);
            }
            decisions.push(ns_per_item(started));
        }
        allocations += ALLOCATIONS.load(Ordering::Relaxed) - allocations_before;
        memory.measure_dependent_loads(&mut dependent_loads);
        memory.measure_independent_loads(&mut independent_loads);
    }
    let ((median, p99), (cache_miss, _)) =
        (median_and_p99(decisions), median_and_p99(dependent_loads));
    println!(
        "{name}: {median:.0} ns median, {p99:.0} ns p99, {allocations} allocations in {} decisions \
         ({admitted} admitted), {:.1} B per key",
        BATCH_SIZE * BATCHES,
        limiter.bytes() as f64 / f64::from(max_keys),
    );
    println!(
        "  random read from a buffer of the same size: {cache_miss:.0} ns ({:.0} ns when reads \
         overlap); a decision takes {:.2} times as long",
        median_and_p99(independent_loads).0,
        median / cache_miss,
    );
    median <= TARGET_NS && allocations == 0
}

/// The address of client `n`. A multiplicative hash spreads clients over the IPv4 space.
fn client_ip(n: u32) -> IpAddr {
    IpAddr::V4(n.wrapping_mul(2_654_435_761).into())
}

/// Returns the nanoseconds per item of a batch, measured from `started`.
fn ns_per_item(started: Instant) -> f64 {
    started.elapsed().as_nanos() as f64 / BATCH_SIZE as f64
}

fn median_and_p99(mut times: Vec<f64>) -> (f64, f64) {
    times.sort_by(f64::total_cmp);
    (times[times.len() / 2], times[times.len() * 99 / 100])
}

/// Measures a ban lookup. Returns whether it meets the target.
fn bench_ban_lookups() -> bool {
    let mut meets_target = true;
    let mut rng = StdRng::seed_from_u64(3);
    let clients: Vec<IpAddr> = (0..BATCH_SIZE * BATCHES)
        .map(|_| client_ip(rng.random_range(0..2 * MAX_BANS as u32)))
        .collect();
    for ban_count in [0, MAX_BANS as u32] {
        // One ban in eight is a network, so that the lookup covers two prefix lengths.
        let network = |n: u32| {
            let prefix_length = if n.is_multiple_of(8) { 24 } else { 32 };
            IpNet::new(client_ip(n), prefix_length)
                .map(|net| (net.trunc(), false))
                .expect("valid network")
        };
        let bans: Vec<(IpNet, bool)> = (0..ban_count).map(network).collect();
        let (_, view) = publish_and_view(Bans::new(bans));
        let (mut times, mut rejected) = (Vec::with_capacity(BATCHES), 0u64);
        // The first load on a thread allocates, so keep it out of the measurement.
        black_box(view.load());
        let allocations = ALLOCATIONS.load(Ordering::Relaxed);
        for batch in clients.chunks(BATCH_SIZE) {
            let started = Instant::now();
            for client in batch {
                rejected += u64::from(view.load().refuses(black_box(*client)));
            }
            times.push(ns_per_item(started));
        }
        let allocations = ALLOCATIONS.load(Ordering::Relaxed) - allocations;
        let (median, p99) = median_and_p99(times);
        println!(
            "{ban_count} bans: {median:.0} ns median, {p99:.0} ns p99, {allocations} allocations ({rejected} rejected)"
        );
        meets_target &= median <= TARGET_NS && allocations == 0;
    }
    meets_target
}

/// Measures recording a rejection. Returns whether it meets the target.
fn bench_rejection_recording() -> bool {
    let mut meets_target = true;
    for (name, clients) in
        [("100 clients, rejected repeatedly", 100), ("each client rejected once", u32::MAX)]
    {
        let start = Instant::now();
        let limiter = Limiter::new(limit_plan(1024), 1, 2, start);
        let mut times = Vec::with_capacity(BATCHES);
        for batch in 0..BATCHES as u32 {
            let started = Instant::now();
            for n in 0..BATCH_SIZE as u32 {
                let client = client_ip((batch * BATCH_SIZE as u32 + n) % clients);
                limiter.record_refusal(black_box(client).into(), started);
            }
            times.push(ns_per_item(started));
        }
        let (median, p99) = median_and_p99(times);
        println!("recording a rejection, {name}: {median:.0} ns median, {p99:.0} ns p99");
        meets_target &= median <= TARGET_NS;
    }
    meets_target
}

/// A buffer the size of a limiter table, for measuring memory latency on this host.
struct MemoryProbe {
    /// Each cache line stores the index of the next, forming a single cycle.
    lines: Vec<[u64; 8]>,
    cursor: u64,
    rng: StdRng,
}

impl MemoryProbe {
    fn new(bytes: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(2);
        let mut lines: Vec<[u64; 8]> = (0..bytes as u64 / 64).map(|n| [n; 8]).collect();
        // Sattolo's shuffle: one cycle.
        for n in (1..lines.len()).rev() {
            lines.swap(n, rng.random_range(0..n));
        }
        MemoryProbe { lines, cursor: 0, rng }
    }

    /// Measures dependent loads, where each waits for the previous one.
    fn measure_dependent_loads(&mut self, times: &mut Vec<f64>) {
        for _ in 0..BATCHES / ROUNDS {
            let started = Instant::now();
            for _ in 0..BATCH_SIZE {
                self.cursor = self.lines[self.cursor as usize][0];
            }
            times.push(ns_per_item(started));
        }
        black_box(self.cursor);
    }

    /// Measures independent loads, which the CPU can overlap.
    fn measure_independent_loads(&mut self, times: &mut Vec<f64>) {
        let mut indexes = [0; BATCH_SIZE];
        for _ in 0..BATCHES / ROUNDS {
            indexes.fill_with(|| self.rng.random_range(0..self.lines.len()));
            let started = Instant::now();
            let sum =
                indexes.iter().fold(0, |sum: u64, index| sum.wrapping_add(self.lines[*index][0]));
            times.push(ns_per_item(started));
            black_box(sum);
        }
    }
}

fn limit_plan(max_keys: u32) -> LimitPlan {
    LimitPlan {
        id: LimitId(1),
        algorithm: Algorithm::TokenBucket(Quota { rate: 10.0, burst: 20.0 }),
        scope: LimitScope::Cluster,
        key: LimitKey::Client,
        action: Action::Delay { queue: 16, max: Duration::from_secs(1) },
        ipv6_prefix: 64,
        exempt: vec![
            "10.0.0.0/8".parse().expect("valid network"),
            "fd00::/8".parse().expect("valid network"),
        ],
        shadow: false,
        max_keys,
        sharing: Sharing::default(),
    }
}
