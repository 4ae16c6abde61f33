//! Three machines with simulated kernels, on a network that loses, repeats and delays messages.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::{NodeName, time};
use tidegate_net::socket_registry::Transport;
use tidegate_proxy::{FlowChange, FlowCopy, FlowKey};

use crate::services::floating_ips::{Role, Tenure};
use crate::services::flow_copies::flow::Key;
use crate::services::flow_copies::list::Limits;
use crate::services::flow_copies::machine::{Action, Machine};
use crate::services::flow_copies::wire::{Request, Response};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Small enough that lists take several batches, and that the log overflows.
const LIMITS: Limits = Limits { batch: 16, log: 48 };
const STEP: Duration = Duration::from_millis(2);

/// The flows in a kernel. Their ages are zero, as after an adoption.
pub(super) type Kernel = BTreeMap<Key, FlowCopy>;

pub(super) struct Host {
    /// `None` while the process is not running.
    pub(super) machine: Option<Machine>,
    pub(super) role: Role,
    pub(super) kernel: Kernel,
    pub(super) is_admitting: bool,
    pub(super) has_handshakes: bool,
    /// When the gate last opened, and the flows that the kernel had then.
    pub(super) opening: Option<(Instant, Kernel)>,
    /// The released flows that the new holder was not known to have.
    pub(super) unconfirmed: Vec<FlowKey>,
    journal: Option<Vec<FlowChange>>,
}

#[derive(Clone)]
enum Message {
    Request { from: usize, id: u64, request: Request },
    Response { id: u64, result: Option<(Response, Vec<u8>)> },
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) hosts: Vec<Host>,
    pub(super) rng: StdRng,
    /// Whether messages are lost, repeated and delayed.
    pub(super) is_lossy: bool,
    /// The number of payload bytes sent.
    pub(super) traffic: usize,
    address: IpAddr,
    term: u32,
    /// Each message with its time of arrival and its recipient.
    in_flight: Vec<(Instant, usize, Message)>,
}

impl World {
    /// Starts with host 0 as the holder. Even seeds use IPv4, and odd seeds IPv6.
    pub(super) fn new(seed: u64) -> World {
        println!("seed {seed}");
        let host = |_| Host {
            machine: None,
            role: Role { is_candidate: true, ..Role::default() },
            kernel: Kernel::new(),
            is_admitting: true,
            has_handshakes: false,
            opening: None,
            unconfirmed: Vec::new(),
            journal: None,
        };
        let mut world = World {
            now: time::now(),
            hosts: NAMES.map(host).into(),
            rng: StdRng::seed_from_u64(seed),
            is_lossy: false,
            traffic: 0,
            address: ["10.0.0.100", "fd00::100"][seed as usize % 2].parse().unwrap(),
            term: 0,
            in_flight: Vec::new(),
        };
        (0..NAMES.len()).for_each(|index| world.start(index));
        world.elect(0, false);
        world.run(1000);
        world
    }

    /// Starts a new process on a host, which keeps its kernel.
    pub(super) fn start(&mut self, index: usize) {
        let (name, seed) = (NAMES[index].into(), self.rng.random());
        let host = &mut self.hosts[index];
        host.machine = Some(Machine::new(self.now, name, self.address, LIMITS, seed));
        (host.journal, host.is_admitting) = (None, true);
        // The connections of the previous process have ended with it.
        self.in_flight.retain(|(_, to, message)| match message {
            Message::Request { from, .. } => *from != index,
            Message::Response { .. } => *to != index,
        });
    }

    /// Stops all processes, after which no host has the address.
    pub(super) fn stop_all(&mut self) {
        for host in &mut self.hosts {
            (host.machine, host.role) = (None, Role { is_candidate: true, ..Role::default() });
        }
    }

    /// Elects `holder`, and lets all hosts know immediately.
    pub(super) fn elect(&mut self, holder: usize, is_planned: bool) {
        self.claim(holder, is_planned);
        (0..NAMES.len())
            .filter(|index| *index != holder)
            .for_each(|index| self.inform(index, holder));
    }

    /// Elects `holder` without the knowledge of the others.
    pub(super) fn claim(&mut self, holder: usize, is_planned: bool) {
        self.term += 1;
        let host = &mut self.hosts[holder];
        host.role.tenure = Some(Tenure { first_term: self.term, is_planned });
        (host.role.other_holder, host.role.is_held_elsewhere) = (None, false);
        host.opening = None;
    }

    pub(super) fn inform(&mut self, index: usize, holder: usize) {
        let role = &mut self.hosts[index].role;
        (role.tenure, role.is_leased) = (None, false);
        (role.other_holder, role.is_held_elsewhere) = (Some(NAMES[holder].into()), true);
    }

    /// Starts a random flow on a host, unless it admits none. It can reuse the key of an open flow.
    pub(super) fn open_flow(&mut self, index: usize) {
        let listen = SocketAddr::new(self.address, self.rng.random_range(80..82));
        let client = SocketAddr::new(self.neighbor(50), self.rng.random_range(1..100));
        let protocol = if self.rng.random() { Transport::Tcp } else { Transport::Udp };
        let source = if self.rng.random() { self.address } else { client.ip() };
        let source = SocketAddr::new(source, self.rng.random());
        let backend = self.rng.random_range(11..14);
        let backend = SocketAddr::new(self.neighbor(backend), 8080);
        let key = FlowKey { protocol, client, listen };
        if self.hosts[index].is_admitting {
            self.hosts[index].insert(FlowCopy { key, backend, source, age: Duration::ZERO });
        }
    }

    /// Ends a random flow of a host.
    pub(super) fn close_flow(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let position = self.rng.random_range(0..host.kernel.len().max(1));
        let Some((&key, &flow)) = host.kernel.iter().nth(position) else { return };
        host.kernel.remove(&key);
        host.journal.iter_mut().for_each(|journal| journal.push(FlowChange::Closed(flow.key)));
    }

    /// Runs for `millis` while flows start and end on a host.
    pub(super) fn churn(&mut self, index: usize, millis: u64) {
        for _ in 0..millis / 10 {
            if self.rng.random_bool(0.6) {
                self.open_flow(index);
            } else {
                self.close_flow(index);
            }
            self.run(10);
        }
    }

    pub(super) fn run(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            (0..NAMES.len()).for_each(|index| self.poll(index));
            let now = self.now;
            let arrived: Vec<_> = self.in_flight.extract_if(.., |(at, ..)| *at <= now).collect();
            for (_, to, message) in arrived {
                self.deliver(to, message);
                self.poll(to);
            }
            self.now += STEP;
        }
    }

    pub(super) fn neighbor(&self, host: u8) -> IpAddr {
        let prefix = if self.address.is_ipv4() { "10.0.0." } else { "fd00::" };
        format!("{prefix}{host}").parse().unwrap()
    }

    fn poll(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let Some(machine) = &mut host.machine else { return };
        let peers = || {
            let others = NAMES.iter().filter(|name| **name != NAMES[index]);
            others.map(|name| NodeName::from(*name)).collect()
        };
        for action in machine.poll(self.now, host.role.clone(), peers) {
            self.perform(index, action);
        }
    }

    fn perform(&mut self, index: usize, action: Action) {
        let host = &mut self.hosts[index];
        match action {
            Action::Fetch(fetch) => {
                let to = NAMES.iter().position(|name| NodeName::from(*name) == fetch.holder);
                let message =
                    Message::Request { from: index, id: fetch.id, request: fetch.request };
                self.send(to.unwrap(), &message);
            }
            Action::Watch => {
                host.journal =
                    Some(host.kernel.values().copied().map(FlowChange::Opened).collect());
            }
            Action::ReadJournal => {
                let changes = std::mem::take(host.journal.as_mut().expect("no journal"));
                host.machine.as_mut().unwrap().record(self.now, &changes);
            }
            Action::CheckHandshakes => {
                if !host.has_handshakes {
                    host.machine.as_mut().unwrap().end_handshakes(self.now);
                }
            }
            Action::SetAdmitting(is_admitting) => host.is_admitting = is_admitting,
            Action::Import(flows) => {
                flows.for_each(|flow| host.insert(FlowCopy { age: Duration::ZERO, ..flow }));
            }
            Action::Release(unconfirmed) => {
                host.unconfirmed.extend(unconfirmed);
                assert!(!host.role.is_leased, "the host would reset the released flows");
                (host.kernel, host.journal) = (Kernel::new(), None);
            }
            Action::OpenGate(tenure) => {
                assert_eq!(host.role.tenure, Some(tenure));
                (host.opening, host.role.is_leased) = (Some((self.now, host.kernel.clone())), true);
            }
        }
    }

    fn deliver(&mut self, to: usize, message: Message) {
        let machine = self.hosts[to].machine.as_mut();
        match (message, machine) {
            (Message::Request { from, id, request }, machine) => {
                // A host without a process refuses the connection.
                let result = machine.map(|machine| machine.respond(self.now, request));
                self.traffic += result.as_ref().map_or(0, |(_, payload)| payload.len());
                self.send(from, &Message::Response { id, result });
            }
            (Message::Response { id, result }, Some(machine)) => {
                let (response, payload) = result.unzip();
                machine.receive(self.now, id, response.zip(payload.as_deref()));
            }
            (Message::Response { .. }, None) => {}
        }
    }

    fn send(&mut self, to: usize, message: &Message) {
        let count = if self.is_lossy { [0, 1, 1, 1, 2][self.rng.random_range(0..5)] } else { 1 };
        for _ in 0..count {
            let max_delay = if self.is_lossy && self.rng.random_bool(0.2) { 4000 } else { 3 };
            let delay = Duration::from_millis(self.rng.random_range(0..max_delay));
            self.in_flight.push((self.now + delay, to, message.clone()));
        }
    }
}

impl Host {
    pub(super) fn insert(&mut self, flow: FlowCopy) {
        self.kernel.insert(Key::of(&flow.key), flow);
        self.journal.iter_mut().for_each(|journal| journal.push(FlowChange::Opened(flow)));
    }
}
