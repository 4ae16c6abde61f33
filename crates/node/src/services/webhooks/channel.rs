//! One node's state of one webhook: its role, its copy of the ledger, and the retry schedule.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::delivery::DeliveryError;
use super::election::Electorate;
use super::ledger::Ledger;
use super::message::{EventType, Message, count_fitting};
use super::minority::MinorityGuard;
use super::observation::Observation;
use super::tracker::Tracker;

/// Maximum wait for the peers to copy a message. Their copy preserves its ID if the sender fails.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
/// The age from which a message is no longer retried.
pub(super) const MAX_AGE_MS: u64 = 24 * 3600 * 1000;
/// The number of attempts after which another node tries to reach the receiver.
const ATTEMPTS_PER_NODE: u32 = 3;

/// The response to a peer. The default describes a node without the webhook. The names are a wire
/// format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChannelReport {
    pub(super) can_send: bool,
    /// `None` if the peer has the same ledger.
    pub(super) ledger: Option<Ledger>,
}

/// The name of each queried peer, and its report if it has responded.
pub(super) type PeerReports = Vec<(String, Option<ChannelReport>)>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum AttemptOutcome {
    Delivered,
    Retrying,
    Dropped,
}

#[derive(Default)]
pub(super) struct Channel {
    pub(super) ledger: Ledger,
    pub(super) guard: MinorityGuard,
    /// Present while this node is the sender.
    tracker: Option<Tracker>,
    electorate: Electorate,
    vacant_since: Option<Instant>,
    /// When this node queued a message that some peers do not have yet.
    unreplicated_since: Option<Instant>,
    retry_at: Option<Instant>,
    is_in_flight: bool,
}

impl Channel {
    pub(super) fn is_sender(&self) -> bool {
        self.tracker.is_some()
    }

    /// Whether this node, whose name is `local`, needs the reports of all peers. That is so during an
    /// election, and while the sender may have to pass its role on.
    pub(super) fn needs_all_reports(&self, local: &str) -> bool {
        match self.ledger.sender() {
            None => true,
            Some(sender) if sender == local => {
                !self.is_sender()
                    || self.ledger.queue().next().is_some()
                    || self.guard.is_minority()
            }
            Some(sender) => !self.electorate.candidates.contains(sender),
        }
    }

    /// Merges the report of one peer, which is `None` if the peer has not responded.
    pub(super) fn merge_report(
        &mut self,
        local: &str,
        peer: String,
        report: Option<ChannelReport>,
        now: Instant,
    ) {
        let ChannelReport { can_send, ledger } = report.unwrap_or_default();
        if can_send {
            self.electorate.candidates.insert(peer);
        } else {
            self.electorate.candidates.remove(&peer);
        }
        if let Some(ledger) = ledger {
            self.ledger.merge(ledger);
        }
        let sender = self.ledger.sender();
        if sender.is_some_and(|sender| self.electorate.candidates.contains(sender)) {
            self.vacant_since = None;
        }
        if sender != Some(local) {
            self.tracker = None;
            // Only the sender observes the cluster, so an earlier observation must not linger.
            self.guard.update(false, now);
        }
    }

    /// Forgets the candidates that have failed or left.
    pub(super) fn retain_candidates(&mut self, is_active: impl Fn(&str) -> bool) {
        self.electorate.candidates.retain(|name| is_active(name));
    }

    /// Merges the reports of all peers, and updates the role of this node.
    pub(super) fn synchronize(
        &mut self,
        local: &str,
        reports: PeerReports,
        now: Instant,
        now_ms: u64,
    ) {
        self.merge_reports(local, reports, now);
        let sender = self.ledger.sender();
        if sender == Some(local) {
            self.tracker.get_or_insert_default();
        }
        if sender.is_some_and(|sender| self.electorate.candidates.contains(sender)) {
            self.vacant_since = None;
            return;
        }
        let vacant_for = now - *self.vacant_since.get_or_insert(now);
        if self.electorate.winner(sender, vacant_for) == Some(local) {
            // The role starts in the next round, which reveals any competing appointment.
            self.ledger.appoint(local, now_ms);
        }
    }

    /// Queues the messages that are due, if this node is the sender. Returns the number of messages
    /// that they have displaced. `nonce` makes their IDs unique.
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        after: Duration,
        now: Instant,
        now_ms: u64,
        nonce: u64,
    ) -> u64 {
        let Some(tracker) = &mut self.tracker else { return 0 };
        self.guard.update(observation.is_minority(), now);
        let mut displaced = 0;
        for (event, mut alerts) in tracker.observe(observation, &self.ledger, after, now) {
            // Receivers close incidents by key, so every resolved problem must be listed. Each part
            // of a long list waits for an empty queue, so that the parts cannot displace each other.
            let fitting = count_fitting(event, &alerts).max(1);
            if event == EventType::Resolved && fitting < alerts.len() {
                if self.ledger.queue().next().is_some() {
                    continue;
                }
                alerts.truncate(fitting);
            }
            let may_be_stale = event == EventType::Started && self.guard.is_recovering(now);
            if may_be_stale || !self.guard.admit(now) {
                continue;
            }
            tracker.mark_reported(&alerts);
            displaced += u64::from(self.ledger.enqueue(event, &alerts, now_ms, nonce));
            self.unreplicated_since.get_or_insert(now);
        }
        displaced
    }

    /// Returns the ID and the message to send now. The caller must call [`Channel::finish_attempt`].
    pub(super) fn start_attempt(&mut self, now: Instant) -> Option<(String, Message)> {
        let is_waiting = self.retry_at.is_some_and(|time| now < time)
            || self.unreplicated_since.is_some_and(|since| now - since < REPLICATION_TIMEOUT);
        if !self.is_sender() || self.is_in_flight || is_waiting {
            return None;
        }
        let next = self.ledger.next_message()?;
        self.is_in_flight = true;
        Some(next)
    }

    pub(super) fn finish_attempt(
        &mut self,
        local: &str,
        id: &str,
        result: &Result<(), DeliveryError>,
        now: Instant,
        now_ms: u64,
    ) -> AttemptOutcome {
        self.is_in_flight = false;
        self.ledger.set_last_error(result.as_ref().err().map(ToString::to_string), now_ms);
        let Err(error) = result else {
            self.ledger.finish(id);
            return AttemptOutcome::Delivered;
        };
        let Some(queued) = self.ledger.record_failure(id) else {
            // The message has left the queue during the attempt, so the next message follows.
            return AttemptOutcome::Retrying;
        };
        let failures = queued.failures;
        if error.is_permanent() || now_ms.saturating_sub(queued.message.created_ms) >= MAX_AGE_MS {
            self.ledger.finish(id);
            return AttemptOutcome::Dropped;
        }
        let mut delay = Duration::from_secs(2_u64.saturating_pow(failures - 1)).min(MAX_BACKOFF);
        if let DeliveryError::Status { retry_after, .. } = error {
            delay = delay.max(MAX_RETRY_AFTER.min(*retry_after));
        } else if failures.is_multiple_of(ATTEMPTS_PER_NODE) {
            self.hand_over(local, now_ms);
        }
        self.retry_at = Some(now + delay);
        AttemptOutcome::Retrying
    }

    /// Records the result of a probe that the `guard` has started.
    pub(super) fn finish_probe(
        &mut self,
        local: &str,
        result: &Result<(), DeliveryError>,
        now: Instant,
        now_ms: u64,
    ) {
        self.guard.finish_probe(result.as_ref().err().map(ToString::to_string), now);
        if self.guard.error().is_some() {
            self.hand_over(local, now_ms);
        }
    }

    /// Lets the next node try to reach the receiver.
    fn hand_over(&mut self, local: &str, now_ms: u64) {
        if self.is_sender()
            && let Some(next) = self.electorate.next_after(local)
            && next != local
        {
            self.ledger.appoint(next, now_ms);
            self.tracker = None;
        }
    }

    fn merge_reports(&mut self, local: &str, reports: PeerReports, now: Instant) {
        self.electorate = Electorate::default();
        let mut is_replicated = true;
        for (peer, report) in reports {
            match &report {
                Some(report) => is_replicated &= !report.can_send || report.ledger.is_none(),
                None => _ = self.electorate.unresponsive.insert(peer.clone()),
            }
            self.merge_report(local, peer, report, now);
        }
        self.electorate.candidates.insert(local.to_owned());
        if is_replicated {
            self.unreplicated_since = None;
        }
    }
}
