//! Drives foca, and handles what it leaves to the caller: timer ordering, refuted suspicions, the
//! number of transmissions, leaving, and local health.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foca::{Config, Foca, Header, Member, Message, Notification, State, Timer};
use parking_lot::Mutex;
use rand::rngs::StdRng;

use super::awareness::LocalHealth;
use super::broadcasts::{BroadcastFilter, Inbox};
use super::codec::{Observed, SwimCodec, updates};
use super::hearsay::Hearsay;
use super::identity::{Identity, max_generation};
use super::round_trips::Stopwatch;
use super::timers::Timers;
use crate::base::Actor;
use crate::cluster::MOST_MEMBERS;
use crate::cluster::profile::{Profile, transmissions};
use crate::cluster::wire::Reason;

/// Target of this file's events, which `log.level` selects.
const LOG: &str = "tidegate::cluster::driver";

/// Interval between warnings to a suspect whose suspicion timeout has expired.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Interval between scans for such suspects.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A timer that is this late indicates that the process was paused.
const STALL: Duration = Duration::from_millis(250);

/// foca and its timers.
pub struct Driver {
    foca: Foca<Identity, SwimCodec, StdRng, BroadcastFilter>,
    config: Config,
    profile: Profile,
    effects: FocaEffects,
    observed: Arc<Mutex<Observed>>,
    incarnation: foca::Incarnation,
    /// Members that this node suspects.
    suspected: HashMap<(Identity, foca::Incarnation), Suspicion>,
    /// Peers' reports that other members are dead.
    pub hearsay: Hearsay,
    suspects_checked: Option<Instant>,
    /// New items that foca received, for the machine.
    pub inbox: Inbox,
    /// Local health, which indicates how reliable this node's failure detection is.
    pub health: LocalHealth,
    /// Measures probe round-trip times.
    pub stopwatch: Stopwatch,
    /// Whether this node has left permanently.
    left: bool,
}

/// The timing of one suspicion.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Instant,
    /// When to warn the suspect next.
    next: Instant,
}

/// Effects that foca requests, collected for the machine.
#[derive(Default)]
struct FocaEffects {
    now: Option<Instant>,
    timers: Timers<Timer<Identity>>,
    /// When suspects are warned while they still have time to refute.
    warnings: Timers<(Identity, foca::Incarnation)>,
    send: Vec<(Identity, Vec<u8>)>,
    failed_probes: Vec<Identity>,
    suspects: Vec<Member<Identity>>,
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
        self.send.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        let Some(now) = self.now else { return };
        match &timer {
            Timer::ChangeSuspectToDown { member_id, incarnation, .. } => {
                self.failed_probes.push(*member_id);
                // Gossip about the suspicion may be lost, or may end before a link recovers.
                // Without direct warnings, a healthy suspect would then be declared dead.
                for part in [2, 3] {
                    self.warnings.push(now, now + after * part / 4, (*member_id, *incarnation));
                }
            }
            Timer::ProbeRandomMember(token) => self.token = *token,
            _ => {}
        }
        self.timers.push(now, now + after, timer);
    }
}

impl Driver {
    /// Creates a driver for the node `identity`, without peers.
    pub fn new(identity: Identity, profile: Profile, rng: StdRng) -> Self {
        let codec = SwimCodec::new(identity);
        let observed = Arc::clone(&codec.0);
        let (filter, inbox) = BroadcastFilter::new();
        let config = profile.config(1);
        let foca = Foca::with_custom_broadcast(identity, config.clone(), rng, codec, filter);
        Driver {
            foca,
            config,
            profile,
            effects: FocaEffects::default(),
            observed,
            incarnation: 0,
            suspected: HashMap::new(),
            hearsay: Hearsay::default(),
            suspects_checked: None,
            inbox,
            health: LocalHealth::new(profile.memory()),
            stopwatch: Stopwatch::default(),
            left: false,
        }
    }

    /// This node's identity; the generation grows with every rejoin.
    pub fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// All peers that foca knows, including those that are down.
    pub fn membership(&self) -> impl ExactSizeIterator<Item = &Member<Identity>> {
        self.foca.iter_membership_state()
    }

    /// Number of peers that are not down.
    pub fn active(&self) -> usize {
        self.foca.num_members()
    }

    /// Updates and items that foca still broadcasts.
    pub fn backlog(&self) -> usize {
        self.foca.updates_backlog() + self.foca.custom_broadcast_backlog()
    }

    /// Number of pending timers.
    pub fn timers(&self) -> usize {
        self.effects.timers.len()
    }

    /// Handles a foca message from `sender`.
    pub fn receive(
        &mut self,
        now: Instant,
        unix_ms: u64,
        sender: Actor,
        payload: &[u8],
    ) -> Result<(), Reason> {
        // foca would respond to the update that this node is down by taking a new generation.
        if self.left {
            return Ok(());
        }
        let doubted = self.doubt_deaths(now, sender, payload);
        {
            let mut observed = self.observed.lock();
            observed.ceiling = max_generation(unix_ms);
            observed.above_ceiling = None;
            observed.sender = Some(sender);
            observed.doubted = doubted;
        }
        self.effects.now = Some(now);
        let result = self.foca.handle_data(payload, &mut self.effects);
        // A peer that still addresses a previous generation of this node would soon declare it
        // dead, so announce the current one.
        let outdated = std::mem::take(&mut self.observed.lock().outdated);
        for sender in outdated {
            self.announce_to(now, sender);
        }
        self.apply_effects(now);
        result.map_err(|error| match error {
            foca::Error::DataFromOurselves => Reason::Own,
            foca::Error::DataTooBig => Reason::TooLong,
            _ if self.observed.lock().above_ceiling.is_some() => Reason::FutureGeneration,
            _ => Reason::Undecodable,
        })
    }

    /// Returns the members that `message` declares dead but that this node believes may be alive,
    /// and notifies them.
    fn doubt_deaths(&mut self, now: Instant, sender: Actor, message: &[u8]) -> Vec<Identity> {
        self.hearsay.record_contact(sender);
        let told = updates(message);
        if told.iter().all(|member| member.state() != State::Down) {
            return Vec::new();
        }
        let there: Vec<Identity> = self.foca.iter_members().map(|member| *member.id()).collect();
        let suspected_since = |member: &Identity| {
            let suspicions = self.suspected.iter().filter(|((of, _), _)| of == member);
            suspicions.map(|(_, suspicion)| suspicion.since).min()
        };
        let doubted = self.hearsay.doubted(now, (sender, &told), &there, suspected_since);
        doubted.iter().for_each(|member| self.tell_dead(*member));
        doubted
    }

    /// Notifies a member that it has been declared dead.
    fn tell_dead(&mut self, member: Identity) {
        let header = Header {
            src: self.identity(),
            src_incarnation: self.incarnation,
            dst: member,
            message: Message::TurnUndead,
        };
        let mut told = Vec::new();
        let mut codec = SwimCodec(Arc::clone(&self.observed));
        if foca::Codec::encode_header(&mut codec, &header, &mut told).is_ok() {
            self.effects.send.push((member, told));
        }
    }

    /// Returns the member whose far-future generation caused the last message to be rejected.
    pub fn refused_generation(&self) -> Option<Identity> {
        self.observed.lock().above_ceiling
    }

    /// Whether a message names a member that foca does not know.
    pub fn names_strangers(&self, payload: &[u8]) -> bool {
        let mut codec = SwimCodec(Arc::clone(&self.observed));
        let mut rest = payload;
        let Ok(header) = foca::Codec::decode_header(&mut codec, &mut rest) else { return true };
        let mut named = vec![header.src.address];
        if let Some((number, mut updates)) = rest.split_at_checked(2) {
            for _ in 0..u16::from_be_bytes([number[0], number[1]]) {
                let member: Result<Member<Identity>, _> =
                    foca::Codec::decode_member(&mut codec, &mut updates);
                let Ok(member) = member else { return true };
                named.push(member.id().address);
            }
        }
        let own = self.identity().address;
        let known = |address| address == own || self.knows(address);
        !named.into_iter().all(known)
    }

    /// Whether a node at `address` is or was a member.
    pub fn knows(&self, address: SocketAddr) -> bool {
        self.foca.iter_membership_state().any(|member| member.id().address == address)
    }

    /// Admits a node that proved its address, as if it had announced itself to foca.
    pub fn admit(&mut self, now: Instant, unix_ms: u64, joiner: Identity) -> Result<(), Reason> {
        // The message is written on the joiner's behalf, so undo what the codec observes from it.
        let before = {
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
            (observed.incarnation, observed.generation) = before;
        }
        encoded.map_err(|_| Reason::Undecodable)?;
        self.receive(now, unix_ms, joiner.actor, &announce)
    }

    /// Merges a peer's view of the members. The changes are not broadcast, because every node runs
    /// its own anti-entropy.
    pub fn merge_members(&mut self, now: Instant, unix_ms: u64, members: Vec<Member<Identity>>) {
        self.observed.lock().ceiling = max_generation(unix_ms);
        let codec = SwimCodec(Arc::clone(&self.observed));
        let room = MOST_MEMBERS.saturating_sub(self.membership().len());
        let known: HashSet<SocketAddr> = self.membership().map(|m| m.id().address).collect();
        let mut new = 0;
        let mut wanted = members;
        wanted.retain(|member| {
            let stranger = !known.contains(&member.id().address);
            new += usize::from(stranger);
            let fits = !stranger || new <= room;
            fits && member.state() != State::Down && codec.check(member.id()).is_ok()
        });
        self.effects.now = Some(now);
        if let Err(error) = self.foca.apply_many(wanted.into_iter(), false, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot merge a peer's member list");
        }
        self.effects.changed = true;
        self.apply_effects(now);
    }

    /// Active members as this node sees them, itself included.
    pub fn view(&self) -> Vec<Member<Identity>> {
        let own = Member::new(self.identity(), self.observed.lock().incarnation, State::Alive);
        self.foca.iter_members().cloned().chain([own]).collect()
    }

    /// When the next timer is due.
    pub fn due(&self) -> Option<Instant> {
        self.effects.timers.next().into_iter().chain(self.effects.warnings.next()).min()
    }

    /// Whether `suspected` is still a suspect.
    fn is_suspect(&self, suspected: &Member<Identity>) -> bool {
        self.foca.iter_membership_state().any(|member| member == suspected)
    }

    /// Runs all due timers. If the first is very late, this process was paused and peers could not
    /// reach it, so all timers are postponed by the delay.
    pub fn run(&mut self, now: Instant) {
        if let Some(late) = self.due().map(|due| now.saturating_duration_since(due))
            && late > STALL
        {
            self.effects.timers.put_off(late);
            self.effects.warnings.put_off(late);
            for Suspicion { since, next } in self.suspected.values_mut() {
                (*since, *next) = (*since + late, *next + late);
            }
            self.health.stalled(late);
        }
        self.effects.now = Some(now);
        self.check_suspects(now);
        while let Some(due) = self.effects.warnings.pop(now) {
            let (member_id, incarnation) = due.timer;
            let suspected = Member::new(member_id, incarnation, State::Suspect);
            if self.is_suspect(&suspected) {
                self.effects.suspects.push(suspected);
            }
        }
        while let Some(due) = self.effects.timers.pop(now) {
            if let Timer::ChangeSuspectToDown { member_id, incarnation, token } = &due.timer {
                // foca checks only the incarnation and would tell a healthy node that it is down,
                // so drop the timer if the suspicion has ended.
                let suspected = Member::new(*member_id, *incarnation, State::Suspect);
                if !self.is_suspect(&suspected) {
                    continue;
                }
                // A node with poor local health waits longer.
                if self.health.points() > 0 && now < due.since + self.profile.patience() {
                    self.effects.timers.push(due.since, now + ASK_AGAIN, due.timer);
                    continue;
                }
                // This node was declared dead in the meantime and took a new generation. foca
                // ignores earlier timers, so restart the suspicion timeout.
                if *token != self.effects.token {
                    let (member_id, incarnation) = (*member_id, *incarnation);
                    let token = self.effects.token;
                    let again = Timer::ChangeSuspectToDown { member_id, incarnation, token };
                    self.effects.timers.push(now, now + self.profile.suspect(), again);
                    continue;
                }
            }
            if let Err(error) = self.foca.handle_timer(due.timer, &mut self.effects) {
                tracing::debug!(target: LOG, %error, "membership timer failed");
            }
            self.apply_effects(now);
        }
    }

    /// Queues warnings for suspects whose timeout has expired but that no node has declared dead.
    /// The suspecting node may have lost its timer when refuting its own death, may be gone, or may
    /// only have sent its member list. A healthy suspect refutes the warning. foca itself never
    /// retries.
    fn check_suspects(&mut self, now: Instant) {
        if self.suspects_checked.is_some_and(|at| now.saturating_duration_since(at) < CHECK_EVERY) {
            return;
        }
        self.suspects_checked = Some(now);
        let before = std::mem::take(&mut self.suspected);
        for member in self.foca.iter_members().filter(|member| member.state() == State::Suspect) {
            let suspicion = (*member.id(), member.incarnation());
            let known = before.get(&suspicion).copied();
            let new = || Suspicion { since: now, next: now + self.profile.suspect() };
            let mut known = known.unwrap_or_else(new);
            if known.next <= now {
                known.next = now + ASK_AGAIN;
                self.effects.suspects.push(member.clone());
            }
            self.suspected.insert(suspicion, known);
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

    /// Leaves the cluster: peers are told that this node is gone.
    pub fn leave(&mut self, now: Instant) {
        self.effects.now = Some(now);
        if let Err(error) = self.foca.leave_cluster(&mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot leave the cluster");
        }
        self.effects.changed = true;
        self.left = true;
    }

    /// Switches to another address or a higher generation.
    pub fn change_identity(&mut self, now: Instant, identity: Identity) {
        self.effects.now = Some(now);
        self.observed.lock().own = (identity.actor, identity.address);
        if let Err(error) = self.foca.change_identity(identity, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot change this node's identity");
        }
        self.apply_effects(now);
    }

    /// Takes the messages that foca wants sent, and their recipients.
    pub fn take_sends(&mut self) -> Vec<(Identity, Vec<u8>)> {
        std::mem::take(&mut self.effects.send)
    }

    /// Takes the suspects that are to be warned.
    pub fn take_suspects(&mut self) -> Vec<Member<Identity>> {
        std::mem::take(&mut self.effects.suspects)
    }

    /// Whether membership changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.effects.changed)
    }

    /// Whether this node took a new generation since the last call, after being declared down.
    pub fn take_rejoined(&mut self) -> bool {
        std::mem::take(&mut self.effects.rejoined)
    }

    /// Takes the highest claim of another actor on this node's address.
    pub fn take_claim(&mut self) -> Option<(u64, Actor)> {
        self.observed.lock().claim.take()
    }

    /// Applies the effects of what foca just did.
    fn apply_effects(&mut self, now: Instant) {
        // After an identity change, foca sends no probes until an update is applied.
        if let Err(error) = self.foca.apply_many(std::iter::empty(), false, &mut self.effects) {
            tracing::debug!(target: LOG, %error, "cannot resume probing");
        }
        for failed in std::mem::take(&mut self.effects.failed_probes) {
            self.health.probe_failed(now, failed.actor);
        }
        let (acks, incarnation, probed, answered) = {
            let mut observed = self.observed.lock();
            let acks = std::mem::take(&mut observed.acks);
            (acks, observed.incarnation, observed.probed.take(), observed.answered.take())
        };
        if let Some(probe) = probed {
            self.stopwatch.probed(now, probe);
        }
        if let Some(ack) = answered {
            self.stopwatch.answered(now, ack);
        }
        self.health.probes_answered(acks);
        if incarnation > self.incarnation {
            self.health.suspected();
        }
        self.incarnation = incarnation;
        let transmissions = transmissions(self.foca.num_members() + 1);
        if transmissions != self.config.max_transmissions {
            // Never touch `max_packet_size` here: foca asserts that its buffer keeps its size.
            self.config.max_transmissions = transmissions;
            if let Err(error) = self.foca.set_config(self.config.clone()) {
                tracing::debug!(target: LOG, %error, "cannot change the number of transmissions");
            }
        }
    }
}

#[cfg(test)]
mod tests;
