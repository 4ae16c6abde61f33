//! Runs the elections of several nodes in virtual time, with loss, delay, pauses and partitions.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::{NodeId, time};

use super::connectivity::Observation;
use super::election::{Election, HEARTBEAT_INTERVAL, STANDBY_INTERVAL, TAKEOVER_TIMEOUT};
use super::link_report::LinkReport;
use crate::wire::records::{Condition, Fitness, HeartbeatRow, PoolReport};

pub(super) const STEP: Duration = Duration::from_millis(10);

type Message = (HeartbeatRow, Option<Condition>);

/// Nodes in descending order of priority, and the network between them.
pub(super) struct Simulation {
    pub(super) now: Instant,
    pub(super) rng: StdRng,
    pub(super) nodes: Vec<SimNode>,
    /// The probability that a heartbeat is lost.
    pub(super) loss: f64,
    /// The silence that heartbeats ask their recipients to tolerate.
    pub(super) timeout: Duration,
    /// Whether any host replies to echo requests.
    pub(super) has_icmp: bool,
    /// How often any node has become the holder.
    pub(super) claims: usize,
    /// The senders and recipients between which a firewall drops gossip.
    blocked: Vec<(usize, usize)>,
    /// Arrival time, sender, recipient and content, in the order of sending.
    in_flight: Vec<(Instant, usize, usize, Message, Option<PoolReport>)>,
}

pub(super) struct SimNode {
    pub(super) election: Election,
    /// A paused node does nothing, and its heartbeats queue up.
    pub(super) paused_until: Instant,
    /// Only nodes on the same side reach each other.
    pub(super) side: u8,
    pub(super) failure: Option<Failure>,
    observed: Observation,
    sent: Option<(Instant, Message)>,
    reported: Option<(Instant, LinkReport)>,
    /// The reports that have arrived on the link.
    reports: Vec<LinkReport>,
}

/// A partial failure of a node's network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// A firewall drops incoming IP packets.
    Input,
    /// A firewall drops outgoing IP packets.
    Output,
    /// Only incoming gossip is dropped.
    Gossip,
    /// Only outgoing gossip is dropped.
    Mute,
    /// Gossip from one peer is dropped.
    DropFrom(usize),
    /// The gossip interface has no carrier, but the address's network works.
    Unplugged,
    /// Gossip works, but the address's network does not.
    Detached,
}

impl SimNode {
    fn heartbeat(&self, now: Instant) -> Message {
        (self.election.row(now), Some(self.election.condition(now)))
    }
}

pub(super) fn id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

impl Simulation {
    /// Starts `count` ready nodes, and waits for the first election.
    pub(super) fn start(seed: u64, count: usize, preempt: bool) -> Simulation {
        Simulation::start_with_icmp(seed, count, preempt, true)
    }

    pub(super) fn start_with_icmp(
        seed: u64,
        count: usize,
        preempt: bool,
        has_icmp: bool,
    ) -> Simulation {
        let mut simulation = Simulation::new(time::now(), seed, count, preempt);
        simulation.has_icmp = has_icmp;
        simulation.run(1500);
        assert_eq!((simulation.holders(), simulation.claims), (vec![0], 1), "seed {seed}");
        simulation
    }

    /// Creates `count` ready nodes, of which none holds the address yet.
    pub(super) fn new(now: Instant, seed: u64, count: usize, preempt: bool) -> Simulation {
        let node = |index| {
            let mut election = Election::new([10, 0, 0, 100].into(), id(index), now);
            election.configure(100 - index as u32, preempt);
            election.set_fitness(now, Fitness::Ready);
            SimNode {
                election,
                paused_until: now,
                side: 0,
                failure: None,
                observed: Observation::default(),
                sent: None,
                reported: None,
                reports: Vec::new(),
            }
        };
        Simulation {
            now,
            rng: StdRng::seed_from_u64(seed),
            nodes: (0..count).map(node).collect(),
            loss: 0.0,
            timeout: TAKEOVER_TIMEOUT,
            has_icmp: true,
            claims: 0,
            blocked: Vec::new(),
            in_flight: Vec::new(),
        }
    }

    /// Returns the running nodes that hold the address.
    pub(super) fn holders(&self) -> Vec<usize> {
        let holds =
            |node: &SimNode| node.election.holding().is_some() && node.paused_until <= self.now;
        (0..self.nodes.len()).filter(|index| holds(&self.nodes[*index])).collect()
    }

    pub(super) fn pause(&mut self, index: usize, ms: u64) {
        self.nodes[index].paused_until = self.now + Duration::from_millis(ms);
    }

    pub(super) fn set_fitness(&mut self, index: usize, fitness: Fitness) {
        self.nodes[index].election.set_fitness(self.now, fitness);
    }

    /// Drops the gossip of exactly those senders and recipients that `is_blocked` selects.
    pub(super) fn block_gossip(&mut self, is_blocked: impl Fn(usize, usize) -> bool) {
        let count = self.nodes.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        self.blocked = pairs.filter(|(from, to)| is_blocked(*from, *to)).collect();
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP.as_millis() as u64 {
            self.now += STEP;
            for index in 0..self.nodes.len() {
                if self.nodes[index].paused_until <= self.now {
                    self.probe(index);
                    self.exchange_reports(index);
                    self.run_node(index);
                }
            }
        }
    }

    pub(super) fn probe(&mut self, index: usize) {
        let (now, side) = (self.now, self.nodes[index].side);
        let is_sent = |must_send: fn(&Election, Instant) -> bool| {
            self.nodes.iter().enumerate().any(|(sender, node)| {
                sender != index
                    && node.side == side
                    && node.paused_until <= now
                    && node.failure != Some(Failure::Detached)
                    && must_send(&node.election, now)
            })
        };
        let (has_inquiry, has_objection) =
            (is_sent(Election::must_inquire), is_sent(Election::must_object));
        let node = &mut self.nodes[index];
        node.observed.network = ipnet::IpNet::new([10, 0, 0, 0].into(), 24).ok();
        node.observed.is_blocked = node.failure == Some(Failure::Output);
        if node.failure == Some(Failure::Unplugged) {
            node.election.connectivity.record_gossip_link_down(now);
        }
        if node.failure != Some(Failure::Detached) {
            node.observed.reply_at = Some(now);
            if has_inquiry {
                node.election.receive_inquiry(now);
            }
            if has_objection {
                node.election.receive_objection(now);
            }
        }
        if self.has_icmp
            && !matches!(node.failure, Some(Failure::Input | Failure::Output | Failure::Detached))
        {
            node.observed.echo_at = Some(now);
        }
        node.election.connectivity.observe(node.observed);
    }

    /// Reads the reports that a node has received, and broadcasts its own if that is due.
    pub(super) fn exchange_reports(&mut self, index: usize) {
        let (now, node) = (self.now, &mut self.nodes[index]);
        for report in node.reports.drain(..) {
            node.election.receive_link_report(now, report);
        }
        let Some((report, interval)) = node.election.link_report(now) else { return };
        if node.failure == Some(Failure::Detached)
            || node.reported.is_some_and(|(at, sent)| sent == report && now < at + interval)
        {
            return;
        }
        node.reported = Some((now, report));
        let side = node.side;
        for node in &mut self.nodes {
            if node.side == side && node.failure != Some(Failure::Detached) {
                node.reports.push(report);
            }
        }
    }

    fn run_node(&mut self, index: usize) {
        let previous = self.tenure(index);
        // The timer may fire before or after the queued heartbeats are read.
        if self.rng.random() {
            self.nodes[index].election.poll(self.now);
        }
        self.receive_heartbeats(index);
        self.nodes[index].election.poll(self.now);
        self.count_claim(index, previous);
        if self.is_heartbeat_due(index) {
            self.send_heartbeat(index);
        }
    }

    pub(super) fn receive_heartbeats(&mut self, index: usize) {
        let (now, node) = (self.now, &mut self.nodes[index]);
        for (_, from, _, row, report) in
            self.in_flight.extract_if(.., |m| m.2 == index && m.0 <= now)
        {
            node.election.connectivity.record_heartbeat(now, [10, 1, 0, 1].into());
            node.election.receive(now, id(from), row, self.timeout);
            if let Some(report) = report {
                node.election.receive_pools(now, id(from), &report);
            }
        }
    }

    /// Returns the first term of a node's tenure, if it holds the address.
    pub(super) fn tenure(&self, index: usize) -> Option<u32> {
        self.nodes[index].election.holding().map(|holding| holding.first_term)
    }

    /// Counts a claim if the node has started another tenure than `previous`.
    pub(super) fn count_claim(&mut self, index: usize, previous: Option<u32>) {
        let tenure = self.tenure(index);
        self.claims += usize::from(tenure.is_some() && tenure != previous);
    }

    pub(super) fn is_heartbeat_due(&self, index: usize) -> bool {
        let (now, node) = (self.now, &self.nodes[index]);
        let row = node.heartbeat(now);
        let interval = if row.0.holds { HEARTBEAT_INTERVAL } else { STANDBY_INTERVAL };
        node.sent.is_none_or(|(at, sent)| sent != row || now >= at + interval)
    }

    pub(super) fn send_heartbeat(&mut self, index: usize) {
        let (now, node) = (self.now, &mut self.nodes[index]);
        let row = node.heartbeat(now);
        node.sent = Some((now, row));
        let report = node.election.coverage.report(0, row.0.address);
        if matches!(node.failure, Some(Failure::Output | Failure::Mute)) {
            node.election.connectivity.record_send_failure(now);
            return;
        }
        for to in (0..self.nodes.len()).filter(|to| *to != index) {
            let is_dropped = self.nodes[to].failure == Some(Failure::DropFrom(index))
                || matches!(self.nodes[to].failure, Some(Failure::Input | Failure::Gossip))
                || [index, to]
                    .iter()
                    .any(|end| self.nodes[*end].failure == Some(Failure::Unplugged))
                || self.blocked.contains(&(index, to))
                || self.nodes[to].side != self.nodes[index].side;
            if !is_dropped && !self.rng.random_bool(self.loss) {
                let delay = Duration::from_millis(self.rng.random_range(0..=10));
                self.in_flight.push((now + delay, index, to, row, report.clone()));
            }
        }
    }
}
