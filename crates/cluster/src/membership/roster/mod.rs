//! The member list as operators see it: one named row per node, which distinguishes leaving from
//! failing.
//!
//! foca tracks alive, suspect and down states by address. The roster adds each node's metadata,
//! retains members that are gone, and removes an old row when its node returns, either at the same
//! address with a new boot or at another address with the same name. Hosts built from one image may
//! share a name, so nodes that ran concurrently are never merged.

mod inactive;
mod zones;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foca::{Member, State};
use tidegate_base::common::{Actor, GossipAddr, NodeId, NodeName};

pub use self::zones::PeerZone;
use super::identity::Identity;
use super::round_trips::RoundTrips;
use crate::wire::records::Meta;

/// How long a failed member stays listed. Long enough to span a weekend.
pub const FAILED_RETENTION: Duration = Duration::from_secs(3 * 24 * 3600);
/// How long a member that left is still shown.
pub const LEFT_RETENTION: Duration = Duration::from_secs(600);
/// How long a failed member still counts towards the known cluster size.
pub const RECENT_FAILURE_WINDOW: Duration = Duration::from_secs(600);
/// A node whose last datagram came within this time of another's arrival may have been replaced by
/// it.
const REPLACEMENT_OVERLAP: Duration = Duration::from_secs(1);
/// Maximum number of listed members that failed or left. Beyond it, the oldest are removed.
const MAX_INACTIVE_MEMBERS: usize = 1024;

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
    /// Returns the state's name in tables and in the API.
    pub fn label(self) -> &'static str {
        match self {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Failed => "failed",
            MemberState::Left => "left",
        }
    }

    /// Whether the member is alive or suspect, so that datagrams may still reach it.
    pub fn is_active(self) -> bool {
        matches!(self, MemberState::Alive | MemberState::Suspect)
    }

    /// How long a member that failed or left stays listed.
    fn retention(self) -> Duration {
        if self == MemberState::Left { LEFT_RETENTION } else { FAILED_RETENTION }
    }
}

/// A node as shown to operators.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// Node name, or its address until the name is known.
    pub name: NodeName,
    /// The member's gossip address.
    pub address: GossipAddr,
    /// The member's push/pull address, or its gossip address until that is known.
    pub sync_address: SocketAddr,
    /// The member's state.
    pub state: MemberState,
    /// Whether the member is this node.
    pub is_local: bool,
    /// Digest of its configuration; empty until known.
    pub config_digest: String,
    /// Node id.
    pub node_id: NodeId,
    /// ID of its latest boot.
    pub boot_id: tidegate_base::common::BootId,
    /// Version of its binary; empty until known.
    pub version: String,
    /// IDs of the member's keys, primary key first. Empty until known, or if gossip is plaintext.
    pub keys: Vec<u8>,
    /// The member's last known zone.
    pub zone: Option<Arc<str>>,
    /// When `state` last changed.
    pub since: Instant,
}

impl MemberView {
    /// Whether the member is another node that is alive or suspect.
    pub fn is_live_peer(&self) -> bool {
        !self.is_local && self.state.is_active()
    }
}

/// This node's connectivity to an active peer.
#[derive(Clone, Debug, PartialEq)]
pub struct Contact {
    /// The peer.
    pub node: NodeId,
    /// When the peer last sent a datagram, if it has.
    pub last_received: Option<Instant>,
    /// The peer's typical probe round-trip time, once measured.
    pub round_trip: Option<Duration>,
}

/// A change of a member's state.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberChange {
    /// The member.
    pub identity: Identity,
    /// The member's name, or its address.
    pub name: NodeName,
    /// The member's new state.
    pub state: MemberState,
    /// Whether the member was known before and has rejoined.
    pub rejoined: bool,
    /// Whether this boot of the member was unknown until now.
    pub is_new: bool,
}

impl MemberChange {
    /// Whether a suspect has turned out to be alive.
    pub(crate) fn is_refutation(&self) -> bool {
        self.state == MemberState::Alive && !self.is_new && !self.rejoined
    }
}

/// Record of a peer.
#[derive(Clone, Debug)]
pub struct MemberRecord {
    /// The peer's last known identity.
    pub identity: Identity,
    /// The peer's state.
    pub state: MemberState,
    /// When `state` last changed.
    pub since: Instant,
    /// Whether the peer announced that it is leaving.
    pub leaving: bool,
    /// The metadata that it reported.
    pub meta: Option<Meta>,
    /// The peer's zone.
    pub zone: PeerZone,
    /// When its metadata was last requested.
    pub meta_requested: Option<Instant>,
    first_seen: Instant,
    /// When the peer last sent a datagram to this node.
    pub last_contact: Option<Instant>,
    /// The peer's recent probe round-trip times.
    pub round_trips: RoundTrips,
    /// Whether another node with the same name ran concurrently.
    shares_name: bool,
    /// Whether the row was restored from disk and no peer has confirmed it.
    from_disk: bool,
}

impl MemberRecord {
    /// Returns the peer's name, or its address until the name is known.
    pub fn name(&self) -> NodeName {
        match &self.meta {
            Some(meta) => NodeName::from(meta.name.as_str()),
            None => NodeName::from(self.identity.address.to_string().as_str()),
        }
    }

    /// Whether the peer shares limits and health check results: it is active and not leaving.
    pub fn is_participant(&self) -> bool {
        self.state.is_active() && !self.leaving
    }

    /// Whether the peer failed within [`RECENT_FAILURE_WINDOW`].
    pub fn failed_recently(&self, now: Instant) -> bool {
        self.state == MemberState::Failed
            && now.saturating_duration_since(self.since) <= RECENT_FAILURE_WINDOW
    }

    /// Whether this member may have stopped before another node arrived at `arrived_at`, given that
    /// detecting a failure takes up to `detection_time`.
    fn may_have_stopped_before(
        &self,
        now: Instant,
        arrived_at: Instant,
        detection_time: Duration,
    ) -> bool {
        // A replaced node may have stopped shortly after its successor started.
        let (last, overlap) = if self.state.is_active() {
            (now, Duration::ZERO)
        } else {
            (self.since, REPLACEMENT_OVERLAP)
        };
        let ran_concurrently =
            self.last_contact.is_some_and(|contact| contact > arrived_at + overlap);
        !ran_concurrently
            && last.saturating_duration_since(arrived_at.max(self.first_seen)) <= detection_time
    }
}

/// This node's name and start time.
pub type LocalNameAndStart<'a> = (&'a str, Instant);

/// The most recently arrived active peer for each name.
type NewestByName<'a> = HashMap<&'a str, (Instant, u64, Actor)>;

/// The reports about a node that is not a member yet.
#[derive(Debug, Default)]
struct EarlyReport {
    meta: Option<Meta>,
    zone: PeerZone,
    leaving: bool,
}

/// All peers.
#[derive(Debug, Default)]
pub struct Roster {
    rows: BTreeMap<Actor, MemberRecord>,
    /// Metadata and leave announcements that arrived before their sender was a known member.
    early_reports: HashMap<Actor, EarlyReport>,
    /// Pairs of live nodes with the same name.
    pub duplicates: Vec<(Identity, Identity)>,
    /// How many rows were shown at the last [`Roster::check_duplicate_names`].
    listed_count: usize,
    /// The old and new addresses of running members that have moved.
    moves: Vec<(SocketAddr, SocketAddr)>,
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
        self.row(actor).is_some_and(|row| row.state.is_active())
    }

    /// Returns the identities of all alive and suspect peers.
    pub fn active_peers(&self) -> Vec<Identity> {
        self.rows().filter(|row| row.state.is_active()).map(|row| row.identity).collect()
    }

    /// The row of `actor`, mutably.
    pub fn row_mut(&mut self, actor: Actor) -> Option<&mut MemberRecord> {
        self.rows.get_mut(&actor)
    }

    /// Updates the roster from foca's `membership`, and returns the changes. For `detection_time`,
    /// a new node is assumed to replace a node with the same name that may have stopped.
    pub fn refresh<'a>(
        &mut self,
        now: Instant,
        local: LocalNameAndStart<'_>,
        detection_time: Duration,
        membership: impl Iterator<Item = &'a Member<Identity>>,
    ) -> Vec<MemberChange> {
        let mut events = Vec::new();
        // foca lists a node that moved at both addresses. Prefer the one that is not down.
        let rank =
            |member: &Member<Identity>| (member.state() != State::Down, member.id().generation);
        let mut latest: BTreeMap<Actor, &Member<Identity>> = BTreeMap::new();
        for member in membership.filter(|member| !self.is_former_address(member)) {
            let known = latest.entry(member.id().actor).or_insert(member);
            if rank(member) > rank(known) {
                *known = member;
            }
        }
        for member in latest.values() {
            self.apply_member(now, member, &mut events);
        }
        // An active row that foca no longer has was replaced by another claim on its address.
        self.rows.retain(|actor, row| latest.contains_key(actor) || !row.state.is_active());
        self.remove_obsolete(now, local, detection_time);
        events
    }

    /// Takes the old and new addresses of the members that have moved without a restart.
    pub fn take_moves(&mut self) -> Vec<(SocketAddr, SocketAddr)> {
        std::mem::take(&mut self.moves)
    }

    /// Whether `member` is the entry that a node left behind when it moved. A restart replaces only
    /// the current entry, and the row must not fall back to this one.
    fn is_former_address(&self, member: &Member<Identity>) -> bool {
        let Some(row) = self.row(member.id().actor) else { return false };
        member.id().address != row.identity.address
            && member.id().generation < row.identity.generation
    }

    /// Creates or updates the row for a member that the failure detector lists, and appends any
    /// change of state to `events`. A member that goes down after announcing its leave is marked
    /// `Left`.
    fn apply_member(
        &mut self,
        now: Instant,
        member: &Member<Identity>,
        events: &mut Vec<MemberChange>,
    ) {
        let identity = *member.id();
        let state = match member.state() {
            State::Alive => MemberState::Alive,
            State::Suspect => MemberState::Suspect,
            State::Down => MemberState::Failed,
        };
        let actor = identity.actor;
        if !self.rows.contains_key(&actor) {
            // A member that was down before this node ever saw it alive is not reported.
            if !state.is_active() {
                return;
            }
            let EarlyReport { meta, zone, leaving } =
                self.early_reports.remove(&actor).unwrap_or_default();
            let zone = self.initial_zone(actor.node, zone);
            let since = now;
            let same_address =
                self.rows.values().filter(|old| old.identity.address == identity.address);
            let previously_seen = same_address.map(|old| old.first_seen).min();
            // A restart at the same address does not count as a move.
            let first_seen = previously_seen.unwrap_or(now);
            let (meta_requested, last_contact, shares_name) = (None, None, false);
            let round_trips = RoundTrips::default();
            let row = MemberRecord {
                identity,
                state,
                since,
                leaving,
                meta,
                zone,
                meta_requested,
                first_seen,
                last_contact,
                round_trips,
                shares_name,
                from_disk: false,
            };
            let (name, rejoined) = (row.name(), previously_seen.is_some());
            self.rows.insert(actor, row);
            events.push(MemberChange { identity, name, state, rejoined, is_new: true });
            return;
        }
        let Some(row) = self.rows.get_mut(&actor) else { return };
        if row.identity.address != identity.address {
            self.moves.push((row.identity.address, identity.address));
        }
        row.identity = identity;
        let state =
            if state == MemberState::Failed && row.leaving { MemberState::Left } else { state };
        if row.state != state {
            let rejoined = !row.state.is_active();
            if state == MemberState::Alive && rejoined {
                (row.leaving, row.from_disk) = (false, false);
            }
            (row.state, row.since) = (state, now);
            events.push(MemberChange {
                identity,
                name: row.name(),
                state,
                rejoined,
                is_new: false,
            });
        }
    }

    /// Removes expired rows, and rows whose node has restarted or moved to another address. Beyond
    /// `MAX_INACTIVE_MEMBERS`, also removes the oldest failed or departed members.
    fn remove_obsolete(
        &mut self,
        now: Instant,
        local: LocalNameAndStart<'_>,
        detection_time: Duration,
    ) {
        // An active node owns its address, regardless of its generation.
        let mut address_owners = HashMap::new();
        for row in self.rows.values() {
            let rank = (row.state.is_active(), row.identity.generation, row.identity.actor);
            let known = address_owners.entry(row.identity.address).or_insert(rank);
            *known = rank.max(*known);
        }
        let newest = self.newest_by_name();
        let should_keep = |row: &MemberRecord| {
            let owner = address_owners.get(&row.identity.address);
            if owner.is_some_and(|(.., actor)| *actor != row.identity.actor) {
                return false;
            }
            row.state.is_active()
                || !is_superseded(row, now, local, &newest, detection_time)
                    && now.saturating_duration_since(row.since) <= row.state.retention()
        };
        let obsolete: Vec<Actor> = self
            .rows
            .values()
            .filter(|row| !should_keep(row))
            .map(|row| row.identity.actor)
            .collect();
        for actor in obsolete {
            self.rows.remove(&actor);
        }
        let inactive = self.rows.values().filter(|row| !row.state.is_active());
        let mut inactive: Vec<_> = inactive.map(|row| (row.since, row.identity.actor)).collect();
        if let Some(excess) = inactive.len().checked_sub(MAX_INACTIVE_MEMBERS) {
            inactive.sort_unstable();
            for (_, actor) in &inactive[..excess] {
                self.rows.remove(actor);
            }
        }
    }

    /// For each node name, returns the active peer that appeared last, as its first-seen time,
    /// generation and ID.
    fn newest_by_name(&self) -> NewestByName<'_> {
        let mut newest = NewestByName::new();
        for row in self.rows.values().filter(|row| row.state.is_active()) {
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
                let is_newer = row.meta.as_ref().is_none_or(|known| known.seq < meta.seq);
                if is_newer {
                    row.meta = Some(meta);
                }
                is_newer
            }
            // Metadata can arrive before its node is a member, so keep it until then.
            None => {
                let known = &mut self.early_report_mut(meta.actor).meta;
                if known.as_ref().is_none_or(|known| known.seq < meta.seq) {
                    *known = Some(meta);
                }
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
                // The announcement can arrive after the member was declared down.
                if row.state == MemberState::Failed {
                    row.state = MemberState::Left;
                }
                !std::mem::replace(&mut row.leaving, true)
            }
            None => {
                self.early_report_mut(actor).leaving = true;
                false
            }
        }
    }

    /// Returns the reports received for `actor` before it became a member, creating an empty entry
    /// if there is none.
    fn early_report_mut(&mut self, actor: Actor) -> &mut EarlyReport {
        // Early reports can be dropped safely, because missing metadata is requested again.
        if self.early_reports.len() >= crate::MAX_MEMBERS {
            self.early_reports.clear();
        }
        self.early_reports.entry(actor).or_default()
    }

    /// Records pairs of live nodes with the same name, including this node (`identity`), once a
    /// restart can no longer explain them. Returns whether the number of listed rows changed.
    pub fn check_duplicate_names(
        &mut self,
        now: Instant,
        local: LocalNameAndStart<'_>,
        identity: Identity,
        detection_time: Duration,
    ) -> bool {
        let mut by_name = HashMap::from([(local.0, (identity, local.1))]);
        let mut duplicates = Vec::new();
        for row in self.rows.values().filter(|row| row.state == MemberState::Alive) {
            let Some(meta) = &row.meta else { continue };
            let entry = (row.identity, row.first_seen);
            if let Some((other, arrived_at)) = by_name.insert(meta.name.as_str(), entry)
                && now.saturating_duration_since(arrived_at.max(row.first_seen)) > detection_time
            {
                duplicates.push((other, row.identity));
            }
        }
        for actor in duplicates.iter().flat_map(|(first, other)| [first.actor, other.actor]) {
            if let Some(row) = self.rows.get_mut(&actor) {
                row.shares_name = true;
            }
        }
        self.duplicates = duplicates;
        let newest = self.newest_by_name();
        let is_listed =
            |row: &&MemberRecord| !is_superseded(row, now, local, &newest, detection_time);
        let listed_count = self.rows.values().filter(is_listed).count();
        std::mem::replace(&mut self.listed_count, listed_count) != listed_count
    }

    /// Returns all members for display, this node first. A node that moved appears once.
    pub fn views(
        &self,
        now: Instant,
        local: MemberView,
        detection_time: Duration,
    ) -> Vec<MemberView> {
        let newest = self.newest_by_name();
        let local_name = (&*local.name.0, local.since);
        let rows = self
            .rows
            .values()
            .filter(|row| !is_superseded(row, now, local_name, &newest, detection_time));
        let mut views: Vec<MemberView> = rows.map(member_view).collect();
        views.sort_by(|a, b| (&a.name, a.address).cmp(&(&b.name, b.address)));
        views.insert(0, local);
        views
    }
}

/// Whether `row` appears to be an earlier run of a node that has restarted: it has the name of
/// this node or of a newer peer, and may have stopped before that node arrived. `local` is this
/// node's name and start time.
fn is_superseded(
    row: &MemberRecord,
    now: Instant,
    local: LocalNameAndStart<'_>,
    newest: &NewestByName<'_>,
    detection_time: Duration,
) -> bool {
    let Some(meta) = &row.meta else { return false };
    // A running node that is known to share its name is a separate node, not an earlier run.
    if row.shares_name && row.state.is_active() {
        return false;
    }
    let successor =
        newest.get(meta.name.as_str()).filter(|(.., actor)| *actor != row.identity.actor);
    let arrivals = successor.map(|(arrivals, ..)| *arrivals).into_iter();
    let mut arrivals = arrivals.chain((meta.name == local.0).then_some(local.1));
    arrivals.any(|arrived_at| row.may_have_stopped_before(now, arrived_at, detection_time))
}

fn member_view(row: &MemberRecord) -> MemberView {
    let meta_field =
        |field: fn(&Meta) -> &String| row.meta.as_ref().map(field).cloned().unwrap_or_default();
    MemberView {
        name: row.name(),
        address: row.identity.gossip_addr(),
        sync_address: row.meta.as_ref().and_then(|meta| meta.sync).unwrap_or(row.identity.address),
        state: row.state,
        is_local: false,
        config_digest: meta_field(|meta| &meta.digest),
        node_id: row.identity.actor.node,
        boot_id: row.identity.actor.boot,
        version: meta_field(|meta| &meta.version),
        keys: row.meta.as_ref().map(|meta| meta.keys.clone()).unwrap_or_default(),
        zone: row.zone.name.clone(),
        since: row.since,
    }
}

#[cfg(test)]
mod tests;
