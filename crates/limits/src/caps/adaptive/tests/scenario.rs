//! The inputs and results of a simulation. Times are in seconds.

use std::f64::consts::TAU;
use std::ops::Range;

use rand::RngExt as _;
use rand::rngs::StdRng;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) flows: Vec<Flow>,
    pub(super) nodes: usize,
    pub(super) backends: usize,
    /// The workers of each backend. `None` means that it never queues.
    pub(super) workers: Option<usize>,
    /// The time at which the operator adds the limit.
    pub(super) enabled_at: f64,
    /// The report omits earlier requests.
    pub(super) measured_from: f64,
    pub(super) upgrade_at: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    None,
    /// A cluster-wide limit of one request per worker. It exempts requests that need no worker, and
    /// holds the slots of abandoned requests until their work ends.
    Ideal,
    Auto,
}

/// Poisson arrivals with log-normal service times.
#[derive(Clone, Debug)]
pub(super) struct Flow {
    pub(super) rate: f64,
    pub(super) mean: f64,
    pub(super) sigma: f64,
    pub(super) period: Range<u32>,
    pub(super) needs_worker: bool,
    pub(super) is_low_priority: bool,
    /// After this much work, the request yields its worker, as a thread yields its CPU.
    pub(super) time_slice: f64,
    /// How long the slot stays taken after the response has started.
    pub(super) streams_for: f64,
    /// A client leaves after this time.
    pub(super) timeout: f64,
    /// The share of clients that leave early for no reason, as when a tab is closed.
    pub(super) cancelled_share: f64,
    /// The backend closes the connection when the client leaves, but still does the work.
    pub(super) closes_when_abandoned: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) flow: usize,
    pub(super) arrived_at: f64,
    pub(super) leaves_at: f64,
    pub(super) work: f64,
}

#[derive(Default)]
pub(super) struct Report {
    /// The number of requests in each flow, and of responses that started before the client left.
    pub(super) requests: Vec<f64>,
    pub(super) on_time: Vec<f64>,
    /// The number of requests that had to wait in a node.
    pub(super) queued: u32,
    pub(super) ends_limited: bool,
}

/// Clients wait for 3 s, or longer if the requests are always slow.
pub(super) fn flow(rate: impl Into<f64>, mean: f64, period: Range<u32>) -> Flow {
    Flow {
        rate: rate.into(),
        mean,
        sigma: 0.5,
        period,
        needs_worker: true,
        is_low_priority: false,
        time_slice: f64::INFINITY,
        streams_for: 0.0,
        timeout: (3.0 * mean).max(3.0),
        cancelled_share: 0.0,
        closes_when_abandoned: false,
    }
}

impl Scenario {
    /// One node and two backends.
    pub(super) fn new(flows: &[Flow], workers: Option<usize>) -> Self {
        Scenario {
            flows: flows.to_vec(),
            nodes: 1,
            backends: 2,
            workers,
            enabled_at: 0.0,
            measured_from: 0.0,
            upgrade_at: None,
        }
    }

    pub(super) fn draw_requests(&self, rng: &mut StdRng) -> Vec<Request> {
        let mut requests = Vec::new();
        for (index, flow) in self.flows.iter().enumerate() {
            let count = (flow.rate * flow.period.len() as f64).round() as u32;
            requests.extend((0..count).map(|_| flow.draw_request(index, rng)));
        }
        requests
    }
}

impl Flow {
    fn draw_request(&self, flow: usize, rng: &mut StdRng) -> Request {
        let arrived_at = rng.random_range(f64::from(self.period.start)..f64::from(self.period.end));
        let radius = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt();
        let normal = radius * (TAU * rng.random::<f64>()).cos();
        let work = self.mean * (self.sigma * (normal - self.sigma / 2.0)).exp().min(15.0);
        let mut timeout = self.timeout;
        if rng.random_bool(self.cancelled_share) {
            timeout = timeout.min(rng.random_range(0.0..2.0 * self.mean));
        }
        Request { flow, arrived_at, leaves_at: arrived_at + timeout, work }
    }
}

impl Report {
    pub(super) fn percent_by_flow(&self) -> impl Iterator<Item = f64> {
        self.on_time.iter().zip(&self.requests).map(|(on_time, all)| 100.0 * on_time / all)
    }

    pub(super) fn percent(&self) -> f64 {
        100.0 * self.on_time.iter().sum::<f64>() / self.requests.iter().sum::<f64>()
    }
}
