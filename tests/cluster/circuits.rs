//! Circuit breakers for one backend in virtual time. Circuits, permits and gossip machines are
//! real, and clients and the backend are simulated. Every run counts the probes at the backend.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate::base::{BackendKey, KeyHash, LimitId};
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::machine::Input;
use tidegate::cluster::wire::Kind;
use tidegate::health::SharedCircuit;
use tidegate::traffic::{CapKey, OwnerReply, SharedCap};

use crate::fabric::{BAD, Fabric, LAN, Links};
use crate::versions::{NodeVersion, SEVERAL};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(5);
const OPEN_FOR: Duration = Duration::from_secs(2);
/// The backend's response time.
const ANSWER: Duration = Duration::from_millis(150);
const FAILURES: u32 = 5;

/// The state of one node.
struct Side {
    circuit: Arc<SharedCircuit>,
    cap: Arc<SharedCap>,
    in_a_row: u32,
    /// Requests per second.
    rate: f64,
    /// The node can reach the backend.
    reaches: bool,
    /// When its in-flight requests complete.
    requests: Vec<Instant>,
    /// The probe for which the node has requested the permit.
    asking: Option<(RequestId, u64)>,
    /// The in-flight probe, and when it completes.
    probe: Option<(u64, Instant)>,
    /// After a failed probe, the node keeps the probe permit until this time.
    right_until: Option<Instant>,
    has_right: bool,
}

struct Lab {
    fabric: Fabric,
    sides: Vec<Option<Side>>,
    /// The backend is healthy.
    well: bool,
    next_look: Instant,
    next_id: u64,
    probes: u32,
    most_at_once: usize,
    /// Non-probe requests that reached the backend.
    others: u32,
}

impl Lab {
    fn new(mut fabric: Fabric, nodes: usize) -> Lab {
        fabric = fabric.grown(nodes);
        let mut lab = Lab {
            next_look: fabric.now,
            fabric,
            sides: Vec::new(),
            well: true,
            next_id: 0,
            probes: 0,
            most_at_once: 0,
            others: 0,
        };
        for node in 0..nodes {
            // The first release has no circuits, so such a node only acts as an owner of permits.
            let serves = lab.fabric.hosts[node].version != NodeVersion::Released;
            lab.sides.push(serves.then(|| lab.side(node)));
        }
        lab.run(4 * SECOND);
        lab
    }

    fn side(&self, node: usize) -> Side {
        let host = &self.fabric.hosts[node];
        let backend = BackendKey { rule: "web".into(), address: ([10, 9, 9, 9], 80).into() };
        let key = CapKey { limit: LimitId(5), key: KeyHash(9) };
        Side {
            circuit: host.circuits.circuit(&backend),
            cap: host.permits.shared_cap(key, 1),
            in_a_row: 0,
            rate: 40.0,
            reaches: true,
            requests: Vec::new(),
            asking: None,
            probe: None,
            right_until: None,
            has_right: false,
        }
    }

    fn kill(&mut self, node: usize) {
        self.sides[node] = None;
        self.fabric.kill(node);
    }

    fn at(&mut self, node: usize) -> &mut Side {
        self.sides[node].as_mut().expect("it serves")
    }

    fn open(&self) -> Vec<bool> {
        let open = |side: &Side| side.circuit.with(|circuit| circuit.is_open());
        self.sides.iter().flatten().map(open).collect()
    }

    fn run(&mut self, time: Duration) {
        let until = self.fabric.now + time;
        while self.fabric.now < until {
            self.fabric.run(STEP);
            self.answers();
            for node in 0..self.sides.len() {
                if self.sides[node].is_some() {
                    self.requests(node);
                }
            }
            let now = self.fabric.now;
            if now >= self.next_look {
                self.next_look = now + SECOND / 4;
                for side in self.sides.iter().flatten() {
                    if side.circuit.apply_peers(now, OPEN_FOR) {
                        side.circuit.join_peers(now, OPEN_FOR);
                    }
                }
            }
            let probing = self.sides.iter().flatten().filter(|side| side.probe.is_some()).count();
            self.most_at_once = self.most_at_once.max(probing);
        }
    }

    /// Runs until all circuits are open, or closed.
    fn until(&mut self, open: bool, within: Duration) -> Duration {
        let began = self.fabric.now;
        while self.open().iter().any(|is| *is != open) {
            assert!(self.fabric.now < began + within, "open: {:?}", self.open());
            self.run(STEP);
        }
        self.fabric.now - began
    }

    fn requests(&mut self, node: usize) {
        let (now, well) = (self.fabric.now, self.well);
        let comes = self.fabric.rng.random::<f64>();
        let side = self.sides[node].as_mut().expect("it serves");
        let good = well && side.reaches;
        for _ in side.requests.extract_if(.., |at| *at <= now) {
            side.in_a_row = if good { 0 } else { side.in_a_row + 1 };
            if side.in_a_row >= FAILURES {
                side.circuit.with(|circuit| circuit.trip(now, String::new(), OPEN_FOR));
            }
        }
        if let Some((number, _)) = side.probe.take_if(|(_, at)| *at <= now) {
            side.circuit.with(|circuit| circuit.end_probe(number, now, Some(good), OPEN_FOR));
            side.in_a_row = 0;
            side.right_until = Some(if good { now } else { now + SECOND });
        }
        if side.probe.is_none() && side.right_until.is_some_and(|until| until <= now) {
            (side.right_until, side.has_right) = (None, false);
            side.cap.release();
            self.fabric.input(node, Input::Urgent);
        }
        let side = self.sides[node].as_mut().expect("it serves");
        if comes >= side.rate * STEP.as_secs_f64() {
            return;
        }
        if !side.circuit.with(|circuit| circuit.is_open()) {
            side.circuit.with(|circuit| circuit.record_use(now));
            side.requests.push(now + ANSWER);
            self.others += 1;
        } else if let Some(number) = side.circuit.with(|circuit| circuit.begin_probe(now)) {
            self.seek(node, number);
        }
    }

    /// Sends the request as a probe once the node has the probe permit.
    fn seek(&mut self, node: usize, number: u64) {
        let now = self.fabric.now;
        let side = self.sides[node].as_mut().expect("it serves");
        if side.has_right || side.cap.acquire() {
            (side.has_right, side.right_until) = (true, None);
            side.probe = Some((number, now + ANSWER));
            self.probes += 1;
            self.fabric.input(node, Input::Urgent);
            return;
        }
        self.next_id += 1;
        let id = RequestId(self.next_id);
        side.asking = Some((id, number));
        let request = side.cap.key().ask(1);
        self.fabric.input(node, Input::Request { id, request });
    }

    fn answers(&mut self) {
        for (node, id, answer) in std::mem::take(&mut self.fabric.answers) {
            let now = self.fabric.now;
            let Some(side) = &mut self.sides[node] else { continue };
            let Some((_, number)) = side.asking.take_if(|(asked, _)| *asked == id) else {
                continue;
            };
            if let OwnerReply::Granted { .. } = answer {
                self.seek(node, number);
            } else {
                side.circuit.with(|circuit| circuit.postpone_probe(number, now));
            }
        }
    }

    fn health_bytes(&self) -> u64 {
        let living = self.fabric.living().into_iter();
        living.map(|node| self.fabric.machine(node).traffic().sent_of(Kind::Health).1).sum()
    }
}

fn lab(seed: u64, links: Links, nodes: usize) -> Lab {
    Lab::new(Fabric::new(seed, links), nodes)
}

#[test]
fn one_probe_at_a_time_reaches_a_dead_backend_and_its_return_closes_all_circuits() {
    for (nodes, links) in [(3, LAN), (3, BAD), (10, BAD)] {
        let mut lab = lab(210, links, nodes);
        assert!(lab.open().iter().all(|open| !open) && lab.others > 0);
        lab.well = false;
        let opened = lab.until(true, 3 * SECOND);
        lab.run(ANSWER);
        (lab.probes, lab.others) = (0, 0);
        lab.run(40 * SECOND);
        let probes = lab.probes;
        assert_eq!((lab.others, lab.most_at_once), (0, 1), "{nodes} nodes");
        // Expect one probe per two seconds plus its response time. Occasionally a second probe
        // starts before all nodes know of the first.
        assert!((12..=25).contains(&probes), "{probes} probes");
        lab.well = true;
        let closed = lab.until(false, OPEN_FOR + 2 * SECOND);
        println!("{nodes} nodes: open after {opened:?}, {probes} probes, closed after {closed:?}");
        assert_eq!(lab.most_at_once, 1);
        lab.run(5 * SECOND);
        assert!(lab.open().iter().all(|open| !open), "they stay closed");
    }
}

#[test]
fn nodes_that_die_with_the_right_to_probe_leave_it_to_the_others() {
    let mut lab = lab(211, BAD, 5);
    lab.well = false;
    lab.until(true, 3 * SECOND);
    lab.run(ANSWER);
    lab.others = 0;
    for _ in 0..3 {
        let probing = |lab: &Lab| {
            lab.sides.iter().position(|s| s.as_ref().is_some_and(|s| s.probe.is_some()))
        };
        while probing(&lab).is_none() {
            lab.run(STEP);
        }
        let node = probing(&lab).unwrap();
        lab.kill(node);
        lab.probes = 0;
        lab.run(15 * SECOND);
        assert!(lab.probes > 0, "nobody probes after {node} died");
    }
    assert_eq!((lab.others, lab.most_at_once), (0, 1));
    lab.well = true;
    lab.until(false, OPEN_FOR + 2 * SECOND);
}

#[test]
fn a_node_without_requests_keeps_nobody_from_probing() {
    let mut lab = lab(212, LAN, 3);
    lab.well = false;
    lab.until(true, 3 * SECOND);
    // The node that probed last, and still holds the permit, stops receiving requests.
    while lab.probes == 0 {
        lab.run(STEP);
    }
    let holder = lab.sides.iter().flatten().position(|side| side.has_right).unwrap();
    lab.at(holder).rate = 0.0;
    lab.run(10 * SECOND);
    assert!(lab.probes > 3);
    lab.well = true;
    lab.until(false, OPEN_FOR + 2 * SECOND);
}

#[test]
fn a_node_whose_own_way_is_broken_stands_alone_with_it() {
    let mut lab = lab(213, BAD, 3);
    lab.at(0).reaches = false;
    lab.run(20 * SECOND);
    assert_eq!(lab.open(), [true, false, false]);
    lab.at(0).reaches = true;
    lab.until(false, OPEN_FOR + 2 * SECOND);
    // Two of three nodes are a majority.
    (lab.at(0).reaches, lab.at(1).reaches) = (false, false);
    lab.until(true, 3 * SECOND);
    // The third node repeatedly finds the backend healthy, so it still serves most of its requests.
    (lab.at(0).reaches, lab.at(1).reaches) = (true, true);
    lab.until(false, 2 * OPEN_FOR + 2 * SECOND);
}

#[test]
fn parts_of_a_cluster_that_was_cut_probe_for_themselves_and_agree_again() {
    let mut lab = lab(214, BAD, 4);
    lab.well = false;
    lab.until(true, 3 * SECOND);
    lab.fabric.split(&[0], &[1, 2, 3]);
    lab.run(20 * SECOND);
    assert!(lab.most_at_once <= 2, "one on each side");
    lab.fabric.heal();
    lab.run(10 * SECOND);
    lab.most_at_once = 0;
    lab.run(20 * SECOND);
    assert_eq!(lab.most_at_once, 1);
    lab.fabric.split(&[0], &[1, 2, 3]);
    lab.well = true;
    lab.until(false, OPEN_FOR + 12 * SECOND);
}

#[test]
fn nodes_of_other_versions_change_nothing() {
    let mut fabric = Fabric::new(215, BAD);
    fabric.versions = SEVERAL;
    let mut lab = Lab::new(fabric, 6);
    lab.well = false;
    lab.until(true, 3 * SECOND);
    lab.run(20 * SECOND);
    assert_eq!(lab.most_at_once, 1);
    lab.well = true;
    lab.until(false, OPEN_FOR + 2 * SECOND);
}

#[test]
fn circuits_that_stay_closed_cost_no_gossip() {
    let mut lab = lab(216, LAN, 3);
    assert_eq!(lab.health_bytes(), 0);
    lab.run(10 * SECOND);
    assert_eq!(lab.health_bytes(), 0);
}
