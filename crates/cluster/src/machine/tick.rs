//! Periodic work and reactions to membership changes.

use std::time::{Duration, Instant};

use rand::seq::IteratorRandom;
use tidegate_base::common::Actor;
use tidegate_limits::ClusterSize;

use super::{GossipMachine, MachineDeps, Output, compute_cluster_size};
use crate::membership::identity::Identity;
use crate::membership::roster::{MemberChange, MemberState};
use crate::protocol::MemberEvent;
use crate::transport::budget::Priority;
use crate::wire::Kind;
use crate::wire::records::{Record, with_zones};

const LOG: &str = "tidegate::cluster::machine::upkeep";

/// Minimum interval between requests for a node's name.
const NAME_REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// The `Pace::delay` before the first request, because gossip usually brings the name.
const NAME_REQUEST_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of name requests in one pass.
const MAX_NAME_REQUESTS_PER_PASS: usize = 20;
const MAX_NAME_REQUESTS_IN_LARGE_CLUSTER: usize = 3;
/// Number of peers to send a join to after the cluster declares this node dead.
const REJOIN_FANOUT: usize = 3;
/// Minimum interval between log messages about a duplicate node name.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// A rejection expires unless it is repeated within this time.
pub(super) const JOIN_ERROR_TTL: Duration = Duration::from_secs(15);

impl GossipMachine {
    /// Runs after every input: reacts to membership changes, does the periodic work that is due,
    /// and sends the queued membership messages.
    pub(super) fn tick(&mut self, now: Instant) {
        if self.driver.take_changed() {
            self.schedule.roster_stale = true;
            // Report joins and failures to the rest of the node without waiting for maintenance.
            self.refresh_roster_if_due(now);
        }
        if self.driver.take_rejoined() {
            tracing::warn!(target: LOG, "the cluster declared this node dead; rejoining");
            self.rejoin.contact_lost_now(now);
            self.protocols.permits.report_all_permits();
            self.push_pulls.schedule_soon(now);
            // Peers may know a higher generation for this node. Their challenge carries it.
            for peer in self.peers().into_iter().sample(&mut self.rng, REJOIN_FANOUT) {
                self.send_join(now, Some(peer.actor), peer.address, 0);
            }
        }
        self.refute_address_claim(now);
        self.apply_broadcasts();
        self.expire_requests(now);
        self.contact_lost_peers(now);
        self.report_usage(now);
        if self.schedule.start_maintenance(now) {
            self.maintain(now);
        }
        self.poll_protocols(now);
        self.persist_if_changed();
        self.announce_tombstones(now);
        self.run_push_pull(now);
        self.notify_suspects(now);
        for (to, payload) in self.driver.take_outgoing() {
            self.send(now, Kind::Swim, to, &payload, Priority::Membership);
        }
    }

    /// Does the periodic work. Only a review may visit every member.
    fn maintain(&mut self, now: Instant) {
        let pace = self.pace();
        if !pace.is_full() && self.churn.refutations.is_wave(now) {
            self.driver.record_lag(now);
        }
        self.limit_sync.set_pace(pace);
        self.ownership.routes.set_slowdown(pace.slowdown());
        self.schedule.roster_stale |= self.driver.take_states_changed();
        self.reachability.check(now, self.driver.slowdown() > 1);
        self.schedule.roster_stale |=
            self.reachability.unreachable_count() != self.cluster_size.unreachable;
        self.refresh_roster_if_due(now);
        self.update_address(now);
        self.send_view_digest(now);
        self.contact_absent_seeds(now);
        self.check_for_problems(now);
        self.emit_join_events(now);
        self.datagrams.maintain(now, self.unix_ms(now), pace);
        self.probe_duplicates(now);
        if self.schedule.start_review(now, pace) {
            self.review_members(now);
        }
        self.report_broken_links(now);
        self.for_each_protocol(now, |protocol, cx| protocol.maintain(cx));
    }

    /// Does the periodic work that visits every member.
    fn review_members(&mut self, now: Instant) {
        // Failed and departed members are counted and listed only for a limited time.
        self.schedule.roster_stale |= self.cluster_size.known > self.cluster_size.alive
            || self.roster.rows().any(|row| !row.state.is_active());
        self.refresh_roster_if_due(now);
        self.request_missing_names(now);
        self.check_for_duplicates(now);
        if !self.pace().is_growing() {
            self.challenge_members(now);
        }
        self.ownership.routes.retain(|peer| self.roster.is_active(peer));
        self.for_each_protocol(now, |protocol, cx| protocol.review(cx));
    }

    /// Like [`GossipMachine::refresh_roster`], but a large cluster applies its changes in batches.
    pub(super) fn refresh_roster_if_due(&mut self, now: Instant) {
        if self.schedule.start_refresh(now, self.pace()) {
            self.refresh_roster(now);
        }
    }

    /// Updates the member list from the failure detector (foca) if the list is stale. Then updates
    /// the state that depends on it: key owners, isolation and the cluster size.
    pub(super) fn refresh_roster(&mut self, now: Instant) {
        if !std::mem::take(&mut self.schedule.roster_stale) {
            return;
        }
        let (local, detection_time) =
            ((&*self.setup.name.0, self.schedule.started_at), self.driver.failure_detection_time());
        let events = self.roster.refresh(now, local, detection_time, self.driver.membership());
        for (previous, address) in self.roster.take_moves() {
            self.rejoin.remove_peer(previous);
            self.rejoin.remove_peer(address);
            self.move_saved_peer(now, previous, address);
            self.report_members_changed();
        }
        for event in &events {
            self.apply_member_event(now, event);
        }
        self.apply_tombstones(now);
        if !events.is_empty() {
            self.update_absent_peers();
            self.report_members_changed();
            self.member_sync.speed_up(now);
        }
        self.update_key_owners(now);
        let alone = self.driver.active_count() == 0;
        self.rejoin.set_alone(now, alone);
        self.diagnostics.isolation.update(now, alone);
        if !alone {
            self.joining.error = None;
        }
        let alive = self.participants().count();
        let recently_failed = self.roster.rows().filter(|row| row.failed_recently(now)).count();
        let remembered = self.saved_peer_count().max(usize::from(self.seeds_imply_peer()));
        let peers = self.roster.rows().filter(|row| row.is_participant());
        self.reachability.set_peers(now, peers.map(|row| (row.identity.actor, row.state)));
        let cluster_size = ClusterSize {
            unreachable: self.reachability.unreachable_count(),
            ..compute_cluster_size(alive, recently_failed, remembered)
        };
        self.update_limit_owners(now);
        if cluster_size != self.cluster_size {
            if self.cluster_size.alive <= 1 && cluster_size.alive > 1 {
                self.push_pulls.schedule_soon(now);
            }
            self.cluster_size = cluster_size;
            self.limit_sync.set_cluster_size(now, cluster_size, &*self.deps.levels);
            self.report_members_changed();
        }
    }

    /// Handles a change in a member's state: saves, reports and logs it, and updates the list of
    /// lost peers that this node tries to contact.
    fn apply_member_event(&mut self, now: Instant, event: &MemberChange) {
        self.churn.record(now, event);
        self.remember_peer(now, event);
        self.emit_member_event(now, event);
        let MemberChange { identity, name, state, rejoined, .. } = event;
        let (address, boot) = (identity.address, identity.actor.boot);
        match state {
            MemberState::Alive if *rejoined => {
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
            MemberState::Alive => self.rejoin.remove_peer(identity.address),
            // It may have restarted as a new boot that no other node contacts.
            MemberState::Suspect | MemberState::Failed => {
                self.rejoin.record_lost(now, identity.address)
            }
            MemberState::Left => self.rejoin.record_left(identity.address),
        }
        // A large cluster greets a member only when it appears, even as a suspect. Greetings from
        // all nodes after each refutation would delay a slow member again.
        let needs_greeting = if self.pace().is_full() {
            *state == MemberState::Alive
        } else {
            state.is_active() && (event.is_new || *rejoined)
        };
        if needs_greeting {
            self.notify_protocols(now, MemberEvent::Alive(*identity));
        }
    }

    /// Updates the nodes that own permit and bandwidth keys. A leaving node gives up its keys,
    /// unless it has no peers.
    pub(super) fn update_key_owners(&mut self, now: Instant) {
        let mut nodes: Vec<Actor> = self.participants().collect();
        if self.is_leaving() && nodes.len() > 1 {
            nodes.retain(|node| *node != self.setup.actor);
        }
        if let Some(previous) = self.ownership.set_nodes(nodes, &self.roster) {
            self.notify_protocols(now, MemberEvent::OwnersChanged { previous: &previous });
        }
    }

    /// Updates the members that own rate limit keys, and their zones. A leaving node hands over its
    /// keys while it is still serving.
    pub(super) fn update_limit_owners(&mut self, now: Instant) {
        let local = self.driver.identity();
        let peers = self.roster.rows().filter(|row| row.is_participant()).map(|row| row.identity);
        let mut owners: Vec<(Actor, u64)> =
            peers.map(|peer| (peer.actor, peer.generation)).collect();
        // A leaving node remains an owner only if no other node can take its keys.
        if owners.is_empty() || !self.is_leaving() {
            owners.push((local.actor, local.generation));
        }
        self.limit_sync.set_pace(self.pace());
        let zones = self.zone_names();
        self.update_checker_zones(&zones);
        self.limit_sync.set_members(now, &owners, &zones, &*self.deps.levels);
        let running = self.roster.rows().filter(|row| row.state.is_active());
        let running = running.map(|row| row.identity.actor);
        self.limit_sync.set_peers(now, &running.collect(), &*self.deps.levels);
        let failed = self.roster.rows().filter(|row| row.state == MemberState::Failed);
        let failed = failed.map(|row| row.identity.actor);
        self.limit_sync.set_failed(now, &failed.collect(), &*self.deps.levels);
    }

    /// Applies the node metadata and leave announcements that arrived as membership broadcasts.
    fn apply_broadcasts(&mut self) {
        for (record, zone) in with_zones(self.driver.inbox.take()) {
            let changed = match record {
                Record::Meta(meta) if meta.actor != self.setup.actor => {
                    self.receive_metadata(meta, zone.as_ref())
                }
                Record::Leaving(leaving) => {
                    self.schedule.roster_stale = true;
                    self.demote_leaving_peer(leaving.actor);
                    self.record_leaving(leaving.actor)
                }
                _ => false,
            };
            if changed {
                self.report_members_changed();
            }
        }
    }

    /// Sends join requests to the peers that this node lost contact with, and resolves the seeds
    /// again, when the rejoin schedule says so.
    fn contact_lost_peers(&mut self, now: Instant) {
        if self.rejoin.next_deadline() > now {
            return;
        }
        let plan = self.rejoin.next_contacts(now, &mut self.rng);
        if self.has_left() {
            return;
        }
        if plan.contact_seeds && self.setup.has_seeds {
            self.outputs.push_back(Output::ResolveSeeds);
        }
        self.update_address(now);
        self.request_rejoin(now, &plan.lost_peers);
    }

    /// Looks for absent seeds without a backoff. A seed that returns with an empty disk may know no
    /// peer, and must be found before it serves clients or commits a revision on its own.
    fn contact_absent_seeds(&mut self, now: Instant) {
        let seeds = self.rejoin.due_former_seeds(now, self.diagnostics.isolation.seeds());
        self.request_rejoin(now, &seeds);
        if !self.diagnostics.isolation.unresolved.is_empty()
            && !self.has_left()
            && self.rejoin.start_repeated_lookup(now)
            && self.pace().volunteers(&mut self.rng)
        {
            self.outputs.push_back(Output::ResolveSeeds);
        }
    }

    /// Returns the members that share limits and health check results: this node, then the active
    /// peers that are not leaving.
    pub(super) fn participants(&self) -> impl Iterator<Item = Actor> {
        let peers =
            self.roster.rows().filter(|row| row.is_participant()).map(|row| row.identity.actor);
        std::iter::once(self.setup.actor).chain(peers)
    }

    /// Prepares the rate limit usage reports that are due, within the gossip traffic budget.
    pub(super) fn report_usage(&mut self, now: Instant) {
        if self.limit_sync.next_deadline() <= now {
            // Delayed reports merge with later ones, so waiting loses nothing.
            let bytes = self.datagrams.send_budget.bytes_for_counters(now);
            let MachineDeps { usage, levels, .. } = &self.deps;
            if self.limit_sync.poll(now, &**usage, &**levels, bytes) {
                self.datagrams.send_budget.throttled += 1;
            }
        }
    }

    /// Sends all pending rate limit messages. Runs when no other output is left, so that replies to
    /// messages that arrived together are batched.
    pub(super) fn send_rate_limit_messages(&mut self, now: Instant) {
        let MachineDeps { usage, levels, .. } = &self.deps;
        let exchanged =
            self.limit_sync.run_exchange(now, &mut self.ownership.routes, &**usage, &**levels);
        for (id, reply) in self.limit_sync.take_replies() {
            self.reply(id, reply);
        }
        // Reports go first, because a claim may rely on the usage in them.
        for (to, payload) in self.limit_sync.take_payloads(now).into_iter().chain(exchanged) {
            if let Some(row) = self.roster.row(to) {
                let to = row.identity;
                self.send(now, Kind::Counters, to, &payload, Priority::Counters);
            }
        }
    }

    /// Requests the metadata of active members whose names or zones are still unknown, a limited
    /// number at a time.
    fn request_missing_names(&mut self, now: Instant) {
        let pace = self.pace();
        let nameless = self.roster.rows().filter(|row| {
            let may_request = row
                .meta_requested
                .is_none_or(|at| now.saturating_duration_since(at) >= NAME_REQUEST_INTERVAL)
                && now >= row.since + pace.delay(NAME_REQUEST_DELAY);
            row.state.is_active() && row.lacks_metadata() && may_request
        });
        let mut nameless: Vec<Identity> =
            nameless.map(|row| row.identity).take(MAX_NAME_REQUESTS_PER_PASS).collect();
        if !pace.is_full() && nameless.len() > MAX_NAME_REQUESTS_IN_LARGE_CLUSTER {
            // One exchange brings all the names that a peer knows, but no zones that go with known
            // names.
            let lacks_name =
                |peer: &Identity| self.roster.row(peer.actor).is_some_and(|row| row.meta.is_none());
            if nameless.iter().any(lacks_name) {
                self.push_pulls.schedule_soon(now);
            }
            nameless.truncate(MAX_NAME_REQUESTS_IN_LARGE_CLUSTER);
        }
        for identity in nameless {
            if let Some(row) = self.roster.row_mut(identity.actor) {
                row.meta_requested = Some(now);
            }
            // Include this node's name, which the peer may also lack.
            let mut payload = self.encoded_metadata();
            Record::PullMeta.encode_into(&mut payload);
            self.send(now, Kind::Meta, identity, &payload, Priority::Membership);
        }
    }

    /// Expires the join error, and checks for a corrected clock and isolation.
    fn check_for_problems(&mut self, now: Instant) {
        if self.joining.error.as_ref().is_some_and(|(until, _)| now > *until) {
            self.joining.error = None;
        }
        self.renew_generation(now);
        self.log_isolation(now);
    }

    /// Checks for nodes that share an ID or a name.
    fn check_for_duplicates(&mut self, now: Instant) {
        self.detect_plaintext_duplicate(now);
        let (local, identity) =
            ((&*self.setup.name.0, self.schedule.started_at), self.driver.identity());
        let detection_time = self.driver.failure_detection_time();
        if self.roster.check_duplicate_names(now, local, identity, detection_time) {
            self.report_members_changed();
        }
        let Some(&(a, b)) = self.roster.duplicates.first() else { return };
        if self.should_log(now, "duplicate name", LOG_INTERVAL) {
            let name = self.roster.row(b.actor).map(|row| row.name());
            let name = name.as_ref().map_or("", |name| &name.0);
            tracing::error!(target: LOG, %name, one = %a.address, other = %b.address, "two nodes have the same `cluster.node_name`");
        }
    }
}
