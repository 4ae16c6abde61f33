//! Compares `auto` with no limit and with an ideal limit on randomly drawn sites.
//!
//! Each site has 30 s of normal traffic, an event of 60 s, and 20 s of normal traffic again.
//! `SIM_SEED` sets the first seed, and `SIM_CASES` the number of sites.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::scenario::{Flow, Limit, Scenario, flow};
use super::site::simulate;

const EVENT: Range<u32> = 30..90;
const END: u32 = 110;
/// Bounds the cost of a site, in requests per second.
const MAX_CAPACITY: f64 = 100.0;

#[test]
#[ignore = "release: simulates a hundred sites"]
fn sites_with_spare_capacity_are_not_harmed() {
    let passed = percent_of_sites(false, |auto, unlimited| auto >= unlimited - 1.0);
    assert!(passed >= 99.0);
}

/// `auto` stays experimental until 90% of the sites pass. The bound only prevents regressions.
#[test]
#[ignore = "release: simulates a hundred sites"]
fn most_overloaded_sites_come_close_to_an_ideal_limit() {
    let passed = percent_of_sites(true, |auto, ideal| auto >= 0.8 * ideal);
    assert!(passed >= 55.0);
}

/// `passes` receives the percentages that `auto` and the reference serve in time.
fn percent_of_sites(is_overloaded: bool, passes: fn(f64, f64) -> bool) -> f64 {
    let (first, count) = (setting("SIM_SEED", 0), setting("SIM_CASES", 100));
    let reference = if is_overloaded { Limit::Ideal } else { Limit::None };
    let mut passed = 0;
    for seed in first..first + count {
        let scenario = draw_site(is_overloaded, &mut StdRng::seed_from_u64(!seed));
        let [auto, expected] =
            [Limit::Auto, reference].map(|limit| simulate(&scenario, limit, seed).percent());
        if passes(auto, expected) {
            passed += 1;
        } else {
            println!("seed {seed}: {auto:.1}% served instead of {expected:.1}%");
        }
    }
    println!("{passed} of {count} sites pass (overloaded: {is_overloaded})");
    f64::from(100 * passed) / count as f64
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn draw_site(is_overloaded: bool, rng: &mut StdRng) -> Scenario {
    let backends = rng.random_range(1..=3);
    let workers = log_uniform(2.0..32.0, rng).round();
    let all_workers = backends as f64 * workers;
    let pages = draw_pages(all_workers, rng);
    // Loads are multiples of the capacity of `all_workers`.
    let mut load: f64 = rng.random_range(0.1..0.7);
    let peak =
        if is_overloaded { log_uniform(1.3..4.0, rng) } else { load * log_uniform(1.2..10.0, rng) };
    let mut flows = Vec::new();
    let mut slowdown = 1.0;
    if rng.random_bool(0.75) {
        flows.push(draw_wave(&pages, (peak - load) * all_workers, rng));
    } else if is_overloaded {
        // No limit helps if the work alone takes longer than the clients wait.
        slowdown = (peak / load).min(pages.timeout / pages.mean / 3.0);
        load = (peak / slowdown).min(0.8);
    } else {
        slowdown = peak / load;
    }
    let mix = draw_mix(pages, load * all_workers, rng);
    flows.extend(draw_workerless_flows(&mix[0], rng));
    for (period, factor) in [(0..EVENT.start, 1.0), (EVENT, slowdown), (EVENT.end..END, 1.0)] {
        for flow in &mix {
            flows.push(Flow { mean: factor * flow.mean, period: period.clone(), ..flow.clone() });
        }
    }
    let workers = if is_overloaded {
        Some(workers as usize)
    } else {
        let peak_utilization: f64 = rng.random_range(0.4..0.8);
        rng.random_bool(0.5).then_some((workers * peak / peak_utilization).ceil() as usize)
    };
    let start = f64::from(EVENT.start);
    let enabled_at =
        if rng.random_bool(0.25) { rng.random_range(start..start + 15.0) } else { 0.0 };
    Scenario {
        nodes: [1, 1, 2, 3, 3, 5][rng.random_range(0..6)],
        backends,
        enabled_at,
        measured_from: start.max(enabled_at),
        ..Scenario::new(&flows, workers)
    }
}

/// Draws the ordinary requests, except for their rate.
fn draw_pages(all_workers: f64, rng: &mut StdRng) -> Flow {
    let mean = log_uniform(0.03..1.0, rng).max(all_workers / MAX_CAPACITY);
    Flow {
        sigma: rng.random_range(0.2..1.2),
        timeout: log_uniform(2.0..15.0, rng).max(6.0 * mean),
        cancelled_share: sometimes(0.5, 0.0..0.1, rng),
        closes_when_abandoned: rng.random_bool(0.3),
        ..flow(0, mean, 0..END)
    }
}

/// Divides `busy_workers` between the pages and a slower endpoint.
fn draw_mix(pages: Flow, busy_workers: f64, rng: &mut StdRng) -> [Flow; 2] {
    let share = sometimes(0.4, 0.02..0.2, rng);
    let mean = pages.mean * rng.random_range(3.0..10.0);
    let rate = busy_workers / (pages.mean + share * mean);
    let timeout = pages.timeout.max(3.0 * mean);
    [Flow { rate, ..pages.clone() }, Flow { rate: share * rate, mean, timeout, ..pages }]
}

/// Draws additional traffic for the event, which may be slower or have a low priority.
fn draw_wave(pages: &Flow, busy_workers: f64, rng: &mut StdRng) -> Flow {
    let mean = pages.mean * if rng.random_ratio(1, 3) { log_uniform(2.0..10.0, rng) } else { 1.0 };
    Flow {
        rate: busy_workers / mean,
        mean,
        period: EVENT,
        timeout: pages.timeout.max(4.0 * mean),
        is_low_priority: rng.random_bool(0.3),
        ..pages.clone()
    }
}

/// Draws cached pages and long polls.
fn draw_workerless_flows(pages: &Flow, rng: &mut StdRng) -> [Flow; 2] {
    let cached = Flow {
        rate: pages.rate * sometimes(0.5, 0.02..0.5, rng),
        mean: log_uniform(0.001..0.02, rng),
        needs_worker: false,
        closes_when_abandoned: true,
        ..pages.clone()
    };
    let polls = Flow {
        rate: pages.rate * sometimes(0.3, 0.02..0.5, rng),
        mean: rng.random_range(10.0..30.0),
        sigma: 0.1,
        period: rng.random_range(0..60)..END,
        timeout: rng.random_range(10.0..60.0),
        ..cached.clone()
    };
    [cached, polls]
}

/// Returns a value from `range` with this `probability`, or else 0.
fn sometimes(probability: f64, range: Range<f64>, rng: &mut StdRng) -> f64 {
    if rng.random_bool(probability) { rng.random_range(range) } else { 0.0 }
}

fn log_uniform(range: Range<f64>, rng: &mut StdRng) -> f64 {
    rng.random_range(range.start.ln()..range.end.ln()).exp()
}
