//! Permits of caps over the cluster, inside the machine: this node borrows them for its own use,
//! lends them as a key's owner, and exchanges both with its peers.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::base::Actor;
use crate::cluster::limits::owners::{KeyOwners, Owners};
use crate::cluster::limits::requests::RequestId;
use crate::cluster::membership::identity::Identity;
use crate::cluster::membership::roster::MemberState;
use crate::cluster::metrics::PermitMetrics;
use crate::cluster::ownership::batch::Outbox;
use crate::cluster::ownership::unresponsive::{LONG, Unresponsive};
use crate::cluster::permits::borrower::Borrower;
use crate::cluster::permits::lender::{Lender, Part};
use crate::cluster::permits::{Grant, HOLD, HolderReport, SETTLE};
use crate::cluster::transport::budget::Priority;
use crate::cluster::verdicts::exchange::READ_EVERY;
use crate::cluster::wire::Kind;
use crate::cluster::wire::permits::{
    PermitPing, PermitRecords, PullPermitRecords, ROWS_IN_PART, cap_key,
};
use crate::cluster::wire::records::Record;
use crate::traffic::{BandwidthDemand, CapKey, OwnerReply, PermitUsage};

/// Between two rounds of messages: those of one round share datagrams.
const ROUND: Duration = Duration::from_millis(2);
/// Most keys handled in one round.
const KEYS_PER_ROUND: usize = 1024;
/// Most changed keys taken from the permit store at once.
const KEYS_AT_ONCE: usize = 8192;
/// Time after which a pull of a key's records, or a ping, is repeated.
const RETRY: Duration = Duration::from_millis(5);
/// Most keys whose records are pulled at once.
const MOST_PULLS: usize = 4096;
/// How long a holder that is no member keeps its permits.
const UNKNOWN: Duration = Duration::from_secs(2);
/// Between two sweeps of lent permits.
const SWEEP: Duration = Duration::from_secs(2);

/// State of permits, of both sides.
pub(super) struct PermitSharing {
    pub(super) lender: Lender,
    pub(super) borrower: Borrower,
    pub(super) unresponsive: Unresponsive,
    pub(super) owners: Owners,
    /// The owners before members began to come and go; empty when this node was alone.
    former_owners: Owners,
    changed_at: Instant,
    /// Members that failed and may still serve somewhere.
    failed: usize,
    last_run: Instant,
    pulls: HashMap<CapKey, Pull>,
    /// When each doubted primary was last pinged.
    pings: HashMap<Actor, Instant>,
    /// Holders that are no members, and since when.
    unknown_holders: HashMap<Actor, Instant>,
    /// Messages of this node to itself.
    own_messages: VecDeque<OwnMessage>,
    outbox: Outbox,
    /// Whether the permit store may have changed keys.
    store_changed: bool,
    next_round: Instant,
    next_sweep: Instant,
    refused: u64,
}

/// A pull of a key's records from the nodes that may have kept them.
struct Pull {
    sent: Instant,
    /// Nodes that have not sent all parts, and the parts that came.
    open: Vec<(Actor, Vec<u16>)>,
    /// Whether one of them sent all its parts.
    answered: bool,
}

/// Whether this node has a key's records of lent permits, when it becomes the key's owner.
enum Records {
    /// It has all that there are.
    Known,
    /// They are pulled from the former owner.
    Pulled,
    /// The nodes that had them do not answer.
    Lost,
}

/// A message of this node as a holder to itself as an owner, or back.
enum OwnMessage {
    Report(CapKey, HolderReport),
    Grant(CapKey, Grant),
}

impl PermitSharing {
    pub(super) fn new(now: Instant, own: Actor) -> Self {
        PermitSharing {
            lender: Lender::new(now),
            borrower: Borrower::default(),
            unresponsive: Unresponsive::default(),
            owners: Owners::new([own]),
            former_owners: Owners::default(),
            changed_at: now,
            failed: 0,
            last_run: now,
            pulls: HashMap::new(),
            pings: HashMap::new(),
            unknown_holders: HashMap::new(),
            own_messages: VecDeque::new(),
            outbox: Outbox::default(),
            store_changed: true,
            next_round: now,
            next_sweep: now + SWEEP,
            refused: 0,
        }
    }

    pub(super) fn owners_of(&self, key: CapKey) -> Option<KeyOwners> {
        self.owners.of(key.limit, key.key)
    }

    /// Notes that this node runs. If it stood still, it received nothing meanwhile, and others may
    /// have lent in its place: it takes no peer for dead, and pulls the records before it lends.
    pub(super) fn run(&mut self, now: Instant) {
        let last_run = std::mem::replace(&mut self.last_run, now);
        if now.saturating_duration_since(last_run) >= LONG {
            self.unresponsive = Unresponsive::default();
            (self.former_owners, self.changed_at) = (Owners::default(), now);
            self.pulls.clear();
            self.lender.owners_changed(|_| false);
        }
    }

    /// When the next round is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let round = (self.store_changed || self.borrower.any_dirty()).then_some(self.next_round);
        round.into_iter().chain(self.borrower.due()).min()
    }

    /// The permit store has changed keys.
    pub(super) fn store_changed(&mut self) {
        self.store_changed = true;
    }

    /// Sends a demand for bandwidth with the next round.
    pub(super) fn send_demand(&mut self, to: Actor, demand: BandwidthDemand) {
        self.outbox.push_demand(to, demand);
    }

    /// Sends a record with the next round.
    pub(super) fn send_record(&mut self, to: Actor, record: Record) {
        self.outbox.push_record(to, record);
    }
}

impl GossipMachine {
    /// Takes in a worker's request for permits.
    pub(super) fn request_permits(&mut self, now: Instant, id: RequestId, key: CapKey, cap: u32) {
        let unresponsive = |owner| self.permits.unresponsive.contains(now, owner);
        let nobody = match self.permits.owners_of(key) {
            None => true,
            Some(owners) => unresponsive(owners.primary) && owners.backup.is_none_or(unresponsive),
        };
        if nobody || !self.permits.borrower.wait(now, key, cap, id) {
            self.reply(id, OwnerReply::Nobody);
        }
    }

    /// A round: handles changed keys, and sends what follows from them.
    pub(super) fn run_permits(&mut self, now: Instant) {
        self.permits.borrower.tick(now);
        if now >= self.permits.next_round {
            let busy = self.permits.store_changed || self.permits.borrower.any_dirty();
            if std::mem::take(&mut self.permits.store_changed) {
                let mut keys = Vec::new();
                self.deps.permits.drain(KEYS_AT_ONCE, &mut keys);
                for key in keys {
                    let usage = self.deps.permits.usage(key);
                    self.permits.borrower.touch(key, usage);
                }
            }
            for _ in 0..KEYS_PER_ROUND {
                let Some(key) = self.permits.borrower.next_dirty() else { break };
                self.update_claim(now, key);
                self.deliver_own_messages(now);
            }
            if busy {
                self.permits.next_round = now + ROUND;
            }
        }
        self.deliver_own_messages(now);
        self.send_outbox(now);
    }

    /// Periodic work, ten times a second.
    pub(super) fn maintain_permits(&mut self, now: Instant) {
        self.permits.store_changed = true;
        self.permits.failed = self.failed_lately(now);
        self.permits.borrower.refresh(READ_EVERY);
        self.reclaim_lost_permits(now);
        if now >= self.permits.next_sweep {
            self.permits.next_sweep = now + SWEEP;
            self.permits.lender.expire(now);
            self.permits.pulls.retain(|_, pull| now < pull.sent + SWEEP);
        }
    }

    /// Updates the keys' owners after members came, went, or are about to.
    pub(super) fn update_permit_owners(&mut self, now: Instant) {
        let own = self.setup.actor;
        self.permits.failed = self.failed_lately(now);
        let leaving = self.leaving || self.left;
        let sharing = self.roster.rows().filter(|row| row.shares());
        let mut members: Vec<Actor> = sharing.map(|row| row.identity.actor).collect();
        if !leaving || members.is_empty() {
            members.push(own);
        }
        members.sort_unstable();
        let permits = &mut self.permits;
        if permits.owners.members() == members {
            return;
        }
        let old = std::mem::replace(&mut permits.owners, Owners::new(members));
        if now.saturating_duration_since(permits.changed_at) >= SETTLE {
            // A node that was alone knows of no other node's permits.
            permits.former_owners = if old.members().len() > 1 { old } else { Owners::default() };
        }
        permits.changed_at = now;
        permits.pulls.clear();
        let owners = &permits.owners;
        let is_ours =
            |key: CapKey| owners.of(key.limit, key.key).is_some_and(|owners| owners.primary == own);
        permits.lender.owners_changed(is_ours);
        permits.borrower.touch_all();
        let roster = &self.roster;
        let there = |actor| roster.row(actor).is_some_and(|row| row.state.active());
        permits.unresponsive.retain(there);
        permits.pings.retain(|actor, _| there(*actor));
        let nodes = permits.owners.members().len();
        self.deps.permits.set_nodes(nodes);
        self.deps.pacers.set_nodes(nodes);
    }

    /// Takes back the permits of holders that are gone.
    fn reclaim_lost_permits(&mut self, now: Instant) {
        let own = self.setup.actor;
        let mut gone = Vec::new();
        for holder in self.permits.lender.holders() {
            let row = self.roster.row(holder);
            if row.is_some() || holder == own {
                self.permits.unknown_holders.remove(&holder);
            }
            let since = |at: Instant| now.saturating_duration_since(at);
            let is_gone = match row {
                _ if holder == own => false,
                None => {
                    since(*self.permits.unknown_holders.entry(holder).or_insert(now)) >= UNKNOWN
                }
                Some(row) => match row.state {
                    MemberState::Left => true,
                    MemberState::Failed => since(row.since) >= HOLD,
                    MemberState::Alive | MemberState::Suspect => false,
                },
            };
            if is_gone {
                gone.push(holder);
            }
        }
        for holder in gone {
            self.permits.unknown_holders.remove(&holder);
            for key in self.permits.lender.forget(holder) {
                self.serve(now, key, Part::WHOLE, None);
            }
        }
    }

    fn failed_lately(&self, now: Instant) -> usize {
        let lately = |since| now.saturating_duration_since(since) < HOLD;
        let rows = self.roster.rows();
        rows.filter(|row| row.state == MemberState::Failed && lately(row.since)).count()
    }

    /// Handles one key that this node holds or needs permits of: gives back spare ones, reports a
    /// change.
    fn update_claim(&mut self, now: Instant, key: CapKey) {
        let (borrower, requests) = (&mut self.permits.borrower, &self.requests);
        let Some(cap) = borrower.cap(key) else { return };
        let nothing = PermitUsage { cap, ..PermitUsage::default() };
        let mut usage = self.deps.permits.usage(key).unwrap_or(nothing);
        if usage.arrived {
            self.deps.permits.clear_arrived(key);
        }
        if let Some(keep) = borrower.permits_to_keep(now, key, &usage, |id| requests.is_open(id)) {
            self.deps.permits.keep(key, keep);
            // Reported is the usage after that: a connection may have come meanwhile.
            usage = self.deps.permits.usage(key).unwrap_or(nothing);
        }
        if let Some(eager) = borrower.eager_change(key) {
            self.deps.permits.set_contended(key, eager);
        }
        let owners = self.permits.owners.of(key.limit, key.key);
        let owners = [owners.map(|owners| owners.primary), owners.and_then(|owners| owners.backup)];
        let unresponsive = |owner| self.permits.unresponsive.contains(now, owner);
        if owners.into_iter().flatten().all(unresponsive) {
            for id in borrower.give_up(key) {
                self.reply(id, OwnerReply::Nobody);
            }
        }
        let (borrower, unresponsive) = (&mut self.permits.borrower, &self.permits.unresponsive);
        let round_trip = self.requests.round_trip();
        let reports = borrower.report(now, key, &usage, owners, round_trip, |owner| {
            unresponsive.contains(now, owner)
        });
        for (to, report) in reports.into_iter().flatten() {
            if to == self.setup.actor {
                self.permits.own_messages.push_back(OwnMessage::Report(key, report));
            } else {
                self.permits.unresponsive.record_request(now, to);
                self.permits.outbox.push_report(to, key, report);
            }
        }
    }

    /// Handles the messages of this node to itself, which need no datagram.
    fn deliver_own_messages(&mut self, now: Instant) {
        let own = self.setup.actor;
        while let Some(message) = self.permits.own_messages.pop_front() {
            match message {
                OwnMessage::Report(key, report) => self.receive_report(now, own, key, &report),
                OwnMessage::Grant(key, grant) => self.receive_grant(now, own, key, &grant),
            }
        }
    }

    fn send_grant(&mut self, key: CapKey, to: Actor, grant: Grant) {
        if to == self.setup.actor {
            self.permits.own_messages.push_back(OwnMessage::Grant(key, grant));
        } else {
            self.permits.outbox.push_grant(to, key, grant);
        }
    }

    /// Handles a holder's report.
    fn receive_report(&mut self, now: Instant, from: Actor, key: CapKey, report: &HolderReport) {
        if self.permits.lender.receive(now, key, from, report).is_none() {
            // It is outdated, or this node's record is wrong: the answer lets the holder see which.
            if let Some(grant) = self.permits.lender.acknowledge(key, from) {
                self.send_grant(key, from, grant);
            }
            return;
        }
        let own = self.setup.actor;
        let part = match self.permits.owners_of(key) {
            Some(owners) if owners.primary == own => self.lendable_part(now, key),
            Some(owners) if owners.backup == Some(own) && report.instead => {
                self.stands_in(now, owners.primary).then_some(Part::WHOLE)
            }
            _ => None,
        };
        if let Some(part) = part {
            self.serve(now, key, part, Some(from));
        } else if let Some(grant) = self.permits.lender.acknowledge(key, from) {
            self.send_grant(key, from, grant);
        }
    }

    fn serve(&mut self, now: Instant, key: CapKey, part: Part, from: Option<Actor>) {
        // When no holder asked, only keys that this node owns beyond doubt.
        if from.is_none() && !self.permits.lender.is_complete(key) {
            return;
        }
        let nodes = self.permits.owners.members().len();
        for (to, grant) in self.permits.lender.lend(now, key, nodes, part, from) {
            self.send_grant(key, to, grant);
        }
    }

    /// How much of `key`'s cap this node, its primary, may lend: all, when it has the records of
    /// what was lent. Where another node may have owned the key a moment ago, the records are
    /// pulled, and nothing is lent until they come.
    fn lendable_part(&mut self, now: Instant, key: CapKey) -> Option<Part> {
        if self.permits.lender.is_complete(key) {
            return Some(Part::WHOLE);
        }
        let own = self.setup.actor;
        let settled = now.saturating_duration_since(self.permits.changed_at) >= SETTLE;
        let failed = self.permits.failed;
        let here = |actor: Actor| self.permits.owners.members().contains(&actor);
        let records = match self.permits.former_owners.of(key.limit, key.key) {
            _ if settled && failed == 0 => Records::Known,
            Some(prior) if prior.primary == own => Records::Known,
            Some(prior) if !here(prior.primary) && prior.backup == Some(own) => Records::Known,
            Some(prior)
                if failed > 0 && !here(prior.primary) && !prior.backup.is_some_and(here) =>
            {
                Records::Lost
            }
            _ => self.pull_records(now, key),
        };
        match records {
            Records::Known => {
                self.permits.lender.set_complete(key);
                Some(Part::WHOLE)
            }
            Records::Pulled => None,
            // Nodes that are gone may still use what they were lent: an even share, as far as any
            // node knows.
            Records::Lost => {
                let members = self.permits.owners.members();
                let unresponsive =
                    |actor: &&Actor| self.permits.unresponsive.contains(now, **actor);
                let nodes = members.len() - members.iter().filter(unresponsive).count();
                Some(Part { nodes, of: members.len() + failed })
            }
        }
    }

    /// Pulls the records of `key` from the nodes that come next after this one.
    fn pull_records(&mut self, now: Instant, key: CapKey) -> Records {
        let own = self.setup.actor;
        let members = self.permits.owners.members().iter().copied();
        let others = Owners::new(members.filter(|actor| *actor != own));
        let Some(next) = others.of(key.limit, key.key) else {
            return if self.permits.failed > 0 { Records::Lost } else { Records::Known };
        };
        let pulls = &mut self.permits.pulls;
        if pulls.len() >= MOST_PULLS && !pulls.contains_key(&key) {
            return Records::Pulled;
        }
        let new_pull = || {
            let open = [Some(next.primary), next.backup].into_iter().flatten();
            let open = open.map(|actor| (actor, Vec::new())).collect();
            let sent = now.checked_sub(RETRY).unwrap_or(now);
            Pull { sent, open, answered: false }
        };
        let pull = pulls.entry(key).or_insert_with(new_pull);
        pull.open.retain(|(actor, _)| !self.permits.unresponsive.contains(now, *actor));
        if pull.open.is_empty() {
            return if pull.answered { Records::Known } else { Records::Lost };
        }
        if now >= pull.sent + RETRY {
            pull.sent = now;
            let record =
                Record::PullPermitRecords(PullPermitRecords { limit: key.limit.0, key: key.key.0 });
            for (to, _) in &pull.open {
                self.permits.outbox.push_record(*to, record.clone());
                self.permits.unresponsive.record_request(now, *to);
            }
        }
        Records::Pulled
    }

    /// Whether this node, the backup, acts for `primary` because that is dead. A primary that is
    /// only doubted is pinged.
    pub(super) fn stands_in(&mut self, now: Instant, primary: Actor) -> bool {
        if self.permits.unresponsive.contains(now, primary) {
            return true;
        }
        let pinged = self.permits.pings.get(&primary);
        if pinged.is_none_or(|at| now >= *at + RETRY) {
            self.permits.pings.insert(primary, now);
            self.permits.unresponsive.record_request(now, primary);
            let ping = Record::PermitPing(PermitPing { answer: false });
            self.permits.outbox.push_record(primary, ping);
        }
        false
    }

    /// Handles a grant of an owner.
    fn receive_grant(&mut self, now: Instant, from: Actor, key: CapKey, grant: &Grant) {
        if !self.permits.borrower.has(key) {
            let usage = self.deps.permits.usage(key);
            if usage.is_none_or(|usage| usage.held == 0) {
                // This node no longer uses the key, and the owner missed that report.
                let nothing = self.permits.borrower.empty_report();
                if from != self.setup.actor && (grant.given > 0 || grant.recall) {
                    self.permits.outbox.push_report(from, key, nothing);
                }
                return;
            }
            self.permits.borrower.touch(key, usage);
        }
        let usage = self.deps.permits.usage(key).unwrap_or_default();
        let Some(result) = self.permits.borrower.receive(now, key, from, grant, &usage) else {
            return;
        };
        if let Some(round_trip) = result.round_trip.filter(|_| from != self.setup.actor) {
            self.requests.record_round_trip(round_trip);
        }
        if result.permits > 0 {
            self.deps.permits.add(key, result.cap, result.permits);
            if from == self.setup.actor {
                // The backup hears of it at once: when this node stands still, it lends the rest.
                self.update_claim(now, key);
            }
        }
        for id in result.granted {
            self.reply(id, OwnerReply::Granted { level: 0.0 });
        }
        for id in result.refused {
            self.permits.refused += 1;
            self.reply(id, OwnerReply::Refused { level: 0.0 });
        }
    }

    /// Handles a member's record about permits or bandwidth.
    pub(super) fn receive_permit_message(&mut self, now: Instant, peer: Identity, record: Record) {
        let from = peer.actor;
        match record {
            Record::PermitReport(report) => {
                for row in &report.rows {
                    self.receive_report(now, from, cap_key(report.limit, row.key), &row.report());
                }
            }
            Record::PermitGrants(grants) => {
                for row in &grants.rows {
                    self.receive_grant(now, from, cap_key(grants.limit, row.key), &row.grant());
                }
            }
            Record::BandwidthReport(report) => self.receive_bandwidth_report(now, from, &report),
            Record::BandwidthShares(shares) => self.receive_bandwidth_shares(now, from, &shares),
            Record::PullPermitRecords(pull) => self.answer_pull_records(from, pull),
            Record::PermitRecords(records) => self.receive_records(now, from, &records),
            Record::PermitPing(PermitPing { answer: false }) => {
                let answer = Record::PermitPing(PermitPing { answer: true });
                self.permits.outbox.push_record(from, answer);
            }
            _ => {}
        }
    }

    /// Sends a key's records to its new owner. This node sees that one among the members already,
    /// and so lends no more of the key itself.
    fn answer_pull_records(&mut self, from: Actor, pull: PullPermitRecords) {
        let key = cap_key(pull.limit, pull.key);
        let own = self.setup.actor;
        if self.permits.owners_of(key).is_none_or(|owners| owners.primary == own) {
            // By this node's view it owns the key: views differ, and soon will not.
            return;
        }
        let mut rows = self.permits.lender.lent(key);
        rows.retain(|(holder, _)| *holder != own && *holder != from);
        if let Some(usage) = self.deps.permits.usage(key) {
            rows.push((own, usage.held));
        }
        let parts = rows.len().div_ceil(ROWS_IN_PART).max(1);
        let mut chunks = rows.chunks(ROWS_IN_PART);
        for part in 0..parts {
            let rows = chunks.next().unwrap_or_default().to_vec();
            let (part, parts) = (part as u16, parts as u16);
            let records = PermitRecords { limit: pull.limit, key: pull.key, part, parts, rows };
            self.permits.outbox.push_record(from, Record::PermitRecords(records));
        }
    }

    fn receive_records(&mut self, now: Instant, from: Actor, records: &PermitRecords) {
        let key = cap_key(records.limit, records.key);
        let Some(pull) = self.permits.pulls.get_mut(&key) else { return };
        let Some(at) = pull.open.iter().position(|(actor, _)| *actor == from) else { return };
        let received = &mut pull.open[at].1;
        if !received.contains(&records.part) {
            received.push(records.part);
        }
        if received.len() >= usize::from(records.parts) {
            pull.open.swap_remove(at);
            pull.answered = true;
        }
        let whole = pull.open.is_empty();
        self.permits.lender.merge_records(now, key, &records.rows);
        let own = self.setup.actor;
        if whole && self.permits.owners_of(key).is_some_and(|owners| owners.primary == own) {
            self.permits.pulls.remove(&key);
            self.permits.lender.set_complete(key);
            self.serve(now, key, Part::WHOLE, None);
        }
    }

    /// Sends the outbox. What the traffic cap holds back is lost, and sent again like anything that
    /// is lost.
    fn send_outbox(&mut self, now: Instant) {
        for (to, messages) in self.permits.outbox.take() {
            let Some(peer) = self.roster.row(to).filter(|row| row.state.active()) else { continue };
            let peer = peer.identity;
            for payload in messages.payloads() {
                self.send(now, Kind::Permits, peer, &payload, Priority::Views);
            }
        }
    }

    /// Figures for metrics.
    pub(super) fn permit_metrics(&self) -> PermitMetrics {
        let counts = self.permits.lender.counts;
        PermitMetrics {
            claimed: self.permits.borrower.len() as u64,
            booked: self.permits.lender.keys() as u64,
            split: self.bandwidth.keys() as u64,
            lent: counts.lent,
            recalled: counts.recalled,
            full: counts.full,
            crowded: counts.crowded,
        }
    }
}
