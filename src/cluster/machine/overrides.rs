//! Overrides between nodes. A new one is sent to every peer at once and three times more; a digest
//! of all goes to some peer now and then, often after a change, and at once to a new peer. A node
//! that receives another digest than its own pulls the parts that differ.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;

use super::{GossipMachine, Output};
use crate::base::Actor;
use crate::cluster::membership::identity::{FURTHEST_AHEAD, Identity};
use crate::cluster::overrides::{
    Digest, OverrideKey, OverrideRow, OverrideStore, OverridesDigest, PullOverrides,
};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::records::Record;
use crate::cluster::wire::{Kind, Reason, pack};

/// Pauses after which a new override is sent again: 5 % loss each leaves six in a million.
const AGAIN: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(150), Duration::from_millis(250)];
/// Between two digests.
const CALM: Duration = Duration::from_secs(2);
/// Between two digests for a while after a change.
const EAGER: Duration = Duration::from_millis(200);
/// How long that is.
const EAGERNESS: Duration = Duration::from_secs(2);
/// Between two pulls.
const BETWEEN_PULLS: Duration = Duration::from_millis(50);
/// Between two answers: comparing reads every override.
const BETWEEN_ANSWERS: Duration = Duration::from_millis(20);
/// Overrides in one answer.
const ANSWER: usize = 800;
/// Most overrides on their way to all peers; peers learn of others by comparing.
const MOST_UNSENT: usize = 4096;
/// Time after which a pull that changed nothing is repeated, each time doubled.
const FIRST_REPEAT: Duration = Duration::from_millis(200);
const LAST_REPEAT: Duration = Duration::from_secs(600);
/// Between two sweeps of ended overrides.
const SWEEP: Duration = Duration::from_secs(1);

/// Overrides on their way, and what is known of the peers' ones.
#[derive(Debug)]
pub(super) struct OverrideSync {
    revision: u64,
    next_digest: Instant,
    eager_until: Instant,
    next_sweep: Instant,
    /// New overrides: how often they were sent, and when to send them next.
    unsent: Vec<(OverrideKey, usize, Instant)>,
    pulled: Option<Instant>,
    answered: Option<Instant>,
    /// Between two pulls of a node that has just started.
    first_wait: Duration,
    /// Peers that have other overrides than this node.
    differing: HashMap<Actor, Differing>,
    /// Whether some peer had the same overrides.
    pub(super) compared: bool,
}

/// A peer with other overrides, and when to pull from it.
#[derive(Clone, Copy, Debug)]
struct Differing {
    theirs: OverridesDigest,
    /// Digest of this node's own when it last pulled.
    ours: Option<Digest>,
    wait: Duration,
    again: Instant,
}

impl OverrideSync {
    /// Whether a peer had the same overrides, and no peer is known to have different ones.
    pub(super) fn is_in_sync(&self) -> bool {
        self.compared && self.differing.is_empty()
    }

    pub(super) fn new(now: Instant) -> Self {
        OverrideSync {
            revision: 0,
            next_digest: now,
            eager_until: now,
            next_sweep: now,
            unsent: Vec::new(),
            pulled: None,
            answered: None,
            first_wait: FIRST_REPEAT,
            differing: HashMap::new(),
            compared: false,
        }
    }
}

impl GossipMachine {
    /// Sends what is new, and now and then a digest of all.
    pub(super) fn run_overrides(&mut self, now: Instant) {
        self.check_override_changes(now);
        for key in self.deps.overrides.take_unsent() {
            if self.override_sync.unsent.len() < MOST_UNSENT {
                self.override_sync.unsent.push((key, 0, now));
            }
        }
        if self.left {
            return;
        }
        self.send_new_overrides(now);
        self.pull_differing(now);
        self.pull_at_start(now);
        if now >= self.override_sync.next_sweep {
            self.override_sync.next_sweep = now + SWEEP;
            self.deps.overrides.sweep(now);
        }
        if now >= self.override_sync.next_digest {
            let eager = now < self.override_sync.eager_until;
            self.override_sync.next_digest = now + if eager { EAGER } else { CALM };
            let peers = self.peers();
            if let Some(peer) = peers.choose(&mut self.rng).copied() {
                self.send_overrides_digest(now, peer);
            }
        }
    }

    pub(super) fn check_override_changes(&mut self, now: Instant) {
        let revision = self.deps.overrides.revision();
        let sync = &mut self.override_sync;
        if revision != sync.revision {
            sync.revision = revision;
            sync.eager_until = now + EAGERNESS;
            sync.next_digest = sync.next_digest.min(now + EAGER);
            self.outputs.push_back(Output::Persist);
        }
    }

    fn send_new_overrides(&mut self, now: Instant) {
        if self.override_sync.unsent.iter().all(|(_, _, due)| *due > now) {
            return;
        }
        let mut due = Vec::new();
        for (key, round, at) in &mut self.override_sync.unsent {
            if *at <= now {
                due.push(key.clone());
                // After the last round there is none.
                *at = AGAIN.get(*round).map_or(now, |again| *at + *again);
                *round += 1;
            }
        }
        self.override_sync.unsent.retain(|(_, round, _)| *round <= AGAIN.len());
        let rows = self.deps.overrides.with_store(|store| {
            due.iter().filter_map(|key| store.row(now, key)).collect::<Vec<_>>()
        });
        let peers = self.peers();
        for payload in pack(rows.into_iter().flat_map(OverrideRow::records)) {
            for peer in &peers {
                self.send(now, Kind::Overrides, *peer, &payload, Priority::Views);
            }
        }
    }

    /// Sends `peer` a digest of all overrides.
    pub(super) fn send_overrides_digest(&mut self, now: Instant, peer: Identity) {
        let digest = Record::OverridesDigest(self.overrides_digest()).bytes();
        self.send(now, Kind::Overrides, peer, &digest, Priority::Views);
    }

    pub(super) fn overrides_digest(&self) -> OverridesDigest {
        let Digest { count, hash } = self.deps.overrides.digest();
        OverridesDigest { count, hash }
    }

    pub(super) fn receive_overrides_digest(
        &mut self,
        now: Instant,
        peer: Identity,
        theirs: OverridesDigest,
    ) {
        if self.deps.overrides.digest().matches(theirs) {
            self.override_sync.compared = true;
            self.override_sync.differing.remove(&peer.actor);
            return;
        }
        let fresh = Differing { theirs, ours: None, wait: FIRST_REPEAT, again: now };
        let differing = self.override_sync.differing.entry(peer.actor).or_insert(fresh);
        if differing.theirs != theirs {
            *differing = fresh;
        }
        self.pull_differing(now);
    }

    /// Pulls from one of the peers that have other overrides. When the last pull brought something,
    /// at once again; else less and less often: two nodes that cannot become equal (one is full, or
    /// knows kinds of overrides that the other does not) must not pull from each other for ever.
    fn pull_differing(&mut self, now: Instant) {
        let sync = &mut self.override_sync;
        let pulled =
            sync.pulled.is_some_and(|at| now.saturating_duration_since(at) < BETWEEN_PULLS);
        if sync.differing.is_empty() || pulled || self.left {
            return;
        }
        let ours = self.deps.overrides.digest();
        let roster = &self.roster;
        let peer = |actor: Actor| roster.row(actor).filter(|row| row.state.active());
        sync.compared |= sync.differing.values().any(|differing| ours.matches(differing.theirs));
        sync.differing
            .retain(|actor, differing| peer(*actor).is_some() && !ours.matches(differing.theirs));
        let due = sync.differing.iter_mut().find(|(_, differing)| {
            differing.again <= now || differing.ours.is_some_and(|then| then != ours)
        });
        let Some((actor, differing)) = due else { return };
        if differing.ours.is_some_and(|then| then != ours) {
            differing.wait = FIRST_REPEAT;
        }
        differing.ours = Some(ours);
        differing.again = now + differing.wait;
        differing.wait = (differing.wait * 2).min(LAST_REPEAT);
        let Some(to) = peer(*actor).map(|row| row.identity) else { return };
        self.pull_overrides(now, to);
    }

    /// A node that has just started pulls from one peer after the other until it holds the same as
    /// one of them; less and less often, for their version may have no overrides.
    fn pull_at_start(&mut self, now: Instant) {
        let pulled = self.override_sync.pulled;
        let wait = self.override_sync.first_wait;
        let waits = pulled.is_some_and(|at| now.saturating_duration_since(at) < wait);
        if self.override_sync.compared || waits {
            return;
        }
        let peers = self.peers();
        if let Some(peer) = peers.choose(&mut self.rng).copied() {
            self.override_sync.first_wait = (wait.mul_f64(1.5)).min(LAST_REPEAT);
            self.pull_overrides(now, peer);
        }
    }

    fn pull_overrides(&mut self, now: Instant, to: Identity) {
        self.override_sync.pulled = Some(now);
        let pull = Record::PullOverrides(PullOverrides {
            sums: self.deps.overrides.with_store(OverrideStore::sums),
        })
        .bytes();
        self.send(now, Kind::Overrides, to, &pull, Priority::Views);
    }

    pub(super) fn answer_pull_overrides(
        &mut self,
        now: Instant,
        peer: Identity,
        pull: &PullOverrides,
    ) {
        let answered = self.override_sync.answered;
        if answered.is_some_and(|at| now.saturating_duration_since(at) < BETWEEN_ANSWERS) {
            return;
        }
        self.override_sync.answered = Some(now);
        let rows =
            self.deps.overrides.with_store(|store| store.rows_differing(now, &pull.sums, ANSWER));
        for payload in pack(rows.into_iter().flat_map(OverrideRow::records)) {
            self.send(now, Kind::Overrides, peer, &payload, Priority::Views);
        }
        // So that the peer sees whether that was all.
        self.send_overrides_digest(now, peer);
    }

    /// Merges overrides of a peer. A version from further ahead than any right clock is refused: no
    /// later override could win over it.
    pub(super) fn receive_overrides(
        &mut self,
        now: Instant,
        mut rows: Vec<OverrideRow>,
    ) -> Result<(), Reason> {
        let ceiling = self.unix_ms(now).saturating_add(FURTHEST_AHEAD.as_millis() as u64);
        let received = rows.len();
        rows.retain(|row| row.version() <= ceiling);
        if !rows.is_empty() && self.deps.overrides.merge(now, &rows) > 0 {
            self.check_override_changes(now);
        }
        if rows.len() == received { Ok(()) } else { Err(Reason::FutureGeneration) }
    }
}
