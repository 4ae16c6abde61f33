//! A limit under load in virtual time, with the real limiter and gossip machines. A central
//! reference bucket receives the same arrivals for comparison.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::LimitId;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::Input;
use tidegate_limits::{
    Action, Algorithm, ClockOrigin, Decision, LimitKey, LimitPlan, LimitScope, Limiter,
    OwnerRequest, Quota, Sharing,
};

use crate::fabric::{EPOCH_MS, Fabric, Links};

/// The client that all scenarios with one key use.
pub(crate) const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The reference limit for the documented figures: 1000/s with a burst of 200.
pub(crate) const RATE: f64 = 1000.0;
pub(crate) const BURST: f64 = 200.0;

/// Interval between rounds of arrivals.
const STEP: Duration = Duration::from_micros(500);
const SECOND: Duration = Duration::from_secs(1);

/// A cluster-wide token bucket per client, with `rate` tokens per second and `burst` capacity.
pub(crate) fn plan(rate: f64, burst: f64) -> LimitPlan {
    LimitPlan {
        id: LimitId(1),
        algorithm: Algorithm::TokenBucket(Quota { rate, burst }),
        scope: LimitScope::Cluster,
        key: LimitKey::Client,
        action: Action::Reject,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys: 8192,
        sharing: Sharing::default(),
    }
}

/// A simulated cluster with one shared limit, and the reference bucket to compare it with.
pub(crate) struct World {
    pub(crate) fabric: Fabric,
    central: Limiter,
    /// Admissions in each millisecond since the start.
    admitted: Vec<u32>,
    /// Admissions and arrivals by node, since the last call to [`World::take_counts`].
    by_node: Vec<(u64, u64)>,
    rejected: u64,
    /// Rejections by the central reference bucket.
    central_rejected: u64,
    arrived: u64,
    /// The fractional connections that have accumulated at each node.
    pending_arrivals: Vec<f64>,
    started_at: Instant,
    /// Connections that are waiting for the key owner's reply.
    pending: BTreeMap<(usize, RequestId), (OwnerRequest, Instant)>,
    /// The wait time of each connection that has received a reply.
    pub(crate) waits: Vec<Duration>,
    next_id: u64,
}

/// The arrivals and decisions in one period.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) arrived: u64,
    pub(crate) admitted: u64,
    pub(crate) rejected: u64,
    pub(crate) central_rejected: u64,
    /// Admissions and arrivals by node.
    pub(crate) by_node: Vec<(u64, u64)>,
}

impl Counts {
    /// The fraction of arrivals that were rejected beyond the central bucket's rejections.
    pub(crate) fn false_rejection_rate(&self) -> f64 {
        self.rejected.saturating_sub(self.central_rejected) as f64 / self.arrived.max(1) as f64
    }

    /// Jain's fairness index (Jain, Chiu, Hawe 1984) over the nodes with arrivals. Each node's
    /// admissions are taken relative to its max-min fair share of all admissions.
    pub(crate) fn fairness_index(&self) -> f64 {
        let mut arrived: Vec<(u64, u64)> =
            self.by_node.iter().copied().filter(|(_, arrived)| *arrived > 0).collect();
        arrived.sort_by_key(|(_, arrived)| *arrived);
        let (mut remaining, mut remaining_nodes) = (self.admitted as f64, arrived.len() as f64);
        let ratios = arrived.iter().map(|(admitted, arrived)| {
            let fair_share = (*arrived as f64).min(remaining / remaining_nodes);
            (remaining, remaining_nodes) = (remaining - fair_share, remaining_nodes - 1.0);
            *admitted as f64 / fair_share
        });
        let ratios: Vec<f64> = ratios.collect();
        let (sum, squares) =
            (ratios.iter().sum::<f64>(), ratios.iter().map(|x| x * x).sum::<f64>());
        sum * sum / (ratios.len() as f64 * squares)
    }
}

impl World {
    /// Starts `nodes` nodes that share `plan`, and idles for two seconds after they converge.
    /// `configure` adjusts the fabric before any node starts.
    pub(crate) fn new(
        seed: u64,
        links: Links,
        nodes: usize,
        plan: &LimitPlan,
        configure: impl FnOnce(&mut Fabric),
    ) -> World {
        let mut fabric = Fabric::new(seed, links);
        fabric.limit = Some(plan.clone());
        configure(&mut fabric);
        for _ in 0..nodes {
            fabric.add_host();
        }
        for host in 0..nodes {
            fabric.start(host);
        }
        fabric.run_until("the views converge", Duration::from_secs(60), Fabric::has_converged);
        fabric.run(2 * SECOND);
        let unix_ms = EPOCH_MS + (fabric.now - fabric.started_at).as_millis() as u64;
        let central = Limiter::new(plan.clone(), 7, 7, ClockOrigin { at: fabric.now, unix_ms });
        // Stagger the nodes' arrivals.
        let pending_arrivals = (0..nodes).map(|_| fabric.rng.random_range(0.0..1.0)).collect();
        World {
            central,
            admitted: Vec::new(),
            by_node: vec![(0, 0); nodes],
            rejected: 0,
            central_rejected: 0,
            arrived: 0,
            pending_arrivals,
            started_at: fabric.now,
            pending: BTreeMap::new(),
            waits: Vec::new(),
            next_id: 0,
            fabric,
        }
    }

    /// Starts one more node, and waits for it to join.
    pub(crate) fn add_node(&mut self) -> usize {
        let new_node = self.fabric.add_host();
        self.by_node.push((0, 0));
        self.pending_arrivals.push(0.0);
        self.fabric.start(new_node);
        self.fabric.run_until("the node joins", 10 * SECOND, Fabric::has_converged);
        new_node
    }

    /// The index of the node that owns the test client's key, and keeps its cluster-wide bucket.
    pub(crate) fn owner(&self) -> usize {
        let running = self.fabric.running_hosts();
        let limiter = self.fabric.hosts[running[0]].limiter.as_ref().expect("a limit");
        let key = limiter.key(CLIENT).expect("not exempt");
        let owners = self.fabric.machine(running[0]).limit_sync().tables().owners();
        let owner = owners.for_key(limiter.plan().id, key).expect("there are members").primary;
        let is_owner = |node: &usize| self.fabric.machine(*node).identity().actor == owner;
        running.into_iter().find(is_owner).expect("the owner is running")
    }

    /// Connects the test client to `node`, and returns the limiter's decision.
    pub(crate) fn connect(&mut self, node: usize) -> Decision {
        let now = self.fabric.now;
        let host = &self.fabric.hosts[node];
        let (Some(limiter), Some(_)) = (&host.limiter, &host.machine) else {
            return Decision::Refuse { retry_after: SECOND };
        };
        let decision = limiter.admit(CLIENT, now);
        self.arrived += 1;
        self.by_node[node].1 += 1;
        if self.central.admit(CLIENT, now) != Decision::Admit {
            self.central_rejected += 1;
        }
        if let Decision::Ask(request) = decision {
            self.next_id += 1;
            let id = RequestId(self.next_id);
            self.pending.insert((node, id), (request, now));
            self.fabric.input(node, Input::Request { id, request });
            self.apply_replies();
        }
        self.count_decision(node, decision);
        decision
    }

    /// Counts an admission or a rejection on `node`. A decision that still waits for the key's
    /// owner is counted when the reply arrives.
    fn count_decision(&mut self, node: usize, decision: Decision) {
        match decision {
            Decision::Admit => {
                let millisecond = (self.fabric.now - self.started_at).as_millis() as usize;
                self.admitted.resize(self.admitted.len().max(millisecond + 1), 0);
                self.admitted[millisecond] += 1;
                self.by_node[node].0 += 1;
            }
            Decision::Refuse { .. } => self.rejected += 1,
            Decision::Ask(_) => {}
        }
    }

    /// Applies the replies of owners to the connections that waited for them.
    fn apply_replies(&mut self) {
        for (node, id, reply) in std::mem::take(&mut self.fabric.owner_replies) {
            let Some((request, since)) = self.pending.remove(&(node, id)) else { continue };
            let now = self.fabric.now;
            self.waits.push(now - since);
            let limiter = self.fabric.hosts[node].limiter.clone().expect("a limit");
            let decision = limiter.answered(request, reply, now);
            self.count_decision(node, decision);
            self.fabric.wake_if_urgent(node);
        }
    }

    /// Runs for `duration`, with `demand[n]` irregularly spaced connections per second at node n.
    /// Connections to a dead node are not counted.
    pub(crate) fn run(&mut self, duration: Duration, demand: &[f64]) {
        let end = self.fabric.now + duration;
        while self.fabric.now < end {
            for (node, per_second) in demand.iter().enumerate() {
                let jitter = self.fabric.rng.random_range(0.0..2.0);
                self.pending_arrivals[node] += per_second * STEP.as_secs_f64() * jitter;
                while self.pending_arrivals[node] >= 1.0 {
                    self.pending_arrivals[node] -= 1.0;
                    self.connect(node);
                    self.fabric.wake_if_urgent(node);
                }
            }
            self.fabric.run(STEP);
            self.apply_replies();
        }
    }

    /// The counts since the last call.
    pub(crate) fn take_counts(&mut self) -> Counts {
        let counts = Counts {
            arrived: std::mem::take(&mut self.arrived),
            admitted: self.by_node.iter().map(|(admitted, _)| admitted).sum(),
            rejected: std::mem::take(&mut self.rejected),
            central_rejected: std::mem::take(&mut self.central_rejected),
            by_node: self.by_node.clone(),
        };
        self.by_node.iter_mut().for_each(|counts| *counts = (0, 0));
        counts
    }

    /// The highest number of admissions in any sliding `window` so far.
    pub(crate) fn max_in_sliding_window(&self, window: Duration) -> u64 {
        let window = window.as_millis() as usize;
        let (mut sum, mut max_admitted) = (0u64, 0);
        for (millisecond, count) in self.admitted.iter().enumerate() {
            sum += u64::from(*count);
            if millisecond >= window {
                sum -= u64::from(self.admitted[millisecond - window]);
            }
            max_admitted = max_admitted.max(sum);
        }
        max_admitted
    }

    /// The highest number of admissions in any `window` aligned to the wall clock.
    pub(crate) fn max_in_fixed_window(&self, window: Duration) -> u64 {
        let window = window.as_millis() as u64;
        let started_at = EPOCH_MS + (self.started_at - self.fabric.started_at).as_millis() as u64;
        let mut windows = BTreeMap::<u64, u64>::new();
        for (unix_ms, count) in (started_at..).zip(&self.admitted) {
            *windows.entry(unix_ms / window).or_default() += u64::from(*count);
        }
        windows.into_values().max().unwrap_or(0)
    }

    /// The overshoot in the worst 1 s and 10 s, relative to what a single bucket admits.
    pub(crate) fn overshoot(&self, rate: f64, burst: f64) -> (f64, f64) {
        let overshoot_in = |seconds: u64| {
            let max_admitted = self.max_in_sliding_window(Duration::from_secs(seconds)) as f64;
            max_admitted / (seconds as f64 * rate + burst) - 1.0
        };
        (overshoot_in(1), overshoot_in(10))
    }

    /// The number of limit rows sent so far by all nodes.
    pub(crate) fn rows_sent(&self) -> u64 {
        let totals = |host: usize| self.fabric.machine(host).limit_sync().totals();
        let running = self.fabric.running_hosts().into_iter();
        running.map(totals).map(|totals| totals.reported + totals.levels + totals.low_keys).sum()
    }
}

/// Spreads the demand evenly over the nodes.
pub(crate) fn even_demand(nodes: usize, total_rate: f64) -> Vec<f64> {
    vec![total_rate / nodes as f64; nodes]
}

/// Sends 90% of the demand to the first node.
pub(crate) fn skewed_demand(nodes: usize, total_rate: f64) -> Vec<f64> {
    let mut demand = vec![total_rate / 10.0 / (nodes - 1) as f64; nodes];
    demand[0] = total_rate * 0.9;
    demand
}
