//! Simulates closed-loop clients, which send the next request as soon as they get a response. Each
//! of two backends processes eight requests at a time and completes them together, so arrivals are
//! bursty.

use std::collections::VecDeque;

use super::*;

/// The concurrency of each backend.
const CONCURRENCY: usize = 8;
const BACKENDS: usize = 2;

/// An event in the life of a request. Times are in milliseconds.
#[derive(Clone, Copy)]
enum Step {
    /// The request is sent, shortly after admission.
    Sent,
    /// The response starts.
    Responded,
    /// The response is complete, shortly after it started.
    Completed,
}

struct Backend {
    limit: Gradient,
    started: u64,
    in_flight: u32,
    /// The send times of requests that are queued at the backend.
    waiting: VecDeque<f64>,
    working: usize,
}

struct Clients {
    rng: StdRng,
    origin: Instant,
    now: f64,
    backends: [Backend; BACKENDS],
    /// Pending events: time, kind, backend, and the request's send time.
    steps: Vec<(f64, Step, usize, f64)>,
    /// The number of clients that are waiting for admission.
    idle: u32,
}

impl Clients {
    fn new(seed: u64) -> Clients {
        let mut rng = StdRng::seed_from_u64(seed);
        let (origin, phase) = (Instant::now(), Duration::from_millis(rng.random_range(0..10_000)));
        let backend = |_| Backend {
            limit: Gradient::new(500, origin, phase),
            started: 0,
            in_flight: 0,
            waiting: VecDeque::new(),
            working: 0,
        };
        let backends = std::array::from_fn(backend);
        Clients { rng, origin, now: 0.0, backends, steps: Vec::new(), idle: 0 }
    }

    /// Returns the current time plus up to 0.5 ms of processing delay.
    fn after_jitter(&mut self) -> f64 {
        self.now + 0.5 * self.rng.random::<f64>()
    }

    /// Admits waiting clients to the least loaded backend that is below its limit.
    fn admit(&mut self) {
        while self.idle > 0 {
            let with_room = (0..BACKENDS)
                .filter(|at| self.backends[*at].in_flight < self.backends[*at].limit.limit());
            let Some(at) = with_room.min_by_key(|at| self.backends[*at].in_flight) else { break };
            (self.idle, self.backends[at].in_flight) =
                (self.idle - 1, self.backends[at].in_flight + 1);
            let sent = self.after_jitter();
            self.steps.push((sent, Step::Sent, at, sent));
        }
    }

    fn run(&mut self, seconds: f64) {
        let end = self.now + seconds * 1000.0;
        loop {
            self.admit();
            let first =
                (0..self.steps.len()).min_by(|a, b| self.steps[*a].0.total_cmp(&self.steps[*b].0));
            let Some(first) = first.filter(|first| self.steps[*first].0 < end) else { break };
            let (now, step, at, sent) = self.steps.swap_remove(first);
            self.now = now;
            self.take(step, at, sent);
            while self.backends[at].working < CONCURRENCY
                && let Some(sent) = self.backends[at].waiting.pop_front()
            {
                self.backends[at].working += 1;
                let responded = self.after_jitter() + 50.0;
                self.steps.push((responded, Step::Responded, at, sent));
            }
        }
        self.now = end;
    }

    fn take(&mut self, step: Step, at: usize, sent: f64) {
        let completed = self.after_jitter();
        let backend = &mut self.backends[at];
        match step {
            Step::Sent => {
                backend.started += 1;
                backend.waiting.push_back(self.now);
            }
            Step::Responded => {
                backend.working -= 1;
                let (started, in_flight) = (backend.started, backend.in_flight);
                let took = Duration::from_secs_f64((self.now - sent) / 1000.0);
                let now = self.origin + Duration::from_secs_f64(self.now / 1000.0);
                let ending = Ending { took, tells: Tells::Latency };
                backend.limit.ended(now, ending, Load { started, in_flight, remote_in_flight: 0 });
                self.steps.push((completed, Step::Completed, at, sent));
            }
            Step::Completed => {
                backend.in_flight -= 1;
                self.idle += 1;
            }
        }
    }
}

/// Returns the median and maximum of the total concurrency over 40 runs. `first` clients start
/// immediately and the rest of 100 after two seconds. Measurement starts four seconds later.
fn in_flight(first: u32) -> (u32, u32) {
    let in_flight = (0..40).map(|seed| {
        let mut clients = Clients::new(seed);
        clients.idle = first;
        clients.run(2.0);
        clients.idle += 100 - first;
        clients.run(4.0);
        let samples = (0..50).map(|_| {
            clients.run(0.1);
            clients.backends.iter().map(|backend| backend.in_flight).sum::<u32>()
        });
        samples.sum::<u32>() / 50
    });
    let mut in_flight: Vec<u32> = in_flight.collect();
    in_flight.sort_unstable();
    println!("{first} first, then under way: {in_flight:?}");
    (in_flight[20], in_flight[39])
}

/// Twice the baseline latency is acceptable, which corresponds to 32 concurrent requests.
#[test]
fn closed_loop_clients_are_limited() {
    for first in [4, 24] {
        let (median, max) = in_flight(first);
        assert!(median < 36 && max < 72, "{first} first: {median}, at most {max}");
    }
}
