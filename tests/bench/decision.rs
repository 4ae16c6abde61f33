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
use mimalloc::MiMalloc;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate::base::{LimitId, publish_and_view};
use tidegate::cluster::overrides::MOST_BANS;
use tidegate::net::prefetch;
use tidegate::traffic::{
    Action, Algorithm, Bans, Decision, LimitKey, LimitPlan, LimitScope, Limiter, Quota, Sharing,
};

const KEYS: u32 = 1_000_000;
const BATCH: usize = 1_000;
const BATCHES: usize = 2_000;
const ROUNDS: usize = 10;
const BAR_NS: f64 = 200.0;

/// The binary's allocator, with an allocation counter.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

// SAFETY: everything is handed on to mimalloc as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the caller keeps the contract of `GlobalAlloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(at, layout, size) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn main() -> ExitCode {
    let mut good = true;
    for (name, max_keys) in [("all keys fit", KEYS + KEYS / 4), ("table full, evicting", KEYS / 2)]
    {
        good &= decide(name, max_keys);
    }
    good &= ask_bans();
    good &= record_refusals();
    if good {
        return ExitCode::SUCCESS;
    }
    println!("above the bar: {BAR_NS} ns median, no allocation");
    ExitCode::FAILURE
}

/// Measures a decision with capacity for `max_keys`. Returns whether it meets the target.
fn decide(name: &str, max_keys: u32) -> bool {
    let start = Instant::now();
    let limiter = Limiter::new(plan(max_keys), 1, 2, start).fetching(prefetch);
    for n in 0..KEYS {
        limiter.admit(client(n), start);
    }
    let mut memory = Memory::new(limiter.bytes());
    let mut rng = StdRng::seed_from_u64(1);
    let asked: Vec<u32> = (0..BATCH * BATCHES).map(|_| rng.random_range(0..KEYS)).collect();
    let (mut decisions, mut waiting, mut streaming) = (Vec::new(), Vec::new(), Vec::new());
    for times in [&mut decisions, &mut waiting, &mut streaming] {
        times.reserve(BATCHES);
    }
    let (mut allocations, mut admitted) = (0, 0);
    // Interleave the three measurements, so that background load affects them equally.
    for round in asked.chunks(BATCH * BATCHES / ROUNDS) {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        for batch in round.chunks(BATCH) {
            let began = Instant::now();
            for n in batch {
                // Make each key depend on the previous result, as if connections arrived one at a
                // time. This prevents the CPU from overlapping decisions.
                let before = black_box(admitted >> 63) as u32;
                let decision = limiter.admit(client(*n | before), began);
                admitted += u64::from(decision == Decision::Admit);
            }
            decisions.push(per_item(began));
        }
        allocations += ALLOCATIONS.load(Ordering::Relaxed) - before;
        memory.wait(&mut waiting);
        memory.stream(&mut streaming);
    }
    let ((median, p99), (fetch, _)) = (middle_and_end(decisions), middle_and_end(waiting));
    println!(
        "{name}: {median:.0} ns median, {p99:.0} ns p99, {allocations} allocations in {} decisions \
         ({admitted} admitted), {:.1} B per key",
        BATCH * BATCHES,
        limiter.bytes() as f64 / f64::from(max_keys),
    );
    println!(
        "  one fetch from as much memory: {fetch:.0} ns ({:.0} ns when many are under way); a \
         decision is {:.2} of it",
        middle_and_end(streaming).0,
        median / fetch,
    );
    median <= BAR_NS && allocations == 0
}

fn client(n: u32) -> IpAddr {
    IpAddr::V4(n.wrapping_mul(2_654_435_761).into())
}

/// Nanoseconds per item of a batch that started at `began`.
fn per_item(began: Instant) -> f64 {
    began.elapsed().as_nanos() as f64 / BATCH as f64
}

/// Median and 99th percentile.
fn middle_and_end(mut times: Vec<f64>) -> (f64, f64) {
    times.sort_by(f64::total_cmp);
    (times[times.len() / 2], times[times.len() * 99 / 100])
}

/// Measures a ban lookup. Returns whether it meets the target.
fn ask_bans() -> bool {
    let mut good = true;
    let mut rng = StdRng::seed_from_u64(3);
    let asked: Vec<IpAddr> =
        (0..BATCH * BATCHES).map(|_| client(rng.random_range(0..2 * MOST_BANS as u32))).collect();
    for number in [0, MOST_BANS as u32] {
        // One ban in eight is a network, so that the lookup covers two prefix lengths.
        let network = |n: u32| {
            let length = if n.is_multiple_of(8) { 24 } else { 32 };
            IpNet::new(client(n), length).map(|net| (net.trunc(), false)).expect("a network")
        };
        let all: Vec<(IpNet, bool)> = (0..number).map(network).collect();
        let (_, view) = publish_and_view(Bans::new(all));
        let (mut times, mut refused) = (Vec::with_capacity(BATCHES), 0u64);
        // The first load on a thread allocates, so keep it out of the measurement.
        black_box(view.load());
        let allocations = ALLOCATIONS.load(Ordering::Relaxed);
        for batch in asked.chunks(BATCH) {
            let began = Instant::now();
            for client in batch {
                refused += u64::from(view.load().refuses(black_box(*client)));
            }
            times.push(per_item(began));
        }
        let allocations = ALLOCATIONS.load(Ordering::Relaxed) - allocations;
        let (median, p99) = middle_and_end(times);
        println!(
            "{number} bans: {median:.0} ns median, {p99:.0} ns p99, {allocations} allocations ({refused} refused)"
        );
        good &= median <= BAR_NS && allocations == 0;
    }
    good
}

/// Measures recording a rejection. Returns whether it meets the target.
fn record_refusals() -> bool {
    let mut good = true;
    for (name, clients) in [("100 clients, refused often", 100), ("each refused once", u32::MAX)] {
        let start = Instant::now();
        let limiter = Limiter::new(plan(1024), 1, 2, start);
        let mut times = Vec::with_capacity(BATCHES);
        for batch in 0..BATCHES as u32 {
            let began = Instant::now();
            for n in 0..BATCH as u32 {
                let client = client((batch * BATCH as u32 + n) % clients);
                limiter.record_refusal(black_box(client).into(), began);
            }
            times.push(per_item(began));
        }
        let (median, p99) = middle_and_end(times);
        println!("record of refusals, {name}: {median:.0} ns median, {p99:.0} ns p99");
        good &= median <= BAR_NS;
    }
    good
}

/// A buffer the size of a limiter table, for measuring memory latency on this host.
struct Memory {
    /// Each cache line stores the index of the next, forming a single cycle.
    lines: Vec<[u64; 8]>,
    at: u64,
    rng: StdRng,
}

impl Memory {
    fn new(bytes: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(2);
        let mut lines: Vec<[u64; 8]> = (0..bytes as u64 / 64).map(|n| [n; 8]).collect();
        // Sattolo's shuffle: one cycle.
        for n in (1..lines.len()).rev() {
            lines.swap(n, rng.random_range(0..n));
        }
        Memory { lines, at: 0, rng }
    }

    /// Measures dependent loads, where each waits for the previous one.
    fn wait(&mut self, times: &mut Vec<f64>) {
        for _ in 0..BATCHES / ROUNDS {
            let began = Instant::now();
            for _ in 0..BATCH {
                self.at = self.lines[self.at as usize][0];
            }
            times.push(per_item(began));
        }
        black_box(self.at);
    }

    /// Measures independent loads, which the CPU can overlap.
    fn stream(&mut self, times: &mut Vec<f64>) {
        let mut from = [0; BATCH];
        for _ in 0..BATCHES / ROUNDS {
            from.fill_with(|| self.rng.random_range(0..self.lines.len()));
            let began = Instant::now();
            let sum = from.iter().fold(0, |sum: u64, at| sum.wrapping_add(self.lines[*at][0]));
            times.push(per_item(began));
            black_box(sum);
        }
    }
}

fn plan(max_keys: u32) -> LimitPlan {
    LimitPlan {
        id: LimitId(1),
        algorithm: Algorithm::TokenBucket(Quota { rate: 10.0, burst: 20.0 }),
        scope: LimitScope::Cluster,
        key: LimitKey::Client,
        action: Action::Delay { queue: 16, max: Duration::from_secs(1) },
        ipv6_prefix: 64,
        exempt: vec!["10.0.0.0/8".parse().expect("a network"), "fd00::/8".parse().expect("too")],
        shadow: false,
        max_keys,
        sharing: Sharing::default(),
    }
}
