//! Tracks the peers that may have usage which this node lacks, and fetches single keys from them.
//!
//! After a membership change, a stall or an outage, an owner's table may be incomplete until the
//! peers have copied their usage to it. That can take many seconds with large tables. In the
//! meantime, the owner fetches a key from those peers before it grants any of the key's tokens.
//!
//! After a stall or a membership change, only the next members in rank can have granted a key's
//! tokens, apart from nodes that have joined or are leaving. The owner fetches the key from them
//! alone. After a stall, it also spreads out its status requests, because it may be overloaded.
//!
//! Some limits wait for a slow owner, so a brief interruption normally causes no stand-in for their
//! keys. The fetch is then only a precaution, and does not wait for a late peer. Otherwise, nodes
//! that pause in turn might never run together for long enough to complete it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};

use super::tables::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::links::Links;
use crate::limits::owners::Owners;
use crate::wire::usage::{FetchedRow, MAX_FETCH_KEYS, Request, UsageMessage};

/// Interval between status requests to a peer that is not in sync.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum time for which a fetch stays valid. It must cover the requester's next attempt.
const FETCH_TTL: Duration = Duration::from_millis(50);
/// The peers that may have stood in for a key's owner.
const STAND_INS: usize = 3;
/// Interval between the status requests to different peers after a stall.
const STATUS_SPACING: Duration = Duration::from_millis(20);
/// A node counts as idle if it has decided no claim for this long.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// The keys of which a peer may have usage that this node lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
    #[default]
    Nothing,
    /// The keys for which the peer is one of the `STAND_INS`.
    StandInKeys,
    AnyKey,
}

/// The length of a stall of this node, or of the silence of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The interrupted node was slow, but not lost.
    Brief,
    Long,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    peers: BTreeMap<Actor, PeerStatus>,
    /// Set while no peer is out of sync or has a status request due, so that a run can skip them all.
    is_settled: bool,
    /// Set if any peer may be `is_urgent`.
    has_urgent: bool,
    fetches: BTreeMap<LimitedKey, Fetch>,
    /// Keys to request, by peer and limit.
    unsent: BTreeMap<(Actor, LimitId), Vec<[u8; 8]>>,
    /// When a claim last needed to know whether its key must be fetched.
    last_claim: Option<Instant>,
    /// When this node last went from having no peers to having some.
    joined_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct PeerStatus {
    missing: Missing,
    /// `missing` has been `AnyKey` since this node's term was last confirmed.
    had_any_key: bool,
    /// Only brief interruptions and their backlogs have caused `missing`.
    is_precaution: bool,
    /// Requests wait for the next status response.
    is_urgent: bool,
    /// The peer or this node may have acted as if the other had failed.
    was_interrupted: bool,
    /// The sequence number of the status request in flight, and whether the peer was marked out of
    /// sync again after that request was sent.
    request: Option<(u32, bool)>,
    /// When to send a status request.
    next_request_at: Option<Instant>,
    /// The digest of the peer's owners.
    owners_digest: Option<u32>,
}

#[derive(Debug)]
struct Fetch {
    /// Peers that have not responded, and the requests sent to them.
    pending: BTreeMap<Actor, Option<u32>>,
    result: FetchResult,
    updated_at: Instant,
}

/// The peers' information about a key, apart from its usage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FetchResult {
    /// Tokens that the peers have reserved.
    pub(super) reserved: u32,
    /// A peer still considers itself the key's owner.
    pub(super) contested: bool,
}

impl CatchUp {
    /// Replaces the tracked peers. A new peer may have the usage of any key.
    pub(super) fn set_peers(
        &mut self,
        now: Instant,
        peers: impl Iterator<Item = Actor>,
        owners: &Owners,
    ) {
        let mut previous = std::mem::take(&mut self.peers);
        if previous.is_empty() {
            self.joined_at = Some(now);
        }
        let new =
            || PeerStatus { missing: Missing::AnyKey, had_any_key: true, ..PeerStatus::default() };
        self.peers = peers.map(|peer| (peer, previous.remove(&peer).unwrap_or_else(new))).collect();
        self.record_member_change(now, owners);
    }

    /// Assumes that the former owners of keys have usage that this node lacks, and abandons all
    /// fetches. They are next in rank among the `owners`, unless they are leaving.
    pub(super) fn record_member_change(&mut self, now: Instant, owners: &Owners) {
        let members: BTreeSet<&Actor> = owners.members().iter().collect();
        for (peer, status) in self.peers_mut() {
            let is_member = members.contains(peer);
            status.mark_out_of_sync(
                if is_member { Missing::StandInKeys } else { Missing::AnyKey },
                now,
            );
        }
        self.abandon_fetches();
    }

    /// Repeats the marks since the previous term, because the last tokens of its leases may have been
    /// reported to former owners.
    pub(super) fn record_confirmed_term(&mut self, now: Instant) {
        for status in self.peers_mut().values_mut() {
            let missing = if status.had_any_key { Missing::AnyKey } else { Missing::StandInKeys };
            status.mark_out_of_sync(missing, now);
            status.had_any_key = false;
        }
        self.abandon_fetches();
    }

    /// Returns the peers for a change after which one of them may need a status request.
    fn peers_mut(&mut self) -> &mut BTreeMap<Actor, PeerStatus> {
        self.is_settled = false;
        &mut self.peers
    }

    /// Assumes that every peer may have usage that this node lacks, and abandons all fetches.
    pub(super) fn mark_all_out_of_sync(&mut self, now: Instant) {
        self.mark_peers_out_of_sync(now);
        self.abandon_fetches();
    }

    /// Assumes that other nodes have stood in for this node, and abandons all fetches. A peer that
    /// has `returned` after its silence may have granted the tokens of any key.
    pub(super) fn record_interruption(
        &mut self,
        now: Instant,
        returned: Option<Actor>,
        interruption: Interruption,
    ) {
        if let Some(status) = returned.and_then(|peer| self.peers.get_mut(&peer)) {
            status.mark_interrupted(Missing::AnyKey, now, interruption);
        }
        self.mark_stand_ins(now, interruption);
        self.abandon_fetches();
    }

    fn mark_stand_ins(&mut self, now: Instant, interruption: Interruption) {
        for (position, status) in (0..).zip(self.peers_mut().values_mut()) {
            let request_at = now + position * STATUS_SPACING;
            status.mark_interrupted(Missing::StandInKeys, request_at, interruption);
        }
    }

    /// Assumes that `peer` has usage that this node lacks, of the keys for which it ranks high.
    pub(super) fn mark_stand_in(&mut self, now: Instant, peer: Actor) {
        if let Some(status) = self.peers_mut().get_mut(&peer) {
            status.mark_out_of_sync(Missing::StandInKeys, now);
        }
    }

    fn abandon_fetches(&mut self) {
        self.fetches.clear();
        self.unsent.clear();
    }

    /// Assumes that nodes with other owners have granted tokens too. A large cluster queries only
    /// the stand-ins, because a fetch from all peers for each claim would overload it.
    pub(super) fn record_disagreement(&mut self, links: &Links, now: Instant) {
        if links.is_paced() {
            self.mark_stand_ins(now, Interruption::Long);
        } else {
            self.mark_peers_out_of_sync(now);
        }
    }

    /// Like [`CatchUp::mark_all_out_of_sync`], but lets the fetches in progress complete.
    pub(super) fn mark_peers_out_of_sync(&mut self, now: Instant) {
        self.peers_mut()
            .values_mut()
            .for_each(|status| status.mark_out_of_sync(Missing::AnyKey, now));
    }

    /// Updates the sync status from a message header. The sender is out of sync if it still has
    /// keys queued for this node. The stand-ins are if it considered this node unresponsive.
    pub(super) fn record_header(&mut self, now: Instant, from: Actor, message: &UsageMessage) {
        if message.bypassed {
            self.mark_stand_ins(now, Interruption::Brief);
        }
        let Some(status) = self.peers.get_mut(&from) else { return };
        status.owners_digest = Some(message.owners_digest);
        if message.has_backlog {
            self.is_settled = false;
            // Every pause of a backup causes a backlog. A handover has a mark of its own.
            status.mark_as_precaution(Missing::AnyKey, now);
        }
    }

    /// Sends `peer` a status request, to find out whether it is still responsive.
    pub(super) fn ping(&mut self, now: Instant, peer: Actor) {
        if let Some(status) = self.peers_mut().get_mut(&peer) {
            status.is_urgent = true;
            status.next_request_at.get_or_insert(now);
            self.has_urgent = true;
        }
    }

    /// Sends `peer` a status request without waiting for the usual interval.
    pub(super) fn poll_now(&mut self, now: Instant, peer: Actor) {
        if let Some(status) = self.peers_mut().get_mut(&peer) {
            status.is_urgent = true;
            status.next_request_at = Some(now);
            self.has_urgent = true;
        }
    }

    /// Like [`CatchUp::poll_now`] for all peers, even those with a request in flight.
    pub(super) fn poll_all_now(&mut self, now: Instant) {
        self.mark_peers_out_of_sync(now);
        self.peers.values_mut().for_each(|status| status.next_request_at = Some(now));
    }

    /// Applies a peer's response to status request `seq`. The peer is polled again unless it
    /// reports `in_sync` and has not been marked out of sync since the request was sent.
    pub(super) fn record_status(&mut self, now: Instant, from: Actor, seq: u32, in_sync: bool) {
        let Some(status) = self.peers.get_mut(&from) else { return };
        let Some((_, outdated)) = status.request.take_if(|(sent_seq, _)| *sent_seq == seq) else {
            return;
        };
        if in_sync && !outdated {
            status.missing = Missing::Nothing;
            status.was_interrupted = false;
        }
        status.next_request_at =
            (status.missing != Missing::Nothing).then_some(now + STATUS_INTERVAL);
    }

    /// Forgets the failed status request `seq`, so that another one can be sent.
    pub(super) fn record_status_failure(&mut self, to: Actor, seq: u32) {
        if let Some(status) = self.peers.get_mut(&to) {
            status.request.take_if(|(sent_seq, _)| *sent_seq == seq);
        }
    }

    /// Records a peer's response to request `seq`, which fetched the usage of `keys`. `rows` match
    /// `keys` by position, and keys beyond the last row are requested again. A key is `contested`
    /// if the peer still considers itself its owner.
    pub(super) fn record_fetched(
        &mut self,
        now: Instant,
        (from, seq): (Actor, u32),
        limit: u64,
        keys: &[[u8; 8]],
        rows: &[FetchedRow],
    ) {
        for (index, key) in keys.iter().enumerate() {
            let id = (LimitId(limit), KeyHash::from_be_bytes(*key));
            let Some(fetch) = self.fetches.get_mut(&id) else { continue };
            if fetch.pending.get(&from) != Some(&Some(seq)) {
                continue;
            }
            let Some(row) = rows.get(index) else {
                // The response had no room for this key.
                self.unsent.entry((from, id.0)).or_default().push(*key);
                continue;
            };
            fetch.pending.remove(&from);
            fetch.result.reserved += u32::from(row.reserved);
            // The maximum stands for any larger number.
            fetch.result.contested |= row.is_owner || row.reserved == u16::MAX;
            fetch.updated_at = now;
        }
    }

    /// Abandons fetches whose request failed. The next claim starts them again.
    pub(super) fn cancel_fetches(&mut self, limit: u64, keys: &[[u8; 8]]) {
        for key in keys {
            self.fetches.remove(&(LimitId(limit), KeyHash::from_be_bytes(*key)));
        }
    }

    /// Whether some peer has not been in sync since a stall or an outage.
    pub(super) fn was_interrupted(&self) -> bool {
        !self.is_settled && self.peers.values().any(|status| status.was_interrupted)
    }

    /// Whether this node joined so recently that it may not know all members.
    pub(super) fn has_just_joined(&self, now: Instant) -> bool {
        self.joined_at.is_none_or(|at| now < at + Duration::from_secs(2))
    }

    /// Returns when the next status request is due. The background requests of a large cluster
    /// are left to the next heartbeat.
    pub(super) fn next_deadline(&self, links: &Links) -> Option<Instant> {
        let has_allowance = !links.is_paced();
        if self.is_settled || !(has_allowance || self.has_urgent) {
            return None;
        }
        let idle = self.peers.values().filter(|status| status.request.is_none());
        let ready = idle.filter(|status| has_allowance || status.is_urgent);
        ready.filter_map(|status| status.next_request_at).min()
    }
}

impl PeerStatus {
    /// Notes that the peer may have usage that this node lacks, and schedules a status request. The
    /// response to a request that is already in flight cannot clear this state.
    fn mark_out_of_sync(&mut self, missing: Missing, request_at: Instant) {
        self.missing = self.missing.max(missing);
        self.is_precaution = false;
        self.had_any_key |= missing == Missing::AnyKey;
        let scheduled = self.next_request_at.get_or_insert(request_at);
        *scheduled = (*scheduled).min(request_at + STATUS_INTERVAL);
        if let Some((_, outdated)) = &mut self.request {
            *outdated = true;
        }
    }

    /// Like [`PeerStatus::mark_out_of_sync`], because a node may have acted without another.
    fn mark_interrupted(
        &mut self,
        missing: Missing,
        request_at: Instant,
        interruption: Interruption,
    ) {
        match interruption {
            Interruption::Brief => self.mark_as_precaution(missing, request_at),
            Interruption::Long => self.mark_out_of_sync(missing, request_at),
        }
        self.was_interrupted = true;
    }

    /// Like [`PeerStatus::mark_out_of_sync`], but gives a fetch no reason to wait for a late response.
    fn mark_as_precaution(&mut self, missing: Missing, request_at: Instant) {
        let has_other_cause = self.missing != Missing::Nothing && !self.is_precaution;
        self.mark_out_of_sync(missing, request_at);
        self.is_precaution = !has_other_cause;
    }

    /// Updates the schedule from the state of the link, and returns whether a request is due.
    fn prepare_request(
        &mut self,
        links: &mut Links,
        now: Instant,
        peer: Actor,
        is_active: bool,
    ) -> bool {
        if !links.is_responsive(peer) {
            self.next_request_at.get_or_insert(now);
        } else if !is_active {
            return false;
        }
        if self.request.is_none() {
            return self.next_request_at.is_some_and(|request_at| now >= request_at);
        }
        if self.is_urgent {
            links.hasten(now, |other| other == peer);
        }
        false
    }

    fn is_settled(&self) -> bool {
        self.missing == Missing::Nothing && self.request.is_none() && self.next_request_at.is_none()
    }
}

impl CatchUp {
    /// Whether every responsive peer has the owners with this `digest`.
    pub(super) fn peers_agree(&self, links: &Links, digest: u32) -> bool {
        let mut others =
            self.peers.iter().filter(|(_, status)| status.owners_digest != Some(digest));
        !others.any(|(peer, _)| links.is_responsive(*peer))
    }

    /// Whether the last message of `peer` had the owners with this `digest`.
    pub(super) fn peer_agrees(&self, peer: Actor, digest: u32) -> bool {
        self.peers.get(&peer).is_some_and(|status| status.owners_digest == Some(digest))
    }

    /// Whether no responsive peer may have usage that this node lacks.
    pub(super) fn has_caught_up(&self, links: &Links) -> bool {
        let mut ahead = self.peers.iter().filter(|(_, status)| status.missing != Missing::Nothing);
        !ahead.any(|(peer, _)| links.is_responsive(*peer))
    }

    /// Fetches the usage of `key` from the peers that may have newer usage than this node. Returns
    /// `None` until all of them have responded, and the caller tries again later. With
    /// `skips_late_peers`, a fetch that is only a precaution does not wait for a late response.
    pub(super) fn fetch(
        &mut self,
        tables: &OwnerTables,
        links: &Links,
        now: Instant,
        key: LimitedKey,
        skips_late_peers: bool,
    ) -> Option<FetchResult> {
        if self.is_settled && self.fetches.is_empty() {
            return Some(FetchResult::default());
        }
        self.last_claim = Some(now);
        let ttl = self.fetch_ttl(links);
        let CatchUp { peers, fetches, unsent, .. } = self;
        let is_skipped = |peer: &Actor| {
            skips_late_peers
                && links.is_late(now, *peer)
                && peers.get(peer).is_some_and(|status| status.is_precaution)
        };
        if let Some(fetch) = fetches.get_mut(&key) {
            fetch.pending.retain(|peer, _| !is_skipped(peer));
        }
        match fetches.get(&key) {
            Some(fetch) if !fetch.pending.is_empty() => return None,
            Some(fetch) if now < fetch.updated_at + ttl => return Some(fetch.result),
            _ => {}
        }
        let mut stand_ins = Vec::new();
        if peers.values().any(|status| status.missing == Missing::StandInKeys) {
            stand_ins = tables.owners().stand_ins(key, STAND_INS, |peer| links.is_responsive(peer));
        }
        let sources = peers.iter().filter(|(peer, status)| match status.missing {
            Missing::Nothing => false,
            Missing::StandInKeys => stand_ins.contains(peer),
            Missing::AnyKey => links.is_responsive(**peer),
        });
        let sources: BTreeSet<Actor> =
            sources.map(|(peer, _)| *peer).filter(|peer| !is_skipped(peer)).collect();
        if sources.is_empty() {
            return Some(FetchResult::default());
        }
        for peer in &sources {
            unsent.entry((*peer, key.0)).or_default().push(key.1.0.to_be_bytes());
        }
        let pending = sources.into_iter().map(|peer| (peer, None)).collect();
        fetches.insert(key, Fetch { pending, result: FetchResult::default(), updated_at: now });
        None
    }

    /// Sends the queued requests for peers' usage of keys, and records their sequence numbers.
    pub(super) fn send_fetches(&mut self, links: &mut Links, now: Instant) {
        for ((peer, limit), keys) in std::mem::take(&mut self.unsent) {
            for keys in keys.chunks(MAX_FETCH_KEYS) {
                let seq = links.send(now, peer, Request::Fetch(limit.0, keys.to_vec()));
                for key in keys {
                    let id = (limit, KeyHash::from_be_bytes(*key));
                    if let Some(fetch) = self.fetches.get_mut(&id) {
                        fetch.pending.insert(peer, Some(seq));
                    }
                }
            }
        }
    }

    /// Polls the peers that are not in sync, and probes those that are unresponsive.
    pub(super) fn send_status_requests(
        &mut self,
        links: &mut Links,
        now: Instant,
        is_active: bool,
        tables: &OwnerTables,
    ) {
        let has_work = (is_active && !self.is_settled) || !links.unresponsive_peers().is_empty();
        if !has_work || (links.background.allowance() == 0 && !self.has_urgent) {
            return;
        }
        // An idle node of a large cluster can wait: its next claim only has to ask the stand-ins.
        let may_wait = links.is_paced()
            && !tables.has_slow_leases()
            && self.last_claim.is_none_or(|at| now >= at + IDLE_AFTER);
        let mut due = Vec::new();
        for (peer, status) in &mut self.peers {
            if status.prepare_request(links, now, *peer, is_active) {
                // Readiness and the term wait for the peers that are new or have other owners.
                let agreement =
                    status.owners_digest.map(|digest| digest == tables.owners().digest());
                let is_routine = status.missing == Missing::StandInKeys && !status.is_urgent;
                if may_wait && is_routine && agreement == Some(true) && links.is_responsive(*peer) {
                    continue;
                }
                due.push((agreement, status.next_request_at, *peer));
            }
        }
        due.sort_unstable();
        for (.., peer) in due {
            let Some(status) = self.peers.get_mut(&peer) else { continue };
            let seq = if std::mem::take(&mut status.is_urgent) {
                links.send(now, peer, Request::Status)
            } else if links.background.allowance() > 0 {
                links.send_background(now, peer, Request::Status)
            } else {
                continue;
            };
            status.request = Some((seq, false));
            status.next_request_at = Some(now);
        }
        self.has_urgent =
            self.peers.values().any(|status| status.is_urgent && !status.is_settled());
        self.is_settled = self.peers.values().all(PeerStatus::is_settled);
    }

    /// Removes completed fetches of peers' usage whose results are too old to reuse.
    pub(super) fn expire_fetches(&mut self, links: &Links, now: Instant) {
        if self.fetches.is_empty() {
            return;
        }
        let ttl = self.fetch_ttl(links);
        self.fetches.retain(|_, fetch| !fetch.pending.is_empty() || now < fetch.updated_at + ttl);
    }

    /// How long the result of fetching a key's usage from peers can be reused.
    fn fetch_ttl(&self, links: &Links) -> Duration {
        FETCH_TTL.max(3 * links.slowest_rtt())
    }
}
