//! Decides whether a node that has just started is locked out of its cluster.
//!
//! Anyone can send a datagram that cannot be decrypted, so a node with rules relies only on the TLS
//! handshakes that it starts with known peers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_cluster::replication::channel::Authentication;

/// Interval between the handshakes of a locked-out node.
const RETEST_INTERVAL: Duration = Duration::from_secs(1);
/// After this many rounds without a response, the node presumes that it is the last one running.
const MAX_SILENT_ROUNDS: u32 = 3;
/// How long the test continues if no peer responds at startup. The limit protects the last survivor
/// of a cluster from peers that return much later with retired keys.
const LATE_TEST_DURATION: Duration = Duration::from_secs(15 * 60);
const LATE_TEST_INTERVAL: Duration = Duration::from_secs(3);
/// A late test must fail this many times in a row. A peer with a retired key that reaches this node at
/// startup locks itself out sooner, and then stops responding. If both nodes run a late test, timing
/// decides, because a failed handshake does not show which key is newer.
const LATE_TEST_FAILURES: u32 = 3;
/// How long an undecryptable datagram counts. Nodes contact a missing seed at least once a minute.
pub(super) const DATAGRAM_TTL: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyStatus {
    /// The handshakes at startup have not finished.
    Untested,
    Usable,
    /// Peers rejected the keys at startup, and at least one of them still does.
    Rejected,
    /// The node has no rules, and receives gossip with other keys.
    CannotDecrypt,
}

/// Where the node's gossip key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    File,
    Secret,
}

#[derive(Default)]
pub(super) struct KeyEvidence {
    /// Whether the secret has changed since the node last had a peer, and so may be mistyped.
    has_new_secret: bool,
    needs_test: bool,
    late_test: Option<LateTest>,
    /// The peers that locked this node out at startup.
    rejecting_peers: Vec<SocketAddr>,
    /// The peers of a startup test that has had failures, but too few to lock out a node with rules.
    undecided_peers: Vec<SocketAddr>,
    tested_at: Option<Instant>,
    silent_rounds: u32,
    undecryptable_count: u64,
    undecryptable_at: Option<Instant>,
}

/// The continuation of a startup test to which no peer has responded.
struct LateTest {
    ends_at: Instant,
    next_round: Instant,
    failed_rounds: u32,
}

impl KeyEvidence {
    pub(super) fn new(needs_test: bool) -> Self {
        KeyEvidence { needs_test, ..KeyEvidence::default() }
    }

    /// Starts the test of a node that expects peers. A key `is_new` if it was replaced rather than
    /// rotated, and no peer has followed yet.
    pub(super) fn at_startup(source: KeySource, is_new: bool) -> Self {
        match source {
            // The first node to restart with a newly generated key file is ahead of its peers.
            KeySource::File => KeyEvidence::new(!is_new),
            // A cluster's secret never changes, because that would split the cluster.
            KeySource::Secret => KeyEvidence { has_new_secret: is_new, ..KeyEvidence::new(true) },
        }
    }

    /// Continues from the [`KeyEvidence::rejecting_peers`] of the previous process.
    pub(super) fn rejected_by(rejecting_peers: Vec<SocketAddr>) -> Self {
        KeyEvidence { rejecting_peers, ..KeyEvidence::default() }
    }

    pub(super) fn status(&self, has_rules: bool, now: Instant) -> KeyStatus {
        if self.needs_test {
            KeyStatus::Untested
        } else if !self.rejecting_peers.is_empty() && self.silent_rounds < MAX_SILENT_ROUNDS {
            KeyStatus::Rejected
        } else if !has_rules && self.undecryptable_at.is_some_and(|at| now < at + DATAGRAM_TTL) {
            KeyStatus::CannotDecrypt
        } else {
            KeyStatus::Usable
        }
    }

    pub(super) fn rejecting_peers(&self) -> &[SocketAddr] {
        &self.rejecting_peers
    }

    /// Whether the node responds to the handshakes of others. A node that is or may be locked out
    /// must not lock out a healthy peer that restarts.
    pub(super) fn accepts_handshakes(&self, has_rules: bool, now: Instant) -> bool {
        !self.has_new_secret
            && self.rejecting_peers.is_empty()
            && self.status(has_rules, now) != KeyStatus::CannotDecrypt
    }

    /// Whether further handshakes can change the status.
    pub(super) fn needs_handshakes(&self) -> bool {
        self.needs_test || self.late_test.is_some() || self.has_failures()
    }

    /// Whether neither handshakes nor datagrams leave any doubt about the keys.
    pub(super) fn is_clear(&self) -> bool {
        !self.needs_test && !self.has_failures() && self.undecryptable_at.is_none()
    }

    /// Returns whether to test all known peers now. Also ends a late test whose time is up.
    pub(super) fn start_full_round(&mut self, now: Instant) -> bool {
        self.late_test.take_if(|test| now >= test.ends_at);
        match &mut self.late_test {
            Some(test) if now >= test.next_round => {
                test.next_round = now + LATE_TEST_INTERVAL;
                true
            }
            _ => self.needs_test,
        }
    }

    /// The peers to test again now.
    pub(super) fn due_peers(&self, now: Instant) -> Vec<SocketAddr> {
        let is_due = self.tested_at.is_none_or(|at| now >= at + RETEST_INTERVAL);
        if !is_due {
            return Vec::new();
        }
        if self.undecided_peers.is_empty() {
            self.rejecting_peers.clone()
        } else {
            self.undecided_peers.clone()
        }
    }

    /// Records one round of handshakes. A later round can lock the node out only if no handshake
    /// has succeeded since the start.
    pub(super) fn record_handshakes(
        &mut self,
        results: &[(SocketAddr, Authentication)],
        awaits_rules: bool,
        now: Instant,
    ) {
        let mut is_first_round = std::mem::take(&mut self.needs_test);
        if is_first_round && results.iter().all(|(_, result)| *result == Authentication::Unknown) {
            let (ends_at, next_round) = (now + LATE_TEST_DURATION, now + RETEST_INTERVAL);
            self.late_test = Some(LateTest { ends_at, next_round, failed_rounds: 0 });
        }
        if results.is_empty() {
            return;
        }
        let failed = results.iter().filter(|(_, result)| *result == Authentication::Failed);
        let failed = Vec::from_iter(failed.map(|(peer, _)| *peer));
        self.tested_at = Some(now);
        self.silent_rounds =
            if failed.is_empty() { self.silent_rounds.saturating_add(1) } else { 0 };
        let successes =
            results.iter().filter(|(_, result)| *result == Authentication::Succeeded).count();
        let has_most_failed = successes == 0 && failed.len() * 2 > results.len();
        let has_half_failed = !failed.is_empty() && failed.len() >= successes;
        if let Some(test) = &mut self.late_test {
            if has_most_failed || awaits_rules && has_half_failed {
                test.failed_rounds += 1;
                test.next_round = now + RETEST_INTERVAL;
                if test.failed_rounds < LATE_TEST_FAILURES {
                    return;
                }
                is_first_round = true;
            } else if successes == 0 {
                test.failed_rounds = 0;
                return;
            }
            self.late_test = None;
        }
        if is_first_round && !failed.is_empty() {
            self.undecided_peers = results.iter().map(|(peer, _)| *peer).collect();
        }
        let is_undecided = !self.undecided_peers.is_empty();
        if is_undecided && has_most_failed {
            self.rejecting_peers = failed;
            self.undecided_peers.clear();
        } else if awaits_rules && has_half_failed {
            // The peers that accept the keys may have been wiped together with this node. The test
            // stays undecided, because the node may still activate its stored rules.
            if is_undecided {
                self.rejecting_peers = failed;
            }
        } else if successes > 0 {
            self.rejecting_peers.clear();
            self.undecided_peers.clear();
        } else if is_undecided && !awaits_rules {
            self.rejecting_peers.clear();
        }
    }

    /// Records the total number of datagrams that this process could not decrypt.
    pub(super) fn record_undecryptable(&mut self, count: u64, now: Instant) {
        if count > self.undecryptable_count {
            self.undecryptable_at = Some(now);
        }
        self.undecryptable_count = count;
    }

    fn has_failures(&self) -> bool {
        !self.rejecting_peers.is_empty() || !self.undecided_peers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use Authentication::{Failed, Succeeded, Unknown};
    use KeyStatus::{CannotDecrypt, Rejected, Usable};
    use tidegate_base::common::time;

    use super::*;

    fn status_after(rounds: &[&[Authentication]]) -> KeyStatus {
        evidence_after(rounds, false).status(true, time::now())
    }

    fn evidence_after(rounds: &[&[Authentication]], awaits_rules: bool) -> KeyEvidence {
        let (mut evidence, now) = (KeyEvidence::new(true), time::now());
        for round in rounds {
            let peers = (1..).map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
            let results = Vec::from_iter(peers.zip(round.iter().copied()));
            evidence.record_handshakes(&results, awaits_rules, now);
        }
        evidence
    }

    #[test]
    fn lockout_needs_failures_with_most_peers_at_startup_and_no_success() {
        assert_eq!(status_after(&[&[Failed, Failed, Unknown]]), Rejected);
        assert_eq!(status_after(&[&[Failed, Failed, Succeeded]]), Usable);
        assert_eq!(status_after(&[&[Failed, Unknown]]), Usable);
        assert_eq!(status_after(&[&[]]), Usable);
    }

    #[test]
    fn repeated_failures_after_a_silent_start_lock_the_node_out() {
        let (silent, failed): (&[_], &[_]) = (&[Unknown], &[Failed]);
        assert_eq!(status_after(&[silent, failed, failed, failed]), Rejected);
        assert_eq!(status_after(&[&[], silent, failed, failed, failed]), Rejected);
        assert_eq!(status_after(&[silent, failed, failed, silent, failed]), Usable);
        assert_eq!(status_after(&[silent, &[Succeeded], failed, failed, failed]), Usable);
    }

    #[test]
    fn test_continues_for_a_limited_time_after_a_silent_start() {
        let mut evidence = evidence_after(&[&[Unknown]], false);
        let now = time::now() + RETEST_INTERVAL;
        assert!(evidence.needs_handshakes() && evidence.start_full_round(now));
        assert!(!evidence.start_full_round(now));
        assert!(evidence.start_full_round(now + LATE_TEST_INTERVAL));
        assert!(!evidence.start_full_round(now + LATE_TEST_DURATION));
        assert!(!evidence.needs_handshakes());
    }

    #[test]
    fn startup_test_continues_after_a_failure_until_it_is_decided() {
        let first = &[Failed, Unknown];
        let undecided = evidence_after(&[first], false);
        assert!(undecided.needs_handshakes());
        assert_eq!(undecided.due_peers(time::now() + RETEST_INTERVAL).len(), 2);
        assert_eq!(status_after(&[first, &[Unknown, Unknown], &[Failed, Failed]]), Rejected);
        assert_eq!(status_after(&[first, &[Failed, Succeeded], &[Failed, Failed]]), Usable);
        assert!(evidence_after(&[&[Unknown, Unknown]], false).is_clear());
    }

    #[test]
    fn node_without_rules_needs_more_successes_than_failures() {
        let status =
            |round: &[Authentication]| evidence_after(&[round], true).status(false, time::now());
        assert_eq!(status(&[Failed, Succeeded]), Rejected);
        assert_eq!(status(&[Failed, Unknown]), Rejected);
        assert_eq!(status(&[Failed, Succeeded, Succeeded]), Usable);
        assert_eq!(status(&[Unknown, Unknown]), Usable);
    }

    #[test]
    fn stored_rules_end_a_lockout_by_a_minority() {
        let mut evidence = evidence_after(&[&[Failed, Unknown]], true);
        let now = time::now() + RETEST_INTERVAL;
        let results = Vec::from_iter(evidence.due_peers(now).into_iter().zip([Failed, Unknown]));
        evidence.record_handshakes(&results, false, now);
        assert_eq!(evidence.status(true, now), Usable);
        assert!(evidence.needs_handshakes());
    }

    #[test]
    fn lockout_is_suspended_while_no_peer_responds() {
        let rounds: [&[_]; 5] = [&[Failed], &[Unknown], &[Unknown], &[Unknown], &[Failed]];
        let statuses = [3, 4, 5].map(|count| status_after(&rounds[..count]));
        assert_eq!(statuses, [Rejected, Usable, Rejected]);
    }

    #[test]
    fn datagrams_affect_only_a_node_without_rules() {
        let (mut evidence, now) = (KeyEvidence::new(false), time::now());
        evidence.record_undecryptable(1, now);
        assert_eq!(evidence.status(true, now), Usable);
        assert_eq!(evidence.status(false, now), CannotDecrypt);
        evidence.record_undecryptable(1, now + DATAGRAM_TTL);
        assert_eq!(evidence.status(false, now + DATAGRAM_TTL), Usable);
    }
}
