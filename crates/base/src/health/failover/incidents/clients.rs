//! Simulated clients, which send requests to the nodes at random times and count the results.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::node::{Backends, CONNECT_ATTEMPTS, Exchange, Node, PLAN};
use super::{Behavior, Incident, Outcome};
use crate::common::time;
use crate::health::failover::RestartWait;

const TICK: Duration = Duration::from_millis(10);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// A successful request that takes longer counts as slow.
const SLOW: Duration = Duration::from_millis(200);
/// The backends are healthy for this many seconds before the incident.
const LEAD: f64 = 3.0;
/// [`Outcome::final_shares`] covers this many seconds.
const FINAL_PERIOD: f64 = 2.0;

struct Request {
    node: usize,
    url: u32,
    started_at: Instant,
    /// The time of the next round, of the response or of the client's timeout.
    due_at: Instant,
    progress: Progress,
}

enum Progress {
    Connecting(RestartWait),
    /// The flag is whether the response is an error. It is `None` if the client times out first.
    Sent(Exchange, Option<bool>),
}

struct Simulation {
    nodes: Vec<Node>,
    rng: StdRng,
    outcome: Outcome,
    is_final_period: bool,
}

/// Plays `incident` against `node_count` nodes, which share its requests.
pub(super) fn play(incident: &Incident<'_>, node_count: usize, seed: u64) -> Outcome {
    let mut simulation = Simulation {
        nodes: (0..node_count).map(|_| Node::new(incident.backends, node_count as u32)).collect(),
        rng: StdRng::seed_from_u64(seed),
        outcome: Outcome { final_shares: vec![0; incident.backends], ..Outcome::default() },
        is_final_period: false,
    };
    // A random lead varies the phase of the health checks.
    let (mut now, mut seconds) = (time::now(), -LEAD * (1.0 + simulation.rng.random::<f64>()));
    let (mut requests, mut next_arrival, mut number) = (Vec::<Request>::new(), seconds, 0);
    while seconds < incident.seconds || !requests.is_empty() {
        let backends = |backend, url| {
            if seconds < 0.0 { incident.normal } else { (incident.behavior)(seconds, backend, url) }
        };
        let has_waiters =
            requests.iter().any(|request| matches!(request.progress, Progress::Connecting(_)));
        simulation.nodes.iter_mut().for_each(|node| node.tick(&backends, has_waiters, now));
        while next_arrival <= seconds && seconds < incident.seconds {
            let rng = &mut simulation.rng;
            next_arrival -= (1.0 - rng.random::<f64>()).ln() / incident.rate;
            number += 1;
            requests.push(Request {
                node: rng.random_range(0..node_count),
                url: (incident.url)(seconds, number, rng.random()),
                started_at: now,
                due_at: now,
                progress: Progress::Connecting(RestartWait::new(&PLAN, CONNECT_ATTEMPTS, now)),
            });
        }
        simulation.is_final_period = seconds > incident.seconds - FINAL_PERIOD;
        requests.retain_mut(|request| {
            request.due_at > now || simulation.advance(request, &backends, now)
        });
        (now, seconds) = (now + TICK, seconds + TICK.as_secs_f64());
    }
    let ejections = simulation.nodes.iter().map(|node| node.ejections).sum();
    Outcome { ejections, ..simulation.outcome }
}

impl Simulation {
    /// Takes the next step of a request that is due. Returns whether the request continues.
    fn advance(&mut self, request: &mut Request, backends: Backends<'_>, now: Instant) -> bool {
        let node = &mut self.nodes[request.node];
        let wait = match &mut request.progress {
            Progress::Connecting(wait) => wait,
            Progress::Sent(exchange, is_error) => {
                node.finish(*exchange, *is_error, now);
                let has_succeeded = *is_error == Some(false);
                self.outcome.failed += u32::from(!has_succeeded);
                self.outcome.slow += u32::from(has_succeeded && now - request.started_at > SLOW);
                return false;
            }
        };
        wait.start_round(now);
        match node.connect(backends, request.url, now) {
            Ok(exchange) => {
                self.outcome.final_shares[exchange.backend] += u32::from(self.is_final_period);
                let (is_error, latency) = match backends(exchange.backend, request.url) {
                    Behavior::Takes(latency) if latency > CLIENT_TIMEOUT => (None, CLIENT_TIMEOUT),
                    Behavior::Takes(latency) => (Some(false), latency),
                    Behavior::Fails | Behavior::Refuses => (Some(true), TICK),
                };
                (request.progress, request.due_at) =
                    (Progress::Sent(exchange, is_error), now + latency);
            }
            Err(round) if round.has_refusals() && wait.round_failed(round, now) => {
                request.due_at = now + wait.next_pause(now, self.rng.random());
            }
            Err(_) => {
                self.outcome.failed += 1;
                return false;
            }
        }
        true
    }
}
