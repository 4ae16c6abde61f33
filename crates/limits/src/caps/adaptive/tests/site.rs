//! Simulates clients, nodes and two backends in virtual time. Times are in seconds.

use std::collections::{BTreeMap, VecDeque};
use std::f64::consts::TAU;
use std::ops::Range;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::{AdaptiveCap, Ending, Tells};

const BACKENDS: usize = 2;
const DEADLINE: f64 = 3.0;
const QUEUE_TIMEOUT: f64 = 2.0;
/// The time from the start of a new process until it accepts requests.
const UPGRADE_TIME: f64 = 1.0;

/// Poisson arrivals with log-normal service times.
#[derive(Clone)]
pub(super) struct Flow {
    pub(super) rate: u32,
    pub(super) mean: f64,
    pub(super) sigma: f64,
    pub(super) period: Range<u32>,
    pub(super) needs_worker: bool,
    /// After this much work, the request yields its worker, as a thread yields its CPU.
    pub(super) time_slice: f64,
    /// How long the slot stays taken after the response has started.
    pub(super) streams_for: f64,
    /// The backend closes the connection after this time, because the client has left.
    pub(super) cancelled_after: f64,
}

pub(super) fn flow(rate: u32, mean: f64, period: Range<u32>) -> Flow {
    Flow {
        rate,
        mean,
        sigma: 0.5,
        period,
        needs_worker: true,
        time_slice: f64::INFINITY,
        streams_for: 0.0,
        cancelled_after: f64::INFINITY,
    }
}

pub(super) struct Report {
    /// The percentage of each flow whose response started before the deadline.
    pub(super) on_time: Vec<f64>,
    /// The number of requests that found all backends full.
    pub(super) queued: u32,
    pub(super) ends_limited: bool,
}

struct Request {
    flow: usize,
    arrived_at: f64,
    work: f64,
}

enum Event {
    Arrival(Request),
    Yield { backend: usize, sent_at: Instant, request: Request },
    Response { backend: usize, sent_at: Instant, tells: Tells, streams_for: f64 },
    Release { backend: usize },
    Prepare,
    TakeOver(Box<[AdaptiveCap; BACKENDS]>),
}

struct Node {
    caps: [AdaptiveCap; BACKENDS],
    in_flight: [u32; BACKENDS],
    queue: VecDeque<Request>,
    queue_empty_at: f64,
    /// Earlier requests belong to an old process, so they only count as in flight.
    took_over_at: Instant,
}

struct Site<'a> {
    flows: &'a [Flow],
    rng: StdRng,
    origin: Instant,
    phases: [Duration; BACKENDS],
    now: f64,
    /// The events with their nodes, by time and sequence number.
    events: BTreeMap<(Duration, u64), (usize, Event)>,
    sequence: u64,
    nodes: Vec<Node>,
    /// The time at which each worker becomes free.
    workers: [Vec<f64>; BACKENDS],
    report: Report,
}

/// Plays `flows` against backends with this many `workers`. `None` means that they never queue.
pub(super) fn simulate(flows: &[Flow], workers: Option<usize>, nodes: usize, seed: u64) -> Report {
    simulate_with_upgrades(flows, workers, nodes, seed, &[])
}

/// Like [`simulate`], but upgrades all nodes at each time in `upgrades`.
pub(super) fn simulate_with_upgrades(
    flows: &[Flow],
    workers: Option<usize>,
    nodes: usize,
    seed: u64,
    upgrades: &[f64],
) -> Report {
    let mut rng = StdRng::seed_from_u64(seed);
    let origin = Instant::now();
    let phases = [(); BACKENDS].map(|()| Duration::from_secs_f64(64.0 * rng.random::<f64>()));
    let new_node = |_| Node {
        caps: phases.map(|phase| AdaptiveCap::new(u32::MAX, origin, phase)),
        in_flight: [0; BACKENDS],
        queue: VecDeque::new(),
        queue_empty_at: 0.0,
        took_over_at: origin,
    };
    let mut site = Site {
        flows,
        rng,
        origin,
        phases,
        now: 0.0,
        events: BTreeMap::new(),
        sequence: 0,
        nodes: (0..nodes).map(new_node).collect(),
        workers: [(); BACKENDS].map(|()| vec![0.0; workers.unwrap_or(0)]),
        report: Report { on_time: vec![0.0; flows.len()], queued: 0, ends_limited: false },
    };
    site.schedule_arrivals();
    for &at in upgrades {
        (0..nodes).for_each(|node| site.schedule(at, node, Event::Prepare));
    }
    while let Some(((at, _), (node, event))) = site.events.pop_first() {
        site.now = site.now.max(at.as_secs_f64());
        site.handle(node, event);
    }
    let mut caps = site.nodes.iter().flat_map(|node| &node.caps);
    Report { ends_limited: caps.any(|cap| cap.limit() < u32::MAX), ..site.report }
}

impl Flow {
    fn count(&self) -> u32 {
        self.rate * (self.period.end - self.period.start)
    }
}

impl Site<'_> {
    fn instant(&self) -> Instant {
        self.origin + Duration::from_secs_f64(self.now)
    }

    fn schedule(&mut self, at: f64, node: usize, event: Event) {
        self.sequence += 1;
        self.events.insert((Duration::from_secs_f64(at), self.sequence), (node, event));
    }

    fn schedule_arrivals(&mut self) {
        for (index, flow) in self.flows.iter().enumerate() {
            for _ in 0..flow.count() {
                let period = f64::from(flow.period.start)..f64::from(flow.period.end);
                let arrived_at = self.rng.random_range(period);
                let radius = (-2.0 * (1.0 - self.rng.random::<f64>()).ln()).sqrt();
                let normal = radius * (TAU * self.rng.random::<f64>()).cos();
                let work = flow.mean * (flow.sigma * (normal - flow.sigma / 2.0)).exp().min(15.0);
                let node = self.rng.random_range(0..self.nodes.len());
                let request = Request { flow: index, arrived_at, work };
                self.schedule(arrived_at, node, Event::Arrival(request));
            }
        }
    }

    fn handle(&mut self, index: usize, event: Event) {
        let now = self.instant();
        let node = &mut self.nodes[index];
        node.queue.retain(|request| self.now - request.arrived_at < QUEUE_TIMEOUT);
        if node.queue.is_empty() {
            node.queue_empty_at = self.now;
        }
        let is_arrival = matches!(event, Event::Arrival(_));
        match event {
            Event::Arrival(request) => node.queue.push_back(request),
            Event::Yield { backend, sent_at, request } => {
                self.work(index, backend, sent_at, request)
            }
            Event::Response { backend, sent_at, tells, streams_for } => {
                let ending = Ending { took: now - sent_at, tells };
                if sent_at > node.took_over_at {
                    node.caps[backend].end(now, ending, node.in_flight[backend], 0);
                }
                self.schedule(self.now + streams_for, index, Event::Release { backend });
            }
            Event::Release { backend } => node.in_flight[backend] -= 1,
            Event::Prepare => self.prepare_upgrade(index),
            Event::TakeOver(caps) => (node.caps, node.took_over_at) = (*caps, now),
        }
        while let Some((request, backend)) = self.dequeue(index) {
            self.send(index, backend, request);
        }
        self.report.queued += u32::from(is_arrival && !self.nodes[index].queue.is_empty());
    }

    fn prepare_upgrade(&mut self, node: usize) {
        let now = self.instant();
        let caps =
            self.phases.map(|phase| AdaptiveCap::new(u32::MAX, now, phase + (now - self.origin)));
        for (new, old) in caps.iter().zip(&self.nodes[node].caps) {
            if let Some(learned) = old.learned_limit(now) {
                new.resume(learned, now);
            }
        }
        self.schedule(self.now + UPGRADE_TIME, node, Event::TakeOver(Box::new(caps)));
    }

    /// Applies least connections and adaptive LIFO.
    fn dequeue(&mut self, index: usize) -> Option<(Request, usize)> {
        let now = self.instant();
        let node = &mut self.nodes[index];
        node.queue.front()?;
        let mut backends: [usize; BACKENDS] = std::array::from_fn(|backend| backend);
        backends.shuffle(&mut self.rng);
        backends.sort_by_key(|backend| node.in_flight[*backend]);
        let backend = backends.into_iter().find(|&backend| {
            let has_room = || node.in_flight[backend] < node.caps[backend].limit();
            has_room() || node.caps[backend].has_room_after_all(now) && has_room()
        })?;
        let is_standing = self.now - node.queue_empty_at > 1.0;
        let request = if is_standing { node.queue.pop_back() } else { node.queue.pop_front() };
        Some((request?, backend))
    }

    fn send(&mut self, node: usize, backend: usize, request: Request) {
        self.now += 1e-6;
        let sent_at = self.instant();
        self.nodes[node].in_flight[backend] += 1;
        self.nodes[node].caps[backend].begin_at(sent_at);
        self.work(node, backend, sent_at, request);
    }

    fn work(&mut self, node: usize, backend: usize, sent_at: Instant, mut request: Request) {
        let flow = &self.flows[request.flow];
        let mut end = self.now + request.work.min(flow.cancelled_after).min(flow.time_slice);
        if flow.needs_worker
            && let Some(free_at) = self.workers[backend].iter_mut().min_by(|a, b| a.total_cmp(b))
        {
            end += (*free_at - self.now).max(0.0);
            *free_at = end;
        }
        if request.work > flow.time_slice {
            request.work -= flow.time_slice;
            return self.schedule(end, node, Event::Yield { backend, sent_at, request });
        }
        if end - request.arrived_at < DEADLINE {
            self.report.on_time[request.flow] += 100.0 / f64::from(flow.count());
        }
        let tells =
            if request.work > flow.cancelled_after { Tells::AtLeast } else { Tells::Latency };
        let streams_for = flow.streams_for;
        self.schedule(end, node, Event::Response { backend, sent_at, tells, streams_for });
    }
}
