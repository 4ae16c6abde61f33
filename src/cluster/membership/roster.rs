//! The member list as operators see it: one named row per node, which distinguishes leaving from
//! failing.
//!
//! foca tracks alive, suspect and down states by address. The roster adds each node's metadata,
//! retains members that are gone, and removes an old row when its node returns, either at the same
//! address with a new boot or at another address with the same name. Hosts built from one image may
//! share a name, so nodes that ran concurrently are never merged.

mod gone;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use foca::{Member, State};

use super::identity::Identity;
use super::round_trips::RoundTrips;
use crate::base::{Actor, GossipAddr, NodeId, NodeName};
use crate::cluster::wire::records::Meta;

/// How long a failed member stays listed. Long enough to span a weekend.
pub const FAILED_KEPT: Duration = Duration::from_secs(3 * 24 * 3600);
/// How long a member that left is still shown.
pub const LEFT_KEPT: Duration = Duration::from_secs(600);
/// How long a failed member still counts towards the known cluster size.
pub const MISSED: Duration = Duration::from_secs(600);
/// A node last heard from within this time of another's arrival may have been replaced by it.
const OVERLAP: Duration = Duration::from_secs(1);
/// Maximum number of listed members that are gone. Beyond it, the oldest are removed.
const MOST_GONE: usize = 1024;

/// State of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MemberState {
    /// Responds to probes.
    Alive,
    /// Did not respond to a probe and has sent nothing since.
    Suspect,
    /// Stopped responding without announcing that it was leaving.
    Failed,
    /// Announced that it was leaving, and left.
    Left,
}

impl MemberState {
    /// Its name in tables and in the API.
    pub fn label(self) -> &'static str {
        match self {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Failed => "failed",
            MemberState::Left => "left",
        }
    }

    /// Whether it is alive or suspect: datagrams may still reach it.
    pub fn active(self) -> bool {
        matches!(self, MemberState::Alive | MemberState::Suspect)
    }

    /// How long a member that is gone is still shown.
    fn kept(self) -> Duration {
        if self == MemberState::Left { LEFT_KEPT } else { FAILED_KEPT }
    }
}

/// A node as shown to operators.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// Node name, or its address until the name is known.
    pub name: NodeName,
    /// Its gossip address.
    pub address: GossipAddr,
    /// Its state.
    pub state: MemberState,
    /// Whether it is this node.
    pub own: bool,
    /// Digest of its configuration; empty until known.
    pub config_digest: String,
    /// Node id.
    pub node_id: NodeId,
    /// ID of its latest boot.
    pub boot_id: crate::base::BootId,
    /// Version of its binary; empty until known.
    pub version: String,
    /// Numbers of its keys, primary key first. Empty until known, or if gossip is plaintext.
    pub keys: Vec<u8>,
    /// When `state` last changed.
    pub since: Instant,
}

/// This node's connectivity to an active peer.
#[derive(Clone, Debug, PartialEq)]
pub struct Contact {
    /// The peer.
    pub node: NodeId,
    /// When it last sent a datagram, if it has.
    pub heard: Option<Instant>,
    /// Its typical probe round-trip time, once measured.
    pub round_trip: Option<Duration>,
}

/// A change of a member's state.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The member.
    pub identity: Identity,
    /// Its name, or its address.
    pub name: NodeName,
    /// Its new state.
    pub state: MemberState,
    /// It was known before and is back.
    pub back: bool,
    /// This boot of it was not known before.
    pub new: bool,
}

/// Record of a peer.
#[derive(Clone, Debug)]
pub struct MemberRecord {
    /// Its last known identity.
    pub identity: Identity,
    /// Its state.
    pub state: MemberState,
    /// When `state` last changed.
    pub since: Instant,
    /// Whether it announced that it is leaving.
    pub leaving: bool,
    /// The metadata that it reported.
    pub meta: Option<Meta>,
    /// When its metadata was last requested.
    pub meta_requested: Option<Instant>,
    first_seen: Instant,
    /// When it last sent something to this node.
    pub last_contact: Option<Instant>,
    /// Its recent probe round-trip times.
    pub round_trips: RoundTrips,
    /// Whether another node with the same name ran concurrently.
    shares_name: bool,
    /// Whether the row was restored from disk and no peer has confirmed it.
    recalled: bool,
}

impl MemberRecord {
    /// Its name, or its address until the name is known.
    pub fn name(&self) -> NodeName {
        match &self.meta {
            Some(meta) => NodeName::from(meta.name.as_str()),
            None => NodeName::from(self.identity.address.to_string().as_str()),
        }
    }

    /// Whether it shares limits and verdicts, which requires it to be active and not leaving.
    pub fn shares(&self) -> bool {
        self.state.active() && !self.leaving
    }

    /// Whether it failed a short while ago.
    pub fn missed(&self, now: Instant) -> bool {
        self.state == MemberState::Failed && now.saturating_duration_since(self.since) <= MISSED
    }

    /// Whether this member may have been gone when another node arrived at `came`, given that
    /// detecting a failure takes up to `moving`.
    fn went_before(&self, now: Instant, came: Instant, moving: Duration) -> bool {
        // A replaced node may have stopped shortly after its successor started.
        let (last, overlap) =
            if self.state.active() { (now, Duration::ZERO) } else { (self.since, OVERLAP) };
        let beside = self.last_contact.is_some_and(|contact| contact > came + overlap);
        !beside && last.saturating_duration_since(came.max(self.first_seen)) <= moving
    }
}

/// This node's name and start time.
pub type Own<'a> = (&'a str, Instant);

/// The most recently arrived active peer for each name.
type NewestByName<'a> = HashMap<&'a str, (Instant, u64, Actor)>;

/// All peers.
#[derive(Debug, Default)]
pub struct Roster {
    rows: BTreeMap<Actor, MemberRecord>,
    /// Metadata and leave announcements that arrived before their sender was a known member.
    early: HashMap<Actor, (Option<Meta>, bool)>,
    /// Pairs of live nodes with the same name.
    pub duplicates: Vec<(Identity, Identity)>,
    /// How many rows were shown at the last [`Roster::check_names`].
    shown: usize,
}

impl Roster {
    /// Every peer's row.
    pub fn rows(&self) -> impl Iterator<Item = &MemberRecord> {
        self.rows.values()
    }

    /// The row of `actor`.
    pub fn row(&self, actor: Actor) -> Option<&MemberRecord> {
        self.rows.get(&actor)
    }

    /// Whether `actor` is an alive or suspect member.
    pub fn is_active(&self, actor: Actor) -> bool {
        self.row(actor).is_some_and(|row| row.state.active())
    }

    /// Returns the identities of all alive and suspect peers.
    pub fn active_peers(&self) -> Vec<Identity> {
        self.rows().filter(|row| row.state.active()).map(|row| row.identity).collect()
    }

    /// The row of `actor`, mutably.
    pub fn row_mut(&mut self, actor: Actor) -> Option<&mut MemberRecord> {
        self.rows.get_mut(&actor)
    }

    /// Updates the roster from foca's `membership`, and returns the changes. For the duration
    /// `moving`, a new node is assumed to replace a node with the same name that may be gone.
    pub fn refresh<'a>(
        &mut self,
        now: Instant,
        own: Own<'_>,
        moving: Duration,
        membership: impl Iterator<Item = &'a Member<Identity>>,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        // foca lists a node that moved at both addresses. Prefer the one that is not down.
        let rank =
            |member: &Member<Identity>| (member.state() != State::Down, member.id().generation);
        let mut latest: BTreeMap<Actor, &Member<Identity>> = BTreeMap::new();
        for member in membership {
            let known = latest.entry(member.id().actor).or_insert(member);
            if rank(member) > rank(known) {
                *known = member;
            }
        }
        for member in latest.values() {
            self.apply_member(now, member, &mut events);
        }
        // An active row that foca no longer has was replaced by another claim on its address.
        self.rows.retain(|actor, row| latest.contains_key(actor) || !row.state.active());
        self.remove_gone(now, own, moving);
        events
    }

    fn apply_member(&mut self, now: Instant, member: &Member<Identity>, events: &mut Vec<Event>) {
        let identity = *member.id();
        let state = match member.state() {
            State::Alive => MemberState::Alive,
            State::Suspect => MemberState::Suspect,
            State::Down => MemberState::Failed,
        };
        let actor = identity.actor;
        if !self.rows.contains_key(&actor) {
            // A member that was down before this node ever saw it alive is not reported.
            if !state.active() {
                return;
            }
            let (meta, leaving) = self.early.remove(&actor).unwrap_or_default();
            let since = now;
            let before = self.rows.values().filter(|old| old.identity.address == identity.address);
            let before = before.map(|old| old.first_seen).min();
            // A restart at the same address does not count as a move.
            let first_seen = before.unwrap_or(now);
            let (meta_requested, last_contact, shares_name) = (None, None, false);
            let round_trips = RoundTrips::default();
            let row = MemberRecord {
                identity,
                state,
                since,
                leaving,
                meta,
                meta_requested,
                first_seen,
                last_contact,
                round_trips,
                shares_name,
                recalled: false,
            };
            let (name, back) = (row.name(), before.is_some());
            self.rows.insert(actor, row);
            events.push(Event { identity, name, state, back, new: true });
            return;
        }
        let Some(row) = self.rows.get_mut(&actor) else { return };
        row.identity = identity;
        let state =
            if state == MemberState::Failed && row.leaving { MemberState::Left } else { state };
        if row.state != state {
            let back = !row.state.active();
            if state == MemberState::Alive && back {
                (row.leaving, row.recalled) = (false, false);
            }
            (row.state, row.since) = (state, now);
            events.push(Event { identity, name: row.name(), state, back, new: false });
        }
    }

    /// Removes expired rows, and rows whose node returned with another boot or address.
    fn remove_gone(&mut self, now: Instant, own: Own<'_>, moving: Duration) {
        // An active node owns its address, regardless of its generation.
        let mut holds = HashMap::new();
        for row in self.rows.values() {
            let rank = (row.state.active(), row.identity.generation, row.identity.actor);
            let known = holds.entry(row.identity.address).or_insert(rank);
            *known = rank.max(*known);
        }
        let newest = self.newest();
        let kept = |row: &MemberRecord| {
            let holder = holds.get(&row.identity.address);
            if holder.is_some_and(|(.., actor)| *actor != row.identity.actor) {
                return false;
            }
            row.state.active()
                || !is_former(row, now, own, &newest, moving)
                    && now.saturating_duration_since(row.since) <= row.state.kept()
        };
        let gone: Vec<Actor> =
            self.rows.values().filter(|row| !kept(row)).map(|row| row.identity.actor).collect();
        for actor in gone {
            self.rows.remove(&actor);
        }
        let gone = self.rows.values().filter(|row| !row.state.active());
        let mut gone: Vec<_> = gone.map(|row| (row.since, row.identity.actor)).collect();
        if let Some(more) = gone.len().checked_sub(MOST_GONE) {
            gone.sort_unstable();
            for (_, actor) in &gone[..more] {
                self.rows.remove(actor);
            }
        }
    }

    fn newest(&self) -> NewestByName<'_> {
        let mut newest = NewestByName::new();
        for row in self.rows.values().filter(|row| row.state.active()) {
            let Some(meta) = &row.meta else { continue };
            let rank = (row.first_seen, row.identity.generation, row.identity.actor);
            let known = newest.entry(meta.name.as_str()).or_insert(rank);
            *known = rank.max(*known);
        }
        newest
    }

    /// Stores a node's metadata, and returns whether it changed a known member.
    pub fn receive_meta(&mut self, meta: Meta) -> bool {
        match self.rows.get_mut(&meta.actor) {
            Some(row) => {
                let news = row.meta.as_ref().is_none_or(|known| known.seq < meta.seq);
                if news {
                    row.meta = Some(meta);
                }
                news
            }
            None => {
                let actor = meta.actor;
                self.early(actor).0 = Some(meta);
                false
            }
        }
    }

    /// Records that `actor` sent something to this node.
    pub fn record_contact(&mut self, now: Instant, actor: Actor) {
        if let Some(row) = self.rows.get_mut(&actor) {
            row.last_contact = Some(now);
        }
    }

    /// Records that a node is leaving, and returns whether that changed a known member.
    pub fn receive_leaving(&mut self, actor: Actor) -> bool {
        match self.rows.get_mut(&actor) {
            Some(row) => {
                if row.state == MemberState::Failed {
                    row.state = MemberState::Left;
                }
                !std::mem::replace(&mut row.leaving, true)
            }
            None => {
                self.early(actor).1 = true;
                false
            }
        }
    }

    fn early(&mut self, actor: Actor) -> &mut (Option<Meta>, bool) {
        // Early reports can be dropped safely, because missing metadata is requested again.
        if self.early.len() >= crate::cluster::MOST_MEMBERS {
            self.early.clear();
        }
        self.early.entry(actor).or_default()
    }

    /// Records pairs of live nodes with the same name, including this node (`identity`), once a
    /// restart can no longer explain them. Returns whether the number of listed rows changed.
    pub fn check_names(
        &mut self,
        now: Instant,
        own: Own<'_>,
        identity: Identity,
        moving: Duration,
    ) -> bool {
        let mut named = HashMap::from([(own.0, (identity, own.1))]);
        let mut found = Vec::new();
        for row in self.rows.values().filter(|row| row.state == MemberState::Alive) {
            let Some(meta) = &row.meta else { continue };
            let new = (row.identity, row.first_seen);
            if let Some((other, came)) = named.insert(meta.name.as_str(), new)
                && now.saturating_duration_since(came.max(row.first_seen)) > moving
            {
                found.push((other, row.identity));
            }
        }
        for actor in found.iter().flat_map(|(one, other)| [one.actor, other.actor]) {
            if let Some(row) = self.rows.get_mut(&actor) {
                row.shares_name = true;
            }
        }
        self.duplicates = found;
        let newest = self.newest();
        let shown = |row: &&MemberRecord| !is_former(row, now, own, &newest, moving);
        let shown = self.rows.values().filter(shown).count();
        std::mem::replace(&mut self.shown, shown) != shown
    }

    /// Returns all members for display, this node first. A node that moved appears once.
    pub fn views(&self, now: Instant, own: MemberView, moving: Duration) -> Vec<MemberView> {
        let newest = self.newest();
        let ours = (&*own.name.0, own.since);
        let rows = self.rows.values().filter(|row| !is_former(row, now, ours, &newest, moving));
        let mut views: Vec<MemberView> = rows.map(view).collect();
        views.sort_by(|a, b| (&a.name, a.address).cmp(&(&b.name, b.address)));
        views.insert(0, own);
        views
    }
}

/// Whether `row` is a previous boot of this node or of the newest peer with the same name.
fn is_former(
    row: &MemberRecord,
    now: Instant,
    own: Own<'_>,
    newest: &NewestByName<'_>,
    moving: Duration,
) -> bool {
    let Some(meta) = &row.meta else { return false };
    if row.shares_name && row.state.active() {
        return false;
    }
    let successor =
        newest.get(meta.name.as_str()).filter(|(.., actor)| *actor != row.identity.actor);
    let came = successor.map(|(came, ..)| *came).into_iter();
    let mut came = came.chain((meta.name == own.0).then_some(own.1));
    came.any(|came| row.went_before(now, came, moving))
}

fn view(row: &MemberRecord) -> MemberView {
    let text =
        |part: fn(&Meta) -> &String| row.meta.as_ref().map(part).cloned().unwrap_or_default();
    MemberView {
        name: row.name(),
        address: row.identity.gossip(),
        state: row.state,
        own: false,
        config_digest: text(|meta| &meta.digest),
        node_id: row.identity.actor.node,
        boot_id: row.identity.actor.boot,
        version: text(|meta| &meta.version),
        keys: row.meta.as_ref().map(|meta| meta.keys.clone()).unwrap_or_default(),
        since: row.since,
    }
}

#[cfg(test)]
mod tests;
