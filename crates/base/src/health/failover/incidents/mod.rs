//! Plays everyday incidents against the decision logic in virtual time. `benches/incidents.py` plays
//! similar ones against real processes, and the limits here come from its results for other proxies.

mod clients;
mod node;

use std::ops::Range;
use std::time::Duration;

use self::Behavior::{Fails, Refuses, Takes};

const SEEDS: Range<u64> = 0..3;
const NORMAL: Behavior = Takes(Duration::from_millis(30));
const TEN_TIMES_SLOWER: Behavior = Takes(Duration::from_millis(300));
const FROZEN: Behavior = Takes(Duration::MAX);
const CHECK_URL: u32 = 0;
const PAGE_URL: u32 = 1;
const ODD_URL: u32 = 2;

/// How a backend treats a request.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Refuses,
    /// Returns a 5xx status.
    Fails,
    Takes(Duration),
}

struct Incident<'a> {
    backends: usize,
    seconds: f64,
    /// Requests per second.
    rate: f64,
    /// The behavior of all backends before the start.
    normal: Behavior,
    /// The behavior by the seconds since the start, the backend and the URL.
    behavior: &'a dyn Fn(f64, usize, u32) -> Behavior,
    /// The URL by the seconds since the start, the request's number and a random number below 1.
    url: &'a dyn Fn(f64, u32, f64) -> u32,
}

#[derive(Debug, Default)]
struct Outcome {
    failed: u32,
    slow: u32,
    ejections: u32,
    /// The requests that each backend received at the end.
    final_shares: Vec<u32>,
}

impl<'a> Incident<'a> {
    fn new(
        backends: usize,
        seconds: f64,
        behavior: &'a dyn Fn(f64, usize, u32) -> Behavior,
    ) -> Self {
        Incident {
            backends,
            seconds,
            rate: 40.0,
            normal: NORMAL,
            behavior,
            url: &|_, _, _| PAGE_URL,
        }
    }

    /// Asserts `is_acceptable` for one node and for three, with each seed.
    #[track_caller]
    fn assert(&self, is_acceptable: impl Fn(&Outcome) -> bool) {
        for nodes in [1, 3] {
            for seed in SEEDS {
                let outcome = clients::play(self, nodes, seed);
                assert!(is_acceptable(&outcome), "{nodes} nodes, seed {seed}: {outcome:?}");
            }
        }
    }
}

impl Outcome {
    /// Whether the first backend has at least half of its share at the end.
    fn has_recovered(&self) -> bool {
        let total: u32 = self.final_shares.iter().sum();
        2 * self.final_shares[0] * self.final_shares.len() as u32 >= total
    }
}

fn when(condition: bool, behavior: Behavior) -> Behavior {
    if condition { behavior } else { NORMAL }
}

#[test]
fn rolling_restart_fails_no_request() {
    for (backends, downtime, gap) in [(2, 2.0, 1.0), (6, 2.0, 0.5), (2, 12.0, 4.0), (3, 0.3, 0.1)] {
        let period = downtime + gap;
        let behavior = |seconds: f64, backend, _| {
            when((seconds / period) as usize == backend && seconds % period < downtime, Refuses)
        };
        Incident::new(backends, period * backends as f64, &behavior).assert(|run| run.failed == 0);
    }
}

#[test]
fn short_restart_of_all_backends_fails_no_request() {
    for backends in [1, 3] {
        Incident::new(backends, 4.0, &|seconds, _, _| when(seconds < 2.0, Refuses))
            .assert(|run| run.failed == 0 && run.ejections == 0);
    }
}

/// The requests of the last 3 s before the first successful check are served.
#[test]
fn long_restart_fails_only_the_requests_that_cannot_wait() {
    Incident::new(1, 14.0, &|seconds, _, _| when(seconds < 10.0, Refuses))
        .assert(|run| (230..370).contains(&run.failed));
}

#[test]
fn backend_that_is_not_ready_after_a_restart_gets_only_trials() {
    for unready in [Fails, FROZEN, TEN_TIMES_SLOWER] {
        let behavior = |seconds, backend, _| match seconds {
            ..1.0 => when(backend == 0, Refuses),
            _ => when(backend == 0 && seconds < 6.0, unready),
        };
        Incident::new(3, 8.0, &behavior).assert(|run| run.failed <= 3 && run.slow <= 15);
    }
}

#[test]
fn restarted_backend_gets_its_share_back_immediately() {
    Incident::new(3, 5.5, &|seconds, backend, _| when(backend == 0 && seconds < 3.0, Refuses))
        .assert(|run| run.failed == 0 && run.has_recovered());
}

#[test]
fn backend_that_stays_slow_gets_traffic_to_warm_up() {
    Incident::new(3, 20.0, &|_, backend, _| when(backend == 0, Takes(Duration::from_millis(600))))
        .assert(|run| run.final_shares[0] >= 7);
}

#[test]
fn backend_that_returns_only_errors_loses_its_share_until_it_recovers() {
    let behavior =
        |seconds, backend, url| when(backend == 0 && url != CHECK_URL && seconds < 12.0, Fails);
    Incident::new(3, 24.0, &behavior).assert(|run| run.failed <= 16 && run.has_recovered());
}

#[test]
fn frozen_backend_loses_its_share_until_it_recovers() {
    let behavior =
        |seconds, backend, url| when(backend == 0 && url != CHECK_URL && seconds < 15.0, FROZEN);
    Incident::new(3, 24.0, &behavior).assert(|run| run.failed <= 25 && run.has_recovered());
}

#[test]
fn slow_backend_loses_its_share_until_it_recovers() {
    let behavior = |seconds, backend, _| when(backend == 0 && seconds < 12.0, TEN_TIMES_SLOWER);
    Incident::new(3, 16.0, &behavior)
        .assert(|run| run.failed == 0 && run.slow <= 60 && run.has_recovered());
}

#[test]
fn two_bad_backends_of_six_both_lose_their_share() {
    let behavior = |_, backend, url| when(backend < 2 && url != CHECK_URL, Fails);
    Incident::new(6, 10.0, &behavior).assert(|run| run.final_shares[..2] == [0, 0]);
}

/// Only one of three backends may be ejected at a time.
#[test]
fn backends_that_fail_in_turn_take_over_the_ejection() {
    let in_turn = |seconds: f64, backend, url| {
        when((seconds / 4.0) as usize == backend && url != CHECK_URL, Fails)
    };
    Incident::new(3, 12.0, &in_turn).assert(|run| run.failed <= 45);
    Incident::new(3, 8.0, &|_, backend, url| when(backend < 2 && url != CHECK_URL, Fails))
        .assert(|run| run.ejections <= 9);
}

/// The first backend is still suspended when the second one starts to fail.
#[test]
fn recovered_backend_takes_over_when_its_peer_fails() {
    let behavior = |seconds, backend, url| {
        let is_broken = if backend == 0 { seconds < 2.0 } else { seconds > 3.0 };
        when(is_broken && url != CHECK_URL, Fails)
    };
    Incident::new(2, 9.0, &behavior).assert(|run| run.failed < 60 && run.final_shares[1] == 0);
}

/// In a TCP rule, an immediate error page looks like a fast success.
#[test]
fn backend_that_becomes_suspiciously_fast_does_not_make_its_peer_look_slow() {
    let behavior = |seconds, backend, _| {
        let is_instant = backend == 0 && seconds > 6.0;
        Takes(Duration::from_millis(if is_instant { 1 } else { 150 }))
    };
    Incident { normal: Takes(Duration::from_millis(150)), ..Incident::new(2, 16.0, &behavior) }
        .assert(|run| run.ejections == 0);
}

#[test]
fn shared_trouble_ejects_nothing() {
    for trouble in [Fails, TEN_TIMES_SLOWER, FROZEN] {
        Incident::new(3, 8.0, &|seconds, _, url| when(seconds < 5.0 && url != CHECK_URL, trouble))
            .assert(|run| run.ejections == 0);
    }
}

#[test]
fn broken_or_long_polling_url_ejects_nothing() {
    let burst = |seconds, _, random| {
        let share = if (3.0..4.0).contains(&seconds) { 0.8 } else { 0.1 };
        if random < share && seconds > 0.0 { ODD_URL } else { PAGE_URL }
    };
    // With one node, round robin sends all of these to the same backend.
    let in_step = |_, number, _| if number % 3 == 0 { ODD_URL } else { PAGE_URL };
    for url in [&burst as &dyn Fn(f64, u32, f64) -> u32, &in_step] {
        for trouble in [Fails, FROZEN] {
            Incident { url, ..Incident::new(3, 9.0, &|_, _, url| when(url == ODD_URL, trouble)) }
                .assert(|run| run.ejections == 0);
        }
    }
}

/// Every request has its own URL, so only the statistics protect the backends.
#[test]
fn steady_share_of_errors_ejects_nothing() {
    for (rate, seconds) in [(5.0, 100.0), (400.0, 5.0)] {
        let url = |_, number, random| 2 * number + u32::from(random < 0.1);
        Incident {
            rate,
            url: &url,
            ..Incident::new(3, seconds, &|_, _, url| when(url % 2 == 1, Fails))
        }
        .assert(|run| run.ejections == 0);
    }
}

#[test]
fn pool_with_slow_or_briefly_failing_checks_keeps_serving() {
    Incident::new(3, 18.0, &|seconds, _, _| {
        when(seconds < 14.0, Takes(Duration::from_millis(1400)))
    })
    .assert(|run| run.failed == 0 && run.ejections == 0);
    Incident::new(3, 8.0, &|seconds, _, url| when(seconds < 5.0 && url == CHECK_URL, Fails))
        .assert(|run| run.failed == 0);
}

/// Only the checks fail, from at most 9 s until 10 s, and the next check follows within 1 s.
#[test]
fn empty_pool_recovers_within_a_fast_check() {
    let behavior = |seconds, _, url| when(seconds < 10.0 && url == CHECK_URL, Fails);
    Incident::new(3, 13.2, &behavior)
        .assert(|run| (20..230).contains(&run.failed) && run.final_shares.iter().sum::<u32>() > 55);
}
