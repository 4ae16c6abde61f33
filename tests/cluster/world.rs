//! A limit under load in virtual time, with the real limiter and gossip machines. A central
//! reference bucket receives the same arrivals for comparison.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate::base::LimitId;
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::machine::Input;
use tidegate::traffic::{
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

pub(crate) struct World {
    pub(crate) fabric: Fabric,
    central: Limiter,
    /// Admissions by millisecond since the beginning.
    admitted: Vec<u32>,
    /// Admitted and arrived, by node, since the last call of [`World::counts`].
    counts: Vec<(u64, u64)>,
    refused: u64,
    /// Rejections by the central reference bucket.
    central_refused: u64,
    arrived: u64,
    due: Vec<f64>,
    began: Instant,
    /// Connections that wait for the reply of an owner, and how long the others waited.
    pending: BTreeMap<(usize, RequestId), (OwnerRequest, Instant)>,
    pub(crate) waits: Vec<Duration>,
    next_id: u64,
}

/// The counts between two moments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) arrived: u64,
    pub(crate) admitted: u64,
    pub(crate) refused: u64,
    pub(crate) central_refused: u64,
    /// Admitted and arrived, by node.
    pub(crate) by_node: Vec<(u64, u64)>,
}

impl Counts {
    /// The fraction of arrivals that were rejected beyond the central bucket's rejections.
    pub(crate) fn falsely_refused(&self) -> f64 {
        self.refused.saturating_sub(self.central_refused) as f64 / self.arrived.max(1) as f64
    }

    /// Jain's fairness index (Jain, Chiu, Hawe 1984) over the nodes with arrivals. Each node's
    /// admissions are taken relative to its max-min fair share of all admissions.
    pub(crate) fn jain(&self) -> f64 {
        let mut arrived: Vec<(u64, u64)> =
            self.by_node.iter().copied().filter(|(_, arrived)| *arrived > 0).collect();
        arrived.sort_by_key(|(_, arrived)| *arrived);
        let (mut left, mut sharing) = (self.admitted as f64, arrived.len() as f64);
        let of_fair = arrived.iter().map(|(admitted, arrived)| {
            let fair = (*arrived as f64).min(left / sharing);
            (left, sharing) = (left - fair, sharing - 1.0);
            *admitted as f64 / fair
        });
        let of_fair: Vec<f64> = of_fair.collect();
        let (sum, squares) =
            (of_fair.iter().sum::<f64>(), of_fair.iter().map(|x| x * x).sum::<f64>());
        sum * sum / (of_fair.len() as f64 * squares)
    }
}

impl World {
    /// Starts `nodes` nodes that share `plan`, and idles for two seconds after they converge.
    /// `change` adjusts the fabric before any node starts.
    pub(crate) fn new(
        seed: u64,
        links: Links,
        nodes: usize,
        plan: &LimitPlan,
        change: impl FnOnce(&mut Fabric),
    ) -> World {
        let mut fabric = Fabric::new(seed, links);
        fabric.limit = Some(plan.clone());
        change(&mut fabric);
        for _ in 0..nodes {
            fabric.host();
        }
        for host in 0..nodes {
            fabric.start(host);
        }
        fabric.until("the first full view", Duration::from_secs(60), Fabric::one_view);
        fabric.run(2 * SECOND);
        let unix_ms = EPOCH_MS + (fabric.now - fabric.began).as_millis() as u64;
        let central = Limiter::new(plan.clone(), 7, 7, ClockOrigin { at: fabric.now, unix_ms });
        // Stagger the nodes' arrivals.
        let due = (0..nodes).map(|_| fabric.rng.random_range(0.0..1.0)).collect();
        World {
            central,
            admitted: Vec::new(),
            counts: vec![(0, 0); nodes],
            refused: 0,
            central_refused: 0,
            arrived: 0,
            due,
            began: fabric.now,
            pending: BTreeMap::new(),
            waits: Vec::new(),
            next_id: 0,
            fabric,
        }
    }

    /// Starts one more node, and waits for it to join.
    pub(crate) fn join(&mut self) -> usize {
        let late = self.fabric.host();
        self.counts.push((0, 0));
        self.due.push(0.0);
        self.fabric.start(late);
        self.fabric.until("it is let in", 10 * SECOND, Fabric::one_view);
        late
    }

    /// The owner of the test client's key.
    pub(crate) fn owner(&self) -> usize {
        let living = self.fabric.living();
        let limiter = self.fabric.hosts[living[0]].limiter.as_ref().expect("a limit");
        let key = limiter.key(CLIENT).expect("not exempt");
        let owners = self.fabric.machine(living[0]).limit_sync().owners();
        let owner = owners.of(limiter.plan().id, key).expect("there are members").primary;
        let is_owner = |node: &usize| self.fabric.machine(*node).identity().actor == owner;
        living.into_iter().find(is_owner).expect("it lives")
    }

    /// A client connects to a node.
    pub(crate) fn connect(&mut self, node: usize) -> Decision {
        let now = self.fabric.now;
        let host = &self.fabric.hosts[node];
        let Some(limiter) = host.limiter.as_ref().filter(|_| host.machine.is_some()) else {
            return Decision::Refuse { retry_after: SECOND };
        };
        let decision = limiter.admit(CLIENT, now);
        self.arrived += 1;
        self.counts[node].1 += 1;
        if self.central.admit(CLIENT, now) != Decision::Admit {
            self.central_refused += 1;
        }
        if let Decision::Ask(request) = decision {
            self.next_id += 1;
            let id = RequestId(self.next_id);
            self.pending.insert((node, id), (request, now));
            self.fabric.input(node, Input::Request { id, request });
            self.take_answers();
        }
        self.record(node, decision);
        decision
    }

    fn record(&mut self, node: usize, decision: Decision) {
        match decision {
            Decision::Admit => {
                let at = (self.fabric.now - self.began).as_millis() as usize;
                self.admitted.resize(self.admitted.len().max(at + 1), 0);
                self.admitted[at] += 1;
                self.counts[node].0 += 1;
            }
            Decision::Refuse { .. } => self.refused += 1,
            Decision::Ask(_) => {}
        }
    }

    /// Applies the replies of owners to the connections that waited for them.
    fn take_answers(&mut self) {
        for (node, id, answer) in std::mem::take(&mut self.fabric.answers) {
            let Some((request, since)) = self.pending.remove(&(node, id)) else { continue };
            let now = self.fabric.now;
            self.waits.push(now - since);
            let limiter = self.fabric.hosts[node].limiter.clone().expect("a limit");
            let decision = limiter.answered(request, answer, now);
            self.record(node, decision);
        }
    }

    /// Runs for `time`, with `demand[n]` irregularly spaced connections per second at node n.
    /// Connections to a dead node are not counted.
    pub(crate) fn run(&mut self, time: Duration, demand: &[f64]) {
        let end = self.fabric.now + time;
        while self.fabric.now < end {
            for (node, per_second) in demand.iter().enumerate() {
                let uneven = self.fabric.rng.random_range(0.0..2.0);
                self.due[node] += per_second * STEP.as_secs_f64() * uneven;
                while self.due[node] >= 1.0 {
                    self.due[node] -= 1.0;
                    self.connect(node);
                    self.fabric.ring(node);
                }
            }
            self.fabric.run(STEP);
            self.take_answers();
        }
    }

    /// The counts since the last call.
    pub(crate) fn counts(&mut self) -> Counts {
        let counts = Counts {
            arrived: std::mem::take(&mut self.arrived),
            admitted: self.counts.iter().map(|(admitted, _)| admitted).sum(),
            refused: std::mem::take(&mut self.refused),
            central_refused: std::mem::take(&mut self.central_refused),
            by_node: self.counts.clone(),
        };
        self.counts.iter_mut().for_each(|counts| *counts = (0, 0));
        counts
    }

    /// The highest number of admissions in any sliding `window` so far.
    pub(crate) fn most_in(&self, window: Duration) -> u64 {
        let window = window.as_millis() as usize;
        let (mut sum, mut most) = (0u64, 0);
        for (at, count) in self.admitted.iter().enumerate() {
            sum += u64::from(*count);
            if at >= window {
                sum -= u64::from(self.admitted[at - window]);
            }
            most = most.max(sum);
        }
        most
    }

    /// The highest number of admissions in any `window` aligned to the wall clock.
    pub(crate) fn fullest_window(&self, window: Duration) -> u64 {
        let window = window.as_millis() as u64;
        let began = EPOCH_MS + (self.began - self.fabric.began).as_millis() as u64;
        let mut windows = BTreeMap::<u64, u64>::new();
        for (at, count) in (began..).zip(&self.admitted) {
            *windows.entry(at / window).or_default() += u64::from(*count);
        }
        windows.into_values().max().unwrap_or(0)
    }

    /// The overshoot in the worst 1 s and 10 s, relative to what a single bucket admits.
    pub(crate) fn overshoot(&self, rate: f64, burst: f64) -> (f64, f64) {
        let over = |seconds: u64| {
            let most = self.most_in(Duration::from_secs(seconds)) as f64;
            most / (seconds as f64 * rate + burst) - 1.0
        };
        (over(1), over(10))
    }

    /// The number of limit rows sent so far by all nodes.
    pub(crate) fn rows_sent(&self) -> u64 {
        let counted = |host: usize| self.fabric.machine(host).limit_sync().totals;
        let living = self.fabric.living().into_iter();
        living
            .map(counted)
            .map(|counted| counted.reported + counted.levels + counted.low_keys)
            .sum()
    }
}

/// The same demand at every node.
pub(crate) fn even(nodes: usize, all: f64) -> Vec<f64> {
    vec![all / nodes as f64; nodes]
}

/// Sends 90% of the demand to the first node.
pub(crate) fn skewed(nodes: usize, all: f64) -> Vec<f64> {
    let mut demand = vec![all / 10.0 / (nodes - 1) as f64; nodes];
    demand[0] = all * 0.9;
    demand
}
