//! Drives foca, and handles what it leaves to the caller: timer ordering, refuted suspicions, the
//! number of transmissions, leaving, and local health.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foca::{Config, Foca, Header, Member, Message, Notification, State, Timer};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tidegate_base::common::Actor;
use tidegate_base::common::id::stable_hash;

use super::broadcasts::{BroadcastFilter, Inbox};
use super::codec::{Observed, SwimCodec, decode_member_updates};
use super::death_reports::DeathReports;
use super::identity::{Identity, max_generation};
use super::lag::Lag;
use super::local_health::LocalHealth;
use super::round_trips::ProbeTimer;
use super::timers::Timers;
use crate::MAX_MEMBERS;
use crate::grid::Grid;
use crate::pace::Pace;
use crate::plan::profile::Profile;
use crate::wire::Reason;

/// Target of this file's events, which `log.level` selects.
const LOG: &str = "tidegate::cluster::driver";

/// Interval between warnings to a suspect whose suspicion timeout has expired.
const SUSPECT_WARNING_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between scans for such suspects.
const SUSPECT_SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// A timer that is this late indicates that the process was paused.
const STALL_THRESHOLD: Duration = Duration::from_millis(250);
/// A large cluster slows down earlier, because its background work can overload it.
const LARGE_CLUSTER_LAG_THRESHOLD: Duration = Duration::from_millis(100);
/// Suspects get more time for this long after [`Driver::record_lag`]. A slowdown causes fewer
/// suspicions, and thus fewer refutations, so it can end while the peers are still starved.
const LAG_MEMORY: Duration = Duration::from_secs(30);

/// foca and its timers.
pub struct Driver {
    foca: Foca<Identity, SwimCodec, StdRng, BroadcastFilter>,
    config: Config,
    /// The cluster size for which `config` was made.
    configured_size: usize,
    profile: Profile,
    effects: FocaEffects,
    observed: Arc<Mutex<Observed>>,
    incarnation: foca::Incarnation,
    /// Members that this node suspects.
    suspicions: HashMap<(Identity, foca::Incarnation), Suspicion>,
    /// Peers' reports that other members are dead.
    pub death_reports: DeathReports,
    last_suspect_scan: Option<Instant>,
    /// The time of the last call to [`Driver::record_lag`].
    peers_lagged_at: Option<Instant>,
    /// The digest of the members' states when it was last taken.
    states_digest: u64,
    /// Whether foca has run since then.
    is_digest_outdated: bool,
    /// New items that foca received, for the machine.
    pub inbox: Inbox,
    /// Local health, which indicates how reliable this node's failure detection is.
    pub health: LocalHealth,
    /// Measures probe round-trip times.
    pub probe_timer: ProbeTimer,
    /// Whether this node has left permanently.
    has_left: bool,
}

/// The timing of one suspicion.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Instant,
    /// When to warn the suspect next.
    next_warning: Instant,
}

/// Effects that foca requests, collected for the machine.
#[derive(Default)]
struct FocaEffects {
    now: Option<Instant>,
    lag: Lag,
    grid: Option<Grid>,
    timers: Timers<Timer<Identity>>,
    /// When suspects are warned while they still have time to refute.
    warnings: Timers<(Identity, foca::Incarnation)>,
    outgoing: Vec<(Identity, Vec<u8>)>,
    failed_probes: Vec<Identity>,
    suspects_to_warn: Vec<Member<Identity>>,
    /// The token of the timers that foca still honors. It changes with each change of identity.
    token: foca::TimerToken,
    rejoined: bool,
    changed: bool,
}

impl foca::Runtime<Identity> for &mut FocaEffects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        self.changed = true;
        if let Notification::Rejoin(_) = notification {
            self.rejoined = true;
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.outgoing.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let Some(now) = self.now else { return };
        if let Timer::ProbeRandomMember(token) = timer {
            self.token = token;
        }
        let mut deadline = now + after;
        match &timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                self.failed_probes.push(*member_id);
                // Gossip about the suspicion may be lost, or may end before a link recovers.
                // Without direct warnings, a healthy suspect would then be declared dead.
                for quarters in [2, 3] {
                    self.warnings.push(now, now + after * quarters / 4, (*member_id, *incarnation));
                }
            }
            Timer::RemoveDown(_) => {}
            Timer::SendIndirectProbe { .. } => deadline = now + after * self.lag.slowdown(),
            // The other timers belong to periodic probes and gossip.
            _ => {
                deadline = now + after * self.lag.slowdown();
                deadline = self.grid.map_or(deadline, |grid| grid.nearest(deadline));
            }
        }
        self.timers.push(now, deadline, timer);
    }
}

impl Driver {
    /// Creates a driver for the node `identity`, without peers.
    pub fn new(identity: Identity, profile: Profile, rng: StdRng) -> Self {
        let codec = SwimCodec::new(identity);
        let observed = Arc::clone(&codec.0);
        let (filter, inbox) = BroadcastFilter::new();
        let config = profile.foca_config(1);
        let foca = Foca::with_custom_broadcast(identity, config.clone(), rng, codec, filter);
        Driver {
            foca,
            config,
            configured_size: 1,
            profile,
            effects: FocaEffects::default(),
            observed,
            incarnation: 0,
            suspicions: HashMap::new(),
            death_reports: DeathReports::default(),
            last_suspect_scan: None,
            peers_lagged_at: None,
            states_digest: 0,
            is_digest_outdated: false,
            inbox,
            health: LocalHealth::new(profile.probe_failure_window()),
            probe_timer: ProbeTimer::default(),
            has_left: false,
        }
    }

    /// Lets probes and gossip run at the points of `grid`.
    pub(crate) fn aligned_to(mut self, grid: Grid) -> Self {
        self.effects.grid = Some(grid);
        self
    }

    /// Returns this node's identity. Its generation number increases with every rejoin.
    pub fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// All peers that foca knows, including those that are down.
    pub fn membership(&self) -> impl ExactSizeIterator<Item = &Member<Identity>> {
        self.foca.iter_membership_state()
    }

    /// Number of peers that are not down.
    pub fn active_count(&self) -> usize {
        self.foca.num_members()
    }

    /// Updates and items that foca still broadcasts.
    pub fn backlog(&self) -> usize {
        self.foca.updates_backlog() + self.foca.custom_broadcast_backlog()
    }

    /// The factor by which probes and gossip are currently slower than usual.
    pub fn slowdown(&self) -> u32 {
        self.effects.lag.slowdown()
    }

    /// Records that many peers lag. The current probe round counts as late, and suspects get more
    /// time for [`LAG_MEMORY`].
    pub(crate) fn record_lag(&mut self, now: Instant) {
        self.peers_lagged_at = Some(now);
        self.effects.lag.record_delay();
    }

    /// The time until all peers know that a node has failed, at the current size and slowdown.
    pub fn failure_detection_time(&self) -> Duration {
        let growth = self.config.suspect_to_down_after - self.profile.suspicion_timeout();
        (self.profile.failure_detection_time() + 4 * growth) * self.slowdown()
    }

    /// Number of pending timers.
    pub fn timer_count(&self) -> usize {
        self.effects.timers.len()
    }

    /// Handles a SWIM membership message from `sender`. Members whose generation (start time) is
    /// more than a day after `unix_ms` are rejected.
    pub fn receive(
        &mut self,
        now: Instant,
        unix_ms: u64,
        sender: Actor,
        payload: &[u8],
    ) -> Result<(), Reason> {
        // foca would respond to the update that this node is down by taking a new generation.
        if self.has_left {
            return Ok(());
        }
        let unconfirmed = self.check_death_reports(now, sender, payload);
        {
            let mut observed = self.observed.lock();
            observed.max_generation = max_generation(unix_ms);
            observed.rejected_member = None;
            observed.sender = Some(sender);
            observed.unconfirmed_deaths = unconfirmed;
        }
        self.effects.now = Some(now);
        let result = self.foca.handle_data(payload, &mut self.effects);
        // A peer that still addresses a previous generation of this node would soon declare it
        // dead, so announce the current one.
        let outdated = std::mem::take(&mut self.observed.lock().outdated_senders);
        for sender in outdated {
            self.announce_to(now, sender);
        }
        self.is_digest_outdated = true;
        self.apply_effects(now);
        self.skip_indirect_probe();
        result.map_err(|error| match error {
            foca::Error::DataFromOurselves => Reason::FromSelf,
            foca::Error::DataTooBig => Reason::TooLong,
            _ if self.observed.lock().rejected_member.is_some() => Reason::FutureGeneration,
            _ => Reason::Undecodable,
        })
    }

    /// Fires the timer for indirect probes once the direct probe has succeeded. foca then sends nothing,
    /// and the thread need not wake up for it.
    fn skip_indirect_probe(&mut self) {
        if !self.probe_timer.has_sample() {
            return;
        }
        let is_indirect =
            |timer: &Timer<Identity>| matches!(timer, Timer::SendIndirectProbe { .. });
        for timer in self.effects.timers.remove(is_indirect) {
            if let Err(error) = self.foca.handle_timer(timer, &mut self.effects) {
                tracing::debug!(target: LOG, %error, "membership timer failed");
            }
        }
    }

    /// Returns the members that `message` declares dead but that this node believes may be alive,
    /// and notifies them.
    fn check_death_reports(
        &mut self,
        now: Instant,
        sender: Actor,
        message: &[u8],
    ) -> Vec<Identity> {
        self.death_reports.record_contact(sender);
        let member_updates = decode_member_updates(message);
        if member_updates.iter().all(|member| member.state() != State::Down) {
            return Vec::new();
        }
        let active_members: Vec<Identity> =
            self.foca.iter_members().map(|member| *member.id()).collect();
        let suspected_since = |member: &Identity| {
            let suspicions = self.suspicions.iter().filter(|((suspect, _), _)| suspect == member);
            suspicions.map(|(_, suspicion)| suspicion.since).min()
        };
        let unconfirmed = self.death_reports.unconfirmed_deaths(
            now,
            (sender, &member_updates),
            &active_members,
            suspected_since,
        );
        unconfirmed.iter().for_each(|member| self.notify_declared_dead(*member));
        unconfirmed
    }

    /// Notifies a member that it has been declared dead.
    fn notify_declared_dead(&mut self, member: Identity) {
        let header = Header {
            src: self.identity(),
            src_incarnation: self.incarnation,
            dst: member,
            message: Message::TurnUndead,
        };
        let mut message = Vec::new();
        let mut codec = SwimCodec(Arc::clone(&self.observed));
        if foca::Codec::encode_header(&mut codec, &header, &mut message).is_ok() {
            self.effects.outgoing.push((member, message));
        }
    }

    /// Returns the member whose far-future generation caused the last message to be rejected.
    pub fn rejected_member(&self) -> Option<Identity> {
        self.observed.lock().rejected_member
    }

    /// Whether a message names a member that foca does not know. A message that cannot be decoded
    /// is assumed to name one.
    pub fn mentions_unknown_member(&self, payload: &[u8]) -> bool {
        let mut codec = SwimCodec(Arc::clone(&self.observed));
        let mut rest = payload;
        let Ok(header) = foca::Codec::decode_header(&mut codec, &mut rest) else { return true };
        let mut addresses = vec![header.src.address];
        if let Some((count, mut updates)) = rest.split_at_checked(2) {
            for _ in 0..u16::from_be_bytes([count[0], count[1]]) {
                let member: Result<Member<Identity>, _> =
                    foca::Codec::decode_member(&mut codec, &mut updates);
                let Ok(member) = member else { return true };
                addresses.push(member.id().address);
            }
        }
        let local_address = self.identity().address;
        let is_known = |address| address == local_address || self.knows_address(address);
        !addresses.into_iter().all(is_known)
    }

    /// Whether a node at `address` is or was a member.
    pub fn knows_address(&self, address: SocketAddr) -> bool {
        self.foca.iter_membership_state().any(|member| member.id().address == address)
    }

    /// Admits a node that proved its address, as if it had announced itself to foca.
    pub fn admit(&mut self, now: Instant, unix_ms: u64, joiner: Identity) -> Result<(), Reason> {
        // The message is written on the joiner's behalf, so undo what the codec observes from it.
        let saved = {
            let observed = self.observed.lock();
            (observed.incarnation, observed.generation)
        };
        let header = Header {
            src: joiner,
            src_incarnation: 0,
            dst: self.identity(),
            message: Message::Announce,
        };
        let mut announce = Vec::new();
        let mut codec = SwimCodec(Arc::clone(&self.observed));
        let encoded = foca::Codec::encode_header(&mut codec, &header, &mut announce);
        {
            let mut observed = self.observed.lock();
            (observed.incarnation, observed.generation) = saved;
        }
        encoded.map_err(|_| Reason::Undecodable)?;
        self.receive(now, unix_ms, joiner.actor, &announce)
    }

    /// Merges a peer's view of the members. The changes are not broadcast, because every node runs
    /// its own anti-entropy.
    pub fn merge_members(&mut self, now: Instant, unix_ms: u64, members: Vec<Member<Identity>>) {
        self.observed.lock().max_generation = max_generation(unix_ms);
        let codec = SwimCodec(Arc::clone(&self.observed));
        let free_slots = MAX_MEMBERS.saturating_sub(self.membership().len());
        let known: HashSet<SocketAddr> = self.membership().map(|m| m.id().address).collect();
        let mut new_count = 0;
        let mut accepted = members;
        accepted.retain(|member| {
            let is_unknown = !known.contains(&member.id().address);
            new_count += usize::from(is_unknown);
            let fits = !is_unknown || new_count <= free_slots;
            fits && member.state() != State::Down && codec.validate_identity(member.id()).is_ok()
        });
        self.effects.now = Some(now);
        if let Err(error) = self.foca.apply_many(accepted.into_iter(), false, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot merge a peer's member list");
        }
        self.effects.changed = true;
        self.apply_effects(now);
    }

    /// Active members as this node sees them, itself included.
    pub fn view(&self) -> Vec<Member<Identity>> {
        let local = Member::new(self.identity(), self.observed.lock().incarnation, State::Alive);
        self.foca.iter_members().cloned().chain([local]).collect()
    }

    /// When the next timer is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.effects
            .timers
            .next_deadline()
            .into_iter()
            .chain(self.effects.warnings.next_deadline())
            .min()
    }

    /// Whether `suspect` is still a suspect.
    fn is_suspect(&self, suspect: &Member<Identity>) -> bool {
        self.foca.iter_membership_state().any(|member| member == suspect)
    }

    /// Runs the failure detector's timers that are due. If the first is very late, this process was
    /// paused and peers could not reach it, so all timers are postponed by the delay.
    pub fn run_timers(&mut self, now: Instant) {
        let delay = self.next_deadline().map(|due| now.saturating_duration_since(due));
        let delay = delay.unwrap_or_default();
        let is_large = !Pace::new(self.active_count(), 1).is_full();
        if delay > if is_large { LARGE_CLUSTER_LAG_THRESHOLD } else { STALL_THRESHOLD } {
            self.effects.lag.record_delay();
        }
        if delay > STALL_THRESHOLD {
            self.effects.timers.postpone(delay);
            self.effects.warnings.postpone(delay);
            for Suspicion { since, next_warning } in self.suspicions.values_mut() {
                (*since, *next_warning) = (*since + delay, *next_warning + delay);
            }
            self.health.record_stall(delay);
        }
        self.effects.now = Some(now);
        self.check_suspects(now);
        while let Some(due) = self.effects.warnings.pop(now) {
            let (member_id, incarnation) = due.timer;
            let suspect = Member::new(member_id, incarnation, State::Suspect);
            if self.is_suspect(&suspect) {
                self.effects.suspects_to_warn.push(suspect);
            }
        }
        while let Some(due) = self.effects.timers.pop(now) {
            if let Timer::ChangeSuspectToDown { member_id, incarnation, token } = &due.timer {
                // foca checks only the incarnation and would tell a healthy node that it is down,
                // so drop the timer if the suspicion has ended.
                let suspect = Member::new(*member_id, *incarnation, State::Suspect);
                if !self.is_suspect(&suspect) {
                    continue;
                }
                let timeout = self.extended_suspicion_timeout(now);
                if timeout.is_some_and(|timeout| now < due.scheduled_at + timeout) {
                    self.effects.timers.push(
                        due.scheduled_at,
                        now + SUSPECT_WARNING_INTERVAL,
                        due.timer,
                    );
                    continue;
                }
                // This node was declared dead in the meantime and took a new generation. foca
                // ignores earlier timers, so restart the suspicion timeout.
                if *token != self.effects.token {
                    let (member_id, incarnation) = (*member_id, *incarnation);
                    let token = self.effects.token;
                    let restarted = Timer::ChangeSuspectToDown { member_id, incarnation, token };
                    self.effects.timers.push(
                        now,
                        now + self.config.suspect_to_down_after,
                        restarted,
                    );
                    continue;
                }
            }
            if due.timer == Timer::ProbeRandomMember(self.effects.token) {
                self.effects.lag.end_round();
            }
            self.is_digest_outdated |= !matches!(due.timer, Timer::PeriodicGossip(_));
            if let Err(error) = self.foca.handle_timer(due.timer, &mut self.effects) {
                tracing::debug!(target: LOG, %error, "membership timer failed");
            }
            self.apply_effects(now);
        }
    }

    /// The suspicion timeout while the cluster lags or local health is poor, or else `None`.
    fn extended_suspicion_timeout(&self, now: Instant) -> Option<Duration> {
        let peers_may_lag = self.peers_lagged_at.is_some_and(|at| now < at + LAG_MEMORY);
        let is_extended = self.health.score() > 0 || self.slowdown() > 1 || peers_may_lag;
        is_extended.then(|| self.config.suspect_to_down_after * (2 * self.slowdown()).max(4))
    }

    /// Queues warnings for suspects whose timeout has expired but that no node has declared dead.
    /// The suspecting node may have lost its timer when refuting its own death, may be gone, or may
    /// only have sent its member list. A healthy suspect refutes the warning. foca itself never
    /// retries.
    fn check_suspects(&mut self, now: Instant) {
        if self
            .last_suspect_scan
            .is_some_and(|at| now.saturating_duration_since(at) < SUSPECT_SCAN_INTERVAL)
        {
            return;
        }
        self.last_suspect_scan = Some(now);
        let (local, pace) =
            (self.identity().actor, Pace::new(self.active_count(), self.slowdown()));
        let previous = std::mem::take(&mut self.suspicions);
        for member in self.foca.iter_members().filter(|member| member.state() == State::Suspect) {
            let key = (*member.id(), member.incarnation());
            let existing = previous.get(&key).copied();
            let new_suspicion =
                || Suspicion { since: now, next_warning: now + self.config.suspect_to_down_after };
            let mut suspicion = existing.unwrap_or_else(new_suspicion);
            // Warnings from all nodes of a large cluster would delay a slow suspect even more.
            let hash = stable_hash(local.boot.bits(), &member.id().generation.to_le_bytes());
            // A suspicion that lasts much longer is stale, and this node may be the only one with it.
            let is_stale = now >= suspicion.since + pace.stretch(self.config.suspect_to_down_after);
            if suspicion.next_warning <= now && (is_stale || pace.volunteers_for(hash)) {
                suspicion.next_warning = now + SUSPECT_WARNING_INTERVAL * self.slowdown();
                self.effects.suspects_to_warn.push(member.clone());
            }
            self.suspicions.insert(key, suspicion);
        }
    }

    /// Announces this node's current incarnation and generation to `peer`, whose view is outdated.
    pub fn announce_to(&mut self, now: Instant, peer: Identity) {
        self.effects.now = Some(now);
        if let Err(error) = self.foca.announce(peer, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot announce this node to a peer");
        }
    }

    /// Broadcasts `item` to all members.
    pub fn broadcast(&mut self, item: &[u8]) {
        if let Err(error) = self.foca.add_broadcast(item) {
            tracing::debug!(target: LOG, %error, "cannot queue a broadcast");
        }
    }

    /// Sends broadcasts to some members without waiting for the next round.
    pub fn gossip(&mut self, now: Instant) {
        self.effects.now = Some(now);
        if let Err(error) = self.foca.gossip(&mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot send membership gossip");
        }
    }

    /// Leaves the cluster and notifies the peers.
    pub fn leave(&mut self, now: Instant) {
        self.effects.now = Some(now);
        if let Err(error) = self.foca.leave_cluster(&mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot leave the cluster");
        }
        self.effects.changed = true;
        self.has_left = true;
    }

    /// Moves this node to `address`. The higher generation lets it return to a former address.
    pub fn change_address(&mut self, now: Instant, address: SocketAddr) {
        let previous = self.identity();
        let generation = previous.generation + 1;
        self.change_identity(now, Identity { address, generation, ..previous });
        // Otherwise an outdated member list would add the previous identity as a peer.
        let down = std::iter::once(Member::new(previous, 0, State::Down));
        if let Err(error) = self.foca.apply_many(down, false, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot retire this node's previous address");
        }
    }

    /// Switches to another address or a higher generation.
    pub fn change_identity(&mut self, now: Instant, identity: Identity) {
        self.effects.now = Some(now);
        self.observed.lock().local = (identity.actor, identity.address);
        if let Err(error) = self.foca.change_identity(identity, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot change this node's identity");
        }
        self.apply_effects(now);
    }

    /// Takes the messages that foca wants sent, and their recipients.
    pub fn take_outgoing(&mut self) -> Vec<(Identity, Vec<u8>)> {
        std::mem::take(&mut self.effects.outgoing)
    }

    /// Takes the suspects that are to be warned.
    pub fn take_suspects(&mut self) -> Vec<Member<Identity>> {
        std::mem::take(&mut self.effects.suspects_to_warn)
    }

    /// Takes the member that last acknowledged a probe through another node.
    pub fn take_indirect_ack(&mut self) -> Option<Actor> {
        self.observed.lock().last_indirect_ack.take()
    }

    /// Whether membership changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.effects.changed)
    }

    /// Whether any member's state has changed since the last call. foca sends no notification when a
    /// suspicion starts or ends, so this visits every member.
    pub fn take_states_changed(&mut self) -> bool {
        if !std::mem::take(&mut self.is_digest_outdated) {
            return false;
        }
        let term = |member: &Member<Identity>| {
            let Identity { actor, generation, .. } = member.id();
            stable_hash(actor.boot.bits(), &(generation << 2 | member.state() as u64).to_le_bytes())
        };
        let digest = self.membership().map(term).fold(0, u64::wrapping_add);
        std::mem::replace(&mut self.states_digest, digest) != digest
    }

    /// Whether this node took a new generation since the last call, after being declared down.
    pub fn take_rejoined(&mut self) -> bool {
        std::mem::take(&mut self.effects.rejoined)
    }

    /// Takes the generation and the identity of another process that gossip listed at this node's
    /// address. If there were several, this is the one with the highest generation.
    pub fn take_address_claim(&mut self) -> Option<(u64, Actor)> {
        self.observed.lock().address_claim.take()
    }

    /// Updates local health, probe timing and the size-dependent settings after a call into foca.
    fn apply_effects(&mut self, now: Instant) {
        // After an identity change, foca sends no probes until an update is applied.
        if let Err(error) = self.foca.apply_many(std::iter::empty(), false, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot resume probing");
        }
        for failed in std::mem::take(&mut self.effects.failed_probes) {
            self.health.record_probe_failure(now, failed.actor);
        }
        let (acks, incarnation, last_probe, last_ack) = {
            let mut observed = self.observed.lock();
            let acks = std::mem::take(&mut observed.acks);
            (acks, observed.incarnation, observed.last_probe.take(), observed.last_ack.take())
        };
        if let Some(probe) = last_probe {
            self.probe_timer.record_probe(now, probe);
        }
        // The slowdown stops growing once acks take half of the time that it gives them.
        let ack_timeout = self.config.probe_rtt * (self.slowdown() / 2).max(1);
        if last_ack.is_some_and(|ack| self.probe_timer.record_ack(now, ack, ack_timeout)) {
            self.effects.lag.record_delay();
        }
        self.health.record_acks(acks);
        // foca raises the incarnation when it refutes a suspicion about this node.
        if incarnation > self.incarnation {
            self.health.record_suspicion();
        }
        self.incarnation = incarnation;
        let size = self.foca.num_members() + 1;
        if std::mem::replace(&mut self.configured_size, size) != size {
            // `max_packet_size` must not depend on the size: foca asserts that its buffer never grows.
            self.config = self.profile.foca_config(size);
            if let Err(error) = self.foca.set_config(self.config.clone()) {
                tracing::debug!(target: LOG, %error, "cannot adapt gossip to the cluster size");
            }
        }
    }
}

#[cfg(test)]
mod tests;
