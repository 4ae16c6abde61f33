//! Feeds datagrams to a complete gossip machine with one other member, in virtual time.
//!
//! An input is a sequence of steps:
//!
//! ```text
//!   | sender 1 | kind 1 | length 2 | bytes …   | sender 1 | kind 1 | length 2 | bytes …
//! ```
//!
//! The bytes are a raw datagram, or the payload of a valid datagram of `kind` from the member or an
//! unknown node, which reaches the code behind validation. A step can also advance time by 10 ms
//! per byte.
//!
//! Invariants: every datagram is counted once, replies are bounded, an unknown node cannot change
//! the membership, and the machine never requests unbounded wakeups.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, BootId, NodeId, time};
use tidegate_cluster::MAX_MEMBERS;
use tidegate_cluster::machine::{GossipMachine, Input, MachineDeps, Output, Setup};
use tidegate_cluster::membership::identity::Identity;
use tidegate_cluster::transport::push_pull::StreamId;
use tidegate_cluster::wire::records::{Challenge, Join, Meta, Record, decode_records};
use tidegate_cluster::wire::{Kind, MAX_DATAGRAM, MAX_PAYLOAD, PlainCodec};

/// The initial wall clock time, in milliseconds since the Unix epoch.
pub const EPOCH_MS: u64 = 1_800_000_000_000;
/// The machine that is fuzzed.
pub const LOCAL: Actor = actor(0x0202);
/// The other member, with the IDs used in the wire format's golden files.
pub const PEER: Actor =
    Actor { node: NodeId(0x0102_0304_0506_0708), boot: BootId::new(0x0a0b_0c0d_0e0f) };
/// A node that the machine does not know.
pub const UNKNOWN_NODE: Actor = actor(0x0303);

/// Maximum number of steps per input.
const MAX_STEPS: usize = 64;
/// Maximum virtual time per input. The longest timer is the suspicion timeout.
const MAX_DURATION: Duration = Duration::from_secs(20);
/// Maximum number of replies to one datagram. Views and verdicts are sent in full.
const MAX_REPLIES: usize = 64;
/// Maximum number of wakeups per second of virtual time.
const MAX_WAKEUPS_PER_SEC: u32 = 2000;

/// The sender of a step, selected by its first byte.
pub mod source {
    /// A raw datagram.
    pub const RAW: u8 = 0;
    /// The payload of a datagram from the member.
    pub const PEER: u8 = 1;
    /// The payload of a datagram from an unknown node.
    pub const UNKNOWN_NODE: u8 = 2;
    /// No datagram; time advances.
    pub const ADVANCE_TIME: u8 = 3;
    /// The number of sender values.
    pub const COUNT: u8 = 4;
}

const fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), boot: BootId::new(node) }
}

/// The gossip address of a test node.
pub fn address(actor: Actor) -> SocketAddr {
    let last_octet = match actor {
        PEER => 1,
        LOCAL => 2,
        _ => 3,
    };
    SocketAddr::from(([10, 0, 0, last_octet], 9090))
}

/// The SWIM membership identity of a test node.
pub fn identity(actor: Actor) -> Identity {
    Identity { actor, address: address(actor), generation: EPOCH_MS }
}

/// Encodes one step of an input.
pub fn encode_step(sender: u8, kind: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("the length fits in 16 bits").to_be_bytes();
    [&[sender, kind], &length[..], bytes].concat()
}

/// Runs `input` as a sequence of steps (see `encode_step`) against a new gossip machine.
pub fn fuzz(mut input: &[u8]) {
    let mut harness = Harness::new();
    for _ in 0..MAX_STEPS {
        let Some((head, rest)) = input.split_at_checked(4) else { return };
        let length = usize::from(u16::from_be_bytes([head[2], head[3]])).min(rest.len());
        let (bytes, rest) = rest.split_at(length);
        input = rest;
        harness.step(head[0] % source::COUNT, head[1], bytes);
    }
}

/// The machine, and encoders for the member and the unknown node.
pub struct Harness {
    started_at: Instant,
    pub(super) now: Instant,
    pub(super) machine: GossipMachine,
    /// The machine's pending stream outputs.
    streams: Vec<Output>,
    local: PlainCodec,
    peer: PlainCodec,
    unknown_node: PlainCodec,
}

impl Harness {
    /// Creates a machine and joins `PEER` to it in the normal way, by responding to a challenge.
    pub fn new() -> Harness {
        let now = time::now();
        let setup = Setup {
            unix_ms: EPOCH_MS,
            rng_seed: 1,
            ..Setup::new(LOCAL, "own".into(), address(LOCAL))
        };
        let label = setup.label.clone();
        let mut harness = Harness {
            started_at: now,
            now,
            streams: Vec::new(),
            machine: GossipMachine::new(setup, MachineDeps::empty(), now),
            local: PlainCodec::new(&label, LOCAL),
            peer: PlainCodec::new(&label, PEER),
            unknown_node: PlainCodec::new(&label, UNKNOWN_NODE),
        };
        harness.send_join(0);
        let nonce = harness.take_challenge().expect("a joining node is challenged").nonce;
        harness.send_join(nonce);
        assert_eq!(harness.machine.alive_count(), 2, "the member is admitted");
        harness.drain_datagrams();
        harness
    }

    /// Delivers a join request from `PEER`. `nonce` is 0 at first, then the challenge's nonce.
    fn send_join(&mut self, nonce: u64) {
        let text = || "x".to_owned();
        let (name, digest, version) = (text(), text(), text());
        let meta = Meta {
            actor: PEER,
            seq: 1,
            name,
            digest,
            version,
            keys: vec![1],
            sync: Some(address(PEER)),
        };
        let send_join = Record::Join(Join { identity: identity(PEER), nonce, meta }).to_bytes();
        // Only the first request is not addressed to a specific node.
        let to = (nonce != 0).then_some(LOCAL.node);
        let bytes = self.peer.encode(Kind::Join, to, &send_join);
        self.machine.handle(self.now, Input::Datagram { from: address(PEER), bytes: &bytes });
    }

    /// Drains the sent datagrams, and returns the first join challenge among them.
    fn take_challenge(&mut self) -> Option<Challenge> {
        let sent = self.drain_datagrams();
        sent.iter().find_map(|bytes| {
            let decoded = self.peer.decode(bytes).ok()?;
            let records = decode_records(decoded.payload).ok()?;
            records.into_iter().find_map(|record| match record {
                Record::Challenge(challenge) => Some(challenge),
                _ => None,
            })
        })
    }

    /// Delivers `bytes` or advances time, as selected by `sender` (a `source` constant). Returns 1
    /// if the machine accepted a datagram, otherwise 0.
    pub fn step(&mut self, sender: u8, kind: u8, bytes: &[u8]) -> u64 {
        let kind = Kind::ALL[usize::from(kind) % Kind::ALL.len()];
        let payload = &bytes[..bytes.len().min(MAX_PAYLOAD)];
        let to = Some(LOCAL.node);
        match sender {
            source::RAW => {
                let is_valid = self.local.decode(bytes).is_ok();
                self.deliver(PEER, bytes, is_valid)
            }
            source::PEER => {
                let bytes = self.peer.encode(kind, to, payload);
                self.deliver(PEER, &bytes, true)
            }
            source::UNKNOWN_NODE => {
                let bytes = self.unknown_node.encode(kind, to, payload);
                // The member may have announced the unknown node. Also, plaintext gossip accepts
                // foca messages from any sender.
                let members = self.machine.members();
                let known = members.iter().any(|member| member.node_id == UNKNOWN_NODE.node);
                self.deliver(UNKNOWN_NODE, &bytes, known || kind == Kind::Swim)
            }
            _ => {
                self.advance(Duration::from_millis(10) * bytes.len() as u32);
                0
            }
        }
    }

    /// Delivers a datagram and checks the invariants. Returns 1 if it was accepted, otherwise 0.
    fn deliver(&mut self, from: Actor, bytes: &[u8], may_change_membership: bool) -> u64 {
        // Run due timers first, so that any change is caused by the datagram.
        self.machine.handle(self.now, Input::Tick);
        self.drain_datagrams();
        let members = self.machine.members();
        let (accepted, dropped) = self.datagram_counts();
        self.machine.handle(self.now, Input::Datagram { from: address(from), bytes });
        let (accepted_after, dropped_after) = self.datagram_counts();
        assert_eq!(
            accepted_after + dropped_after,
            accepted + dropped + 1,
            "each datagram is counted once"
        );
        let sent = self.drain_datagrams().len();
        assert!(sent <= MAX_REPLIES, "{sent} replies to one datagram");
        assert!(self.machine.members().len() <= MAX_MEMBERS);
        if !may_change_membership {
            assert_eq!(self.machine.members(), members, "an unknown node changed the membership");
        }
        accepted_after - accepted
    }

    /// Advances virtual time and fires due timers. Panics if the machine wakes up too often.
    pub(super) fn advance(&mut self, duration: Duration) {
        let until = (self.now + duration).min(self.started_at + MAX_DURATION);
        let mut wakeups = 0;
        while self.machine.poll_timeout() <= until {
            // Like a runtime timer, fire only after a minimum delay.
            self.now = self.machine.poll_timeout().max(self.now + Duration::from_micros(10));
            self.machine.handle(self.now, Input::Tick);
            self.drain_datagrams();
            wakeups += 1;
            let max_wakeups = (MAX_WAKEUPS_PER_SEC as f64 * duration.as_secs_f64()) as u32 + 100;
            assert!(wakeups <= max_wakeups, "woken {wakeups} times in {duration:?}");
        }
        self.now = self.now.max(until);
    }

    /// Returns the datagrams that the machine has sent, and queues its stream outputs in `streams`.
    fn drain_datagrams(&mut self) -> Vec<Vec<u8>> {
        let mut sent = Vec::new();
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Send { bytes, .. } => {
                    assert!(bytes.len() <= MAX_DATAGRAM, "a datagram of {} bytes", bytes.len());
                    sent.push(bytes);
                }
                Output::Connect { .. } | Output::Write { .. } | Output::Close { .. } => {
                    self.streams.push(output);
                }
                _ => {}
            }
        }
        sent
    }

    /// Advances time by one second, and returns the stream that the machine opened, if any.
    pub(super) fn wait_for_connect(&mut self) -> Option<StreamId> {
        self.advance(Duration::from_secs(1));
        self.take_stream_outputs().into_iter().find_map(|output| match output {
            Output::Connect { stream, .. } => Some(stream),
            _ => None,
        })
    }

    /// Returns the stream outputs produced since the last call.
    pub(super) fn take_stream_outputs(&mut self) -> Vec<Output> {
        self.drain_datagrams();
        std::mem::take(&mut self.streams)
    }

    /// The numbers of accepted and dropped datagrams.
    fn datagram_counts(&self) -> (u64, u64) {
        let metrics = self.machine.metrics();
        let accepted = metrics.received.iter().map(|(_, datagrams, _)| datagrams).sum();
        (accepted, metrics.dropped.iter().map(|(_, count)| count).sum())
    }
}

impl Default for Harness {
    fn default() -> Self {
        Harness::new()
    }
}
