//! Periodic work, and what follows from a change of the members.

use std::time::{Duration, Instant};

use rand::seq::IteratorRandom;

use super::{GossipMachine, MachineDeps, Output, cluster_size};
use crate::base::Actor;
use crate::cluster::backends::verdicts::READ_EVERY;
use crate::cluster::membership::identity::Identity;
use crate::cluster::membership::roster::{Event, MemberState};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::Record;

/// Log target of this file, kept from 0.1.0.
const LOG: &str = "tidegate::cluster::machine::upkeep";

/// Least time between two requests for the name of one node.
const PULL_AGAIN: Duration = Duration::from_millis(500);
/// Most nodes that are asked for their names at once.
const PULLED_AT_ONCE: usize = 20;
/// Peers that get a join when the cluster took this node for dead.
const JOINS_TO_REJOIN: usize = 3;
/// Least time between two log lines about a name that two nodes have.
const LOG_EVERY: Duration = Duration::from_secs(3600);
/// A refusal that was not repeated for this long no longer stands.
pub(super) const REFUSED_FOR: Duration = Duration::from_secs(15);

impl GossipMachine {
    pub(super) fn tick(&mut self, now: Instant) {
        if self.driver.take_changed() {
            self.roster_stale = true;
            // Joins and deaths are known to the rest of the node at once.
            self.refresh_roster(now);
        }
        if self.driver.take_rejoined() {
            tracing::warn!(target: LOG, "the cluster took this node for dead; rejoining");
            self.rejoin.contact_lost_now(now);
            self.push_pulls.hurry(now);
            // Peers may know a higher generation than this node has: their challenge names it.
            for peer in self.peers().into_iter().sample(&mut self.rng, JOINS_TO_REJOIN) {
                self.send_join(now, Some(peer.actor), peer.address, 0);
            }
        }
        self.answer_claims(now);
        self.read_inbox();
        self.expire_requests(now);
        self.report_bandwidth(now);
        self.run_permits(now);
        self.contact_lost_peers(now);
        self.report_usage(now);
        if now >= self.next_maintenance {
            self.next_maintenance = now + READ_EVERY;
            // Members that are gone count, and are shown, for a while only.
            self.roster_stale |= self.cluster_size.known > self.cluster_size.alive
                || self.roster.rows().any(|row| !row.state.active());
            self.refresh_roster(now);
            self.compare_views(now);
            self.pull_names(now);
            self.sync_verdicts(now);
            self.sync_circuits(now);
            self.log_problems(now);
            self.tell_arrivals(now);
            self.maintain_permits(now);
            self.plaintext &=
                self.sessions.is_none() || self.unix_ms(now) < self.setup.plaintext_until;
            self.maintain_sessions(now);
            self.run_tickets(now);
        }
        self.run_overrides(now);
        self.persist_if_changed();
        self.sync_loads(now);
        self.announce_tombstones(now);
        self.run_push_pull(now);
        self.notify_suspects(now);
        for (to, payload) in self.driver.take_sends() {
            self.send(now, Kind::Swim, to, &payload, Priority::Membership);
        }
    }

    /// Takes over the members as foca knows them.
    pub(super) fn refresh_roster(&mut self, now: Instant) {
        if !std::mem::take(&mut self.roster_stale) {
            return;
        }
        let (own, moving) =
            ((&*self.setup.name.0, self.began), self.setup.profile.death_is_known());
        let events = self.roster.refresh(now, own, moving, self.driver.membership());
        for event in &events {
            self.apply_member_event(now, event);
        }
        self.apply_tombstones(now);
        if !events.is_empty() {
            self.update_absent();
            self.outputs.push_back(Output::Members);
            self.member_sync.hurry(now);
        }
        self.update_permit_owners(now);
        let alone = self.driver.active() == 0;
        self.rejoin.alone(now, alone);
        self.isolation.update(now, alone);
        if !alone {
            self.fault = None;
        }
        let alive = self.sharing().count();
        let gone = self.roster.rows().filter(|row| row.missed(now)).count();
        let remembered = self.remembered().max(usize::from(self.seeds_imply_peer()));
        let cluster_size = cluster_size(alive, gone, remembered);
        self.update_limit_owners(now);
        if cluster_size != self.cluster_size {
            if self.cluster_size.alive <= 1 && cluster_size.alive > 1 {
                self.push_pulls.hurry(now);
            }
            self.cluster_size = cluster_size;
            self.deps.levels.set_cluster_size(now, cluster_size);
            self.outputs.push_back(Output::Members);
        }
    }

    fn apply_member_event(&mut self, now: Instant, event: &Event) {
        self.remember_peer(now, event);
        self.tell_member(now, event);
        let Event { identity, name, state, back, .. } = event;
        let (address, boot) = (identity.address, identity.actor.boot);
        match state {
            MemberState::Alive if *back => {
                tracing::info!(target: LOG, member = %name, %address, %boot, "member rejoined");
            }
            MemberState::Alive => {
                tracing::info!(target: LOG, member = %name, %address, %boot, "member alive")
            }
            MemberState::Suspect => {
                tracing::info!(target: LOG, member = %name, %address, "member suspect")
            }
            MemberState::Failed => {
                tracing::warn!(target: LOG, member = %name, %address, "member failed")
            }
            MemberState::Left => {
                tracing::info!(target: LOG, member = %name, %address, "member left")
            }
        }
        match state {
            MemberState::Alive => {
                self.rejoin.found(identity.address);
                self.verdict_sender.resend_soon(now);
                self.send_overrides_digest(now, *identity);
                self.send_tickets_digest(now, *identity, false);
                self.loads.hurry(now);
                self.circuits.sender.resend_soon(now);
            }
            // It may be back as a new boot that no other node contacts.
            MemberState::Suspect | MemberState::Failed => self.rejoin.lost(now, identity.address),
            MemberState::Left => self.rejoin.left(identity.address),
        }
    }

    /// Updates the members that own keys of limits. A node that leaves hands its keys over while it
    /// still serves.
    fn update_limit_owners(&mut self, now: Instant) {
        let own = self.driver.identity();
        let peers = self.roster.rows().filter(|row| row.shares()).map(|row| row.identity);
        let mut owners: Vec<(Actor, u64)> =
            peers.map(|peer| (peer.actor, peer.generation)).collect();
        if owners.is_empty() || !(self.leaving || self.left) {
            owners.push((own.actor, own.generation));
        }
        self.limit_sync.set_members(now, &owners, &*self.deps.levels);
        let known = self.roster.rows().map(|row| row.identity.actor);
        self.limit_sync.set_known(known.chain([own.actor]));
    }

    fn read_inbox(&mut self) {
        for record in self.driver.inbox.take() {
            let changed = match record {
                Record::Meta(meta) if meta.actor != self.setup.actor => {
                    self.roster.receive_meta(meta)
                }
                Record::Leaving(leaving) => {
                    self.roster_stale = true;
                    self.forget_peer(leaving.actor);
                    self.record_leaving(leaving.actor)
                }
                _ => false,
            };
            if changed {
                self.outputs.push_back(Output::Members);
            }
        }
    }

    fn contact_lost_peers(&mut self, now: Instant) {
        if self.rejoin.due() > now {
            return;
        }
        let plan = self.rejoin.next_contacts(now, &mut self.rng);
        if self.left {
            return;
        }
        if plan.seeds && self.setup.seeds {
            self.outputs.push_back(Output::Resolve);
        }
        self.request_join(now, &plan.lost);
    }

    /// Members that share limits and verdicts, this node first.
    pub(super) fn sharing(&self) -> impl Iterator<Item = Actor> {
        let peers = self.roster.rows().filter(|row| row.shares()).map(|row| row.identity.actor);
        std::iter::once(self.setup.actor).chain(peers)
    }

    pub(super) fn report_usage(&mut self, now: Instant) {
        if self.limit_sync.due() <= now {
            // Reports that are held back merge with later ones; nothing is lost by waiting.
            let bytes = self.send_budget.bytes_for_counters(now);
            let MachineDeps { usage, levels, .. } = &self.deps;
            if self.limit_sync.poll(now, &**usage, &**levels, bytes) {
                self.send_budget.throttled += 1;
            }
        }
    }

    /// Sends all pending messages of limits. Done last, when no other output is left, so that what
    /// came in together is answered together.
    pub(super) fn send_counters(&mut self, now: Instant) {
        for (to, payload) in self.limit_sync.payloads(now) {
            if let Some(row) = self.roster.row(to) {
                let to = row.identity;
                self.send(now, Kind::Counters, to, &payload, Priority::Counters);
            }
        }
    }

    fn pull_names(&mut self, now: Instant) {
        let nameless = self.roster.rows().filter(|row| {
            let waited =
                row.meta_requested.is_none_or(|at| now.saturating_duration_since(at) >= PULL_AGAIN);
            row.state.active() && row.meta.is_none() && waited
        });
        let nameless: Vec<Identity> =
            nameless.map(|row| row.identity).take(PULLED_AT_ONCE).collect();
        for identity in nameless {
            if let Some(row) = self.roster.row_mut(identity.actor) {
                row.meta_requested = Some(now);
            }
            // This node's own name goes along: the peer may lack it as well.
            let mut payload = Record::Meta(self.meta()).bytes();
            Record::PullMeta.put(&mut payload);
            self.send(now, Kind::Meta, identity, &payload, Priority::Membership);
        }
    }

    fn sync_verdicts(&mut self, now: Instant) {
        let roster = &self.roster;
        let there = |actor| roster.row(actor).is_some_and(|row| row.shares());
        if self.verdict_receiver.expire(now, there) {
            self.outputs.push_back(Output::Votes);
        }
        // A node that may be at fault itself does not vote.
        let muted = self.impaired() || self.driver.health.muted();
        let changed = self.verdict_sender.update(now, &self.deps.verdicts, muted);
        self.diagnose_self(now);
        let shares_checks = self.checking_nodes().len() == self.cluster_size.alive;
        if std::mem::replace(&mut self.shares_checks, shares_checks) != shares_checks {
            self.outputs.push_back(Output::Votes);
        }
        if self.left || !self.verdict_sender.any() {
            return;
        }
        let peers = self.peers();
        if changed {
            self.send_verdicts(now, &peers);
        } else if self.verdict_sender.digest_due(now, peers.len()) {
            let digest = self.verdict_sender.digest(peers.len()).bytes();
            for peer in peers {
                self.send(now, Kind::Health, peer, &digest, Priority::Views);
            }
        }
    }

    /// Sends all own verdicts to `peers`.
    pub(super) fn send_verdicts(&mut self, now: Instant, peers: &[Identity]) {
        for part in self.verdict_sender.parts(now) {
            let payload = part.bytes();
            for peer in peers {
                self.send(now, Kind::Health, *peer, &payload, Priority::Views);
            }
        }
    }

    fn log_problems(&mut self, now: Instant) {
        if self.fault.as_ref().is_some_and(|(until, _)| now > *until) {
            self.fault = None;
        }
        self.renew_generation(now);
        self.log_isolation(now);
        self.detect_plaintext_duplicate(now);
        let (own, identity) = ((&*self.setup.name.0, self.began), self.driver.identity());
        let moving = self.setup.profile.death_is_known();
        if self.roster.check_names(now, own, identity, moving) {
            self.outputs.push_back(Output::Members);
        }
        let Some(&(a, b)) = self.roster.duplicates.first() else { return };
        if self.may_log(now, "duplicate name", LOG_EVERY) {
            let name = self.roster.row(b.actor).map(|row| row.name());
            let name = name.as_ref().map_or("", |name| &name.0);
            tracing::error!(target: LOG, %name, one = %a.address, other = %b.address, "two nodes have the same `cluster.node_name`");
        }
    }
}
