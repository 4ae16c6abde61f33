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
enum Event {
    /// The request is sent, shortly after admission.
    Sent,
    /// The response starts.
    Responded,
    /// The response is complete, shortly after it started.
    Completed,
}

struct Backend {
    gradient: Gradient,
    started: u64,
    in_flight: u32,
    /// The send times of requests that are queued at the backend.
    waiting: VecDeque<f64>,
    active: usize,
}

struct ClosedLoopSimulation {
    rng: StdRng,
    origin: Instant,
    now: f64,
    backends: [Backend; BACKENDS],
    /// Pending events: time, kind, backend, and the request's send time.
    events: Vec<(f64, Event, usize, f64)>,
    /// The number of clients that are waiting for admission.
    idle: u32,
}

impl ClosedLoopSimulation {
    fn new(seed: u64) -> ClosedLoopSimulation {
        let mut rng = StdRng::seed_from_u64(seed);
        let (origin, phase) = (Instant::now(), Duration::from_millis(rng.random_range(0..10_000)));
        let backend = |_| Backend {
            gradient: Gradient::new(500, origin, phase),
            started: 0,
            in_flight: 0,
            waiting: VecDeque::new(),
            active: 0,
        };
        let backends = std::array::from_fn(backend);
        ClosedLoopSimulation { rng, origin, now: 0.0, backends, events: Vec::new(), idle: 0 }
    }

    /// Returns the current time plus up to 0.5 ms of processing delay.
    fn after_jitter(&mut self) -> f64 {
        self.now + 0.5 * self.rng.random::<f64>()
    }

    /// Admits waiting clients to the least loaded backend that is below its limit.
    fn admit(&mut self) {
        while self.idle > 0 {
            let available = (0..BACKENDS).filter(|index| {
                self.backends[*index].in_flight < self.backends[*index].gradient.limit()
            });
            let Some(index) = available.min_by_key(|index| self.backends[*index].in_flight) else {
                break;
            };
            (self.idle, self.backends[index].in_flight) =
                (self.idle - 1, self.backends[index].in_flight + 1);
            let sent_at = self.after_jitter();
            self.events.push((sent_at, Event::Sent, index, sent_at));
        }
    }

    /// Advances virtual time by `seconds`. A backend takes about 50 ms to process each request.
    fn run(&mut self, seconds: f64) {
        let end = self.now + seconds * 1000.0;
        loop {
            self.admit();
            let earliest = (0..self.events.len())
                .min_by(|a, b| self.events[*a].0.total_cmp(&self.events[*b].0));
            let Some(earliest) = earliest.filter(|earliest| self.events[*earliest].0 < end) else {
                break;
            };
            let (now, event, index, sent_at) = self.events.swap_remove(earliest);
            self.now = now;
            self.handle_event(event, index, sent_at);
            while self.backends[index].active < CONCURRENCY
                && let Some(sent_at) = self.backends[index].waiting.pop_front()
            {
                self.backends[index].active += 1;
                let responded = self.after_jitter() + 50.0;
                self.events.push((responded, Event::Responded, index, sent_at));
            }
        }
        self.now = end;
    }

    /// Applies `event` for a request that was sent to backend `index` at `sent_at` milliseconds.
    fn handle_event(&mut self, event: Event, index: usize, sent_at: f64) {
        let completed = self.after_jitter();
        let backend = &mut self.backends[index];
        match event {
            Event::Sent => {
                backend.started += 1;
                backend.waiting.push_back(self.now);
            }
            Event::Responded => {
                backend.active -= 1;
                let (started, in_flight) = (backend.started, backend.in_flight);
                let took = Duration::from_secs_f64((self.now - sent_at) / 1000.0);
                let now = self.origin + Duration::from_secs_f64(self.now / 1000.0);
                let ending = Ending { took, tells: Tells::Latency };
                backend.gradient.record_completion(
                    now,
                    ending,
                    RequestCounts { started, in_flight, remote_in_flight: 0 },
                );
                self.events.push((completed, Event::Completed, index, sent_at));
            }
            Event::Completed => {
                backend.in_flight -= 1;
                self.idle += 1;
            }
        }
    }
}

/// Returns the median and maximum of the total concurrency over 40 runs. `initial_clients` start
/// immediately and the rest of 100 after two seconds. Measurement starts four seconds later.
fn measure_concurrency(initial_clients: u32) -> (u32, u32) {
    let in_flight = (0..40).map(|seed| {
        let mut sim = ClosedLoopSimulation::new(seed);
        sim.idle = initial_clients;
        sim.run(2.0);
        sim.idle += 100 - initial_clients;
        sim.run(4.0);
        let samples = (0..50).map(|_| {
            sim.run(0.1);
            sim.backends.iter().map(|backend| backend.in_flight).sum::<u32>()
        });
        samples.sum::<u32>() / 50
    });
    let mut in_flight: Vec<u32> = in_flight.collect();
    in_flight.sort_unstable();
    println!("{initial_clients} initial clients, in flight: {in_flight:?}");
    (in_flight[20], in_flight[39])
}

/// Twice the baseline latency is acceptable, which corresponds to 32 concurrent requests.
#[test]
fn closed_loop_clients_are_limited() {
    for initial_clients in [4, 24] {
        let (median, max) = measure_concurrency(initial_clients);
        assert!(
            median < 36 && max < 72,
            "{initial_clients} initial clients: {median}, at most {max}"
        );
    }
}
