//! Simulates clients, nodes and backends in virtual time. Times are in seconds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::queue::Queue;
use super::scenario::{Limit, Report, Request, Scenario};
use crate::{AdaptiveCap, Ending, LowPriorityCap, Tells};

const RECHECK_INTERVAL: f64 = 1.0;
const ABANDONED_HOLD: f64 = 30.0;
/// The time from the start of a new process until it accepts requests.
const UPGRADE_TIME: f64 = 1.0;

#[derive(Clone, Copy)]
struct Attempt {
    request: Request,
    backend: usize,
    sent_at: Instant,
}

enum Event {
    Arrival(Request),
    Recheck,
    Yield(Attempt),
    Abandon(Attempt),
    End(Attempt, Tells),
    Release(Attempt),
    Prepare,
    TakeOver(Vec<AdaptiveCap>),
}

struct Node {
    caps: Vec<AdaptiveCap>,
    in_flight: Vec<u32>,
    low_priority_cap: LowPriorityCap,
    low_priority_in_flight: u32,
    /// The queues of normal and low priority.
    queues: [Queue; 2],
    /// Earlier requests are unknown to `caps`, so they only count as in flight.
    started_at: Instant,
}

struct Site<'a> {
    scenario: &'a Scenario,
    limit: Limit,
    rng: StdRng,
    origin: Instant,
    phases: Vec<f64>,
    now: f64,
    /// The events with their nodes, by time in nanoseconds and sequence number.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    sequence: u64,
    nodes: Vec<Node>,
    /// The time at which each worker of each backend becomes free.
    workers: Vec<Vec<f64>>,
    report: Report,
}

/// A seed yields the same requests under every `limit`.
pub(super) fn simulate(scenario: &Scenario, limit: Limit, seed: u64) -> Report {
    let mut rng = StdRng::seed_from_u64(seed);
    let counts = vec![0.0; scenario.flows.len()];
    let mut site = Site {
        scenario,
        limit,
        phases: (0..scenario.backends).map(|_| rng.random_range(0.0..64.0)).collect(),
        rng,
        origin: Instant::now(),
        now: 0.0,
        events: BTreeMap::new(),
        sequence: 0,
        nodes: Vec::new(),
        workers: vec![vec![0.0; scenario.workers.unwrap_or(0)]; scenario.backends],
        report: Report { requests: counts.clone(), on_time: counts, ..Report::default() },
    };
    let node_count = if limit == Limit::Ideal { 1 } else { scenario.nodes };
    (0..node_count).for_each(|_| site.add_node());
    for request in scenario.draw_requests(&mut site.rng) {
        let node = site.rng.random_range(0..node_count);
        site.report.requests[request.flow] += site.weight(&request);
        site.schedule(request.arrived_at, node, Event::Arrival(request));
    }
    while let Some(((at, _), (node, event))) = site.events.pop_first() {
        site.now = site.now.max(at as f64 / 1e9);
        site.handle(node, event);
        site.dispatch(node);
    }
    let mut caps = site.nodes.iter().flat_map(|node| &node.caps);
    Report { ends_limited: caps.any(|cap| cap.limit() < u32::MAX), ..site.report }
}

impl Site<'_> {
    fn instant(&self, at: f64) -> Instant {
        self.origin + Duration::from_secs_f64(at)
    }

    fn schedule(&mut self, at: f64, node: usize, event: Event) {
        self.sequence += 1;
        self.events.insert(((at * 1e9) as u64, self.sequence), (node, event));
    }

    /// 1 if the report counts the request, or else 0.
    fn weight(&self, request: &Request) -> f64 {
        f64::from(request.arrived_at >= self.scenario.measured_from)
    }

    fn new_caps(&self, at: f64) -> Vec<AdaptiveCap> {
        let phases = self.phases.iter().map(|phase| Duration::from_secs_f64(phase + at));
        phases.map(|phase| AdaptiveCap::new(u32::MAX, self.instant(at), phase)).collect()
    }

    fn add_node(&mut self) {
        if let Some(at) = self.scenario.upgrade_at {
            self.schedule(at, self.nodes.len(), Event::Prepare);
        }
        self.nodes.push(Node {
            caps: self.new_caps(self.scenario.enabled_at),
            in_flight: vec![0; self.scenario.backends],
            low_priority_cap: LowPriorityCap::default(),
            low_priority_in_flight: 0,
            queues: [Queue::new(self.origin), Queue::new(self.origin)],
            started_at: self.instant(self.scenario.enabled_at),
        });
    }

    fn handle(&mut self, index: usize, event: Event) {
        let now = self.instant(self.now);
        let node = &mut self.nodes[index];
        match event {
            Event::Arrival(request) => self.arrive(index, request),
            Event::Yield(attempt) => self.work(index, attempt),
            Event::Abandon(Attempt { request, backend, sent_at }) => {
                let priority = usize::from(self.scenario.flows[request.flow].is_low_priority);
                node.queues[priority].record_abandoned(&request, sent_at);
                if self.limit == Limit::Auto && sent_at > node.started_at {
                    node.caps[backend].record_abandoned(now, sent_at);
                }
            }
            Event::End(Attempt { request, backend, sent_at }, sample_kind)
                if sent_at > node.started_at =>
            {
                let ending = Ending { took: now - sent_at, tells: sample_kind };
                node.caps[backend].end(now, ending, node.in_flight[backend], 0);
                if sample_kind == Tells::Latency && self.now < request.leaves_at {
                    node.low_priority_cap.end(sent_at, now);
                }
            }
            Event::Release(Attempt { request, backend, .. }) => {
                node.in_flight[backend] -= 1;
                node.low_priority_in_flight -=
                    u32::from(self.scenario.flows[request.flow].is_low_priority);
            }
            Event::Prepare => self.prepare_upgrade(index),
            Event::TakeOver(caps) => (node.caps, node.started_at) = (caps, now),
            Event::Recheck | Event::End(..) => {}
        }
    }

    fn prepare_upgrade(&mut self, node: usize) {
        let now = self.instant(self.now);
        let caps = self.new_caps(self.now);
        for (new, old) in caps.iter().zip(&self.nodes[node].caps) {
            if let Some(learned) = old.learned_limit(now) {
                new.resume(learned, now);
            }
        }
        self.schedule(self.now + UPGRADE_TIME, node, Event::TakeOver(caps));
    }

    fn arrive(&mut self, node: usize, request: Request) {
        let flow = &self.scenario.flows[request.flow];
        if self.limit == Limit::Ideal && !flow.needs_worker {
            return self.record_response(&request, self.now + request.work);
        }
        let priority = usize::from(flow.is_low_priority);
        self.nodes[node].queues[priority].push(request, self.now);
        self.dispatch(node);
        if self.nodes[node].queues[priority].has_waiters(self.now) {
            self.report.queued += 1;
            self.schedule(self.now + RECHECK_INTERVAL, node, Event::Recheck);
        }
    }

    fn dispatch(&mut self, node: usize) {
        for is_low_priority in [false, true] {
            let priority = usize::from(is_low_priority);
            while self.nodes[node].queues[priority].has_waiters(self.now)
                && let Some(backend) = self.select_backend(node, is_low_priority)
            {
                if let Some(request) = self.nodes[node].queues[priority].pop(self.now) {
                    self.send(node, backend, request);
                }
            }
        }
    }

    /// Applies least connections within the limits.
    fn select_backend(&mut self, node: usize, is_low_priority: bool) -> Option<usize> {
        let now = self.instant(self.now);
        let node = &mut self.nodes[node];
        if is_low_priority && !node.low_priority_cap.allows(now, node.low_priority_in_flight) {
            return None;
        }
        let mut backends: Vec<usize> = (0..self.scenario.backends).collect();
        backends.rotate_left(self.rng.random_range(0..self.scenario.backends));
        backends.sort_by_key(|backend| node.in_flight[*backend]);
        backends.into_iter().find(|&backend| {
            let (cap, in_flight) = (&node.caps[backend], node.in_flight[backend]);
            if self.limit == Limit::Ideal && now > node.started_at {
                return (in_flight as usize) < self.workers[backend].len();
            }
            in_flight < cap.limit() || cap.has_room_after_all(now) && in_flight < cap.limit()
        })
    }

    fn send(&mut self, index: usize, backend: usize, request: Request) {
        self.now += 1e-6;
        let sent_at = self.instant(self.now);
        let is_low_priority = self.scenario.flows[request.flow].is_low_priority;
        let node = &mut self.nodes[index];
        node.in_flight[backend] += 1;
        node.low_priority_in_flight += u32::from(is_low_priority);
        if self.limit == Limit::Auto && sent_at > node.started_at {
            node.caps[backend].begin_at(sent_at);
            if !is_low_priority {
                node.low_priority_cap.begin(sent_at, node.low_priority_in_flight);
            }
        }
        self.work(index, Attempt { request, backend, sent_at });
    }

    /// Queues one time slice of a request at its backend.
    fn work(&mut self, node: usize, mut attempt: Attempt) {
        let Request { flow, work, leaves_at, .. } = attempt.request;
        let flow = &self.scenario.flows[flow];
        let mut end = self.now + work.min(flow.time_slice);
        if flow.needs_worker
            && let Some(free_at) =
                self.workers[attempt.backend].iter_mut().min_by(|a, b| a.total_cmp(b))
        {
            end += (*free_at - self.now).max(0.0);
            *free_at = end;
        }
        if (self.now..end).contains(&leaves_at) {
            self.schedule(leaves_at, node, Event::Abandon(attempt));
        }
        if work > flow.time_slice {
            attempt.request.work -= flow.time_slice;
            return self.schedule(end, node, Event::Yield(attempt));
        }
        self.record_response(&attempt.request, end);
        let hold = match self.limit {
            Limit::Ideal => f64::INFINITY,
            _ if flow.closes_when_abandoned => 0.0,
            _ => ABANDONED_HOLD,
        };
        let sample_kind = if end > leaves_at + hold { Tells::AtLeast } else { Tells::Latency };
        let end = end.min(leaves_at + hold);
        if self.limit == Limit::Auto {
            self.schedule(end, node, Event::End(attempt, sample_kind));
        }
        self.schedule(end + flow.streams_for, node, Event::Release(attempt));
    }

    fn record_response(&mut self, request: &Request, at: f64) {
        if at < request.leaves_at {
            self.report.on_time[request.flow] += self.weight(request);
        }
    }
}
