//! Key ownership for permits and bandwidth limits.
//!
//! Each key has a primary owner and a backup, chosen by rendezvous hashing. The protocols that talk
//! to owners share one failure detector, which reacts much faster than membership does, and one
//! route and one batch of messages per peer.

mod batch;
mod unresponsive;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::CapKey;

use self::batch::Batch;
use self::unresponsive::{MIN_SILENCE, UnresponsivePeers};
use crate::limits::owners::{KeyOwners, Owners};
use crate::membership::roster::Roster;
use crate::routes::Routes;
use crate::wire::permits::PermitPing;
use crate::wire::records::Record;

/// Minimum interval between pings to the same primary.
const PING_INTERVAL: Duration = Duration::from_millis(5);

/// The owners of keys, their responsiveness, and the messages queued for them.
pub(crate) struct Ownership {
    owners: Owners,
    pub(crate) unresponsive: UnresponsivePeers,
    /// Rate limits use these routes too.
    pub(crate) routes: Routes,
    /// The exits that the floating IP elections have detected, until the permit protocol takes them.
    pub(crate) detected_exits: Vec<Actor>,
    last_ping: HashMap<Actor, Instant>,
    last_run: Instant,
    batches: BTreeMap<Actor, Batch>,
}

impl Ownership {
    pub(crate) fn new(now: Instant, local: Actor) -> Self {
        Ownership {
            owners: Owners::new([local]),
            unresponsive: UnresponsivePeers::default(),
            routes: Routes::default(),
            detected_exits: Vec::new(),
            last_ping: HashMap::new(),
            last_run: now,
            batches: BTreeMap::new(),
        }
    }

    pub(crate) fn owners_of(&self, key: CapKey) -> Option<KeyOwners> {
        self.owners.for_key(key.limit, key.key)
    }

    pub(crate) fn is_primary(&self, node: Actor, key: CapKey) -> bool {
        self.owners_of(key).is_some_and(|owners| owners.primary == node)
    }

    /// Returns the nodes that own keys.
    pub(crate) fn nodes(&self) -> &[Actor] {
        self.owners.members()
    }

    /// Sets the nodes that own keys. Returns the previous owners if they changed.
    pub(crate) fn set_nodes(&mut self, mut nodes: Vec<Actor>, members: &Roster) -> Option<Owners> {
        nodes.sort_unstable();
        if self.nodes() == nodes {
            return None;
        }
        self.unresponsive.retain_members(members);
        self.last_ping.retain(|actor, _| members.is_active(*actor));
        Some(std::mem::replace(&mut self.owners, Owners::new(nodes)))
    }

    /// Records that this process is running, and returns whether it was paused. A paused process
    /// receives nothing, so the silence of its peers during that time is disregarded.
    pub(crate) fn detect_pause(&mut self, now: Instant) -> bool {
        let last_run = std::mem::replace(&mut self.last_run, now);
        let paused = now.saturating_duration_since(last_run) >= MIN_SILENCE;
        if paused {
            self.unresponsive = UnresponsivePeers::default();
        }
        paused
    }

    /// Whether this node, as a backup, should act for `primary`. Until the primary is known to be
    /// unresponsive, this pings it and returns `false`.
    pub(crate) fn should_take_over(&mut self, now: Instant, primary: Actor) -> bool {
        if self.unresponsive.is_presumed_dead(now, primary) {
            return true;
        }
        if self.last_ping.get(&primary).is_none_or(|at| now >= *at + PING_INTERVAL) {
            self.last_ping.insert(primary, now);
            self.ping(now, primary);
        }
        false
    }

    /// Requests a reply from `peer`, in order to learn whether it is running.
    pub(crate) fn ping(&mut self, now: Instant, peer: Actor) {
        self.record_request(now, peer);
        self.batch(peer).push(Record::PermitPing(PermitPing { is_reply: false }));
    }

    /// Records that `peer` was sent a message that requires a response.
    pub(crate) fn record_request(&mut self, now: Instant, peer: Actor) {
        self.unresponsive.record_request(now, peer);
        self.routes.expect_response(now, peer);
    }

    /// Returns the messages that will be sent to `peer` once the pending inputs have been handled.
    pub(crate) fn batch(&mut self, peer: Actor) -> &mut Batch {
        self.batches.entry(peer).or_default()
    }

    pub(crate) fn take_batches(&mut self) -> BTreeMap<Actor, Batch> {
        std::mem::take(&mut self.batches)
    }
}
