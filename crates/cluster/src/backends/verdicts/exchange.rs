//! Versioning, expiry and comparison of health verdicts.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, BackendKey};
use tidegate_base::health::{HealthReport, LocalVerdicts, OwnVerdict, Verdict};

use crate::pace::Pace;
use crate::wire::records::{HealthDigest, HealthPart, HealthRow, Record};

/// Minimum interval between digests of an unchanged version.
const MIN_DIGEST_INTERVAL: Duration = Duration::from_secs(3);
/// Digest interval per peer, so that a node's digest traffic does not grow with the cluster.
const DIGEST_INTERVAL_PER_PEER: Duration = Duration::from_millis(300);
/// Longest interval that a peer may announce.
const MAX_DIGEST_INTERVAL: Duration = Duration::from_secs(300);
/// Delays of the extra digests after a change, so that lost parts are pulled quickly.
const EXTRA_DIGEST_DELAYS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(1)];
/// The [`Pace::delay`] that is added to those delays.
const EXTRA_DIGEST_PAUSE: Duration = Duration::from_millis(250);
/// The [`Pace::delay`] between versions if a backend has failed or recovered.
const URGENT_VERSION_PAUSE: Duration = Duration::from_millis(50);
/// The same for other versions, which mostly move checks between nodes.
const VERSION_PAUSE: Duration = Duration::from_millis(500);
/// The [`Pace::delay`] before a new peer gets a digest. It must know this node by then.
const GREETING_DELAY: Duration = Duration::from_millis(300);
/// Minimum interval between versions that differ only in latencies.
const LATENCY_UPDATE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum rows per part. A row takes at most 34 bytes: 9 for the backend, 1 for the verdict, 9 for
/// the sequence number, and 5 for each of the other three fields.
const ROWS_PER_PART: usize = 33;
/// Maximum backends accepted from one observer.
const MAX_BACKENDS: usize = 16_384;

/// Tracks the local verdicts to send to peers.
#[derive(Debug, Default)]
pub(super) struct VerdictSender {
    version: u64,
    /// The verdicts of this version.
    rows: Vec<(u64, HealthReport)>,
    /// The local verdicts as last read.
    last_read: Vec<(BackendKey, OwnVerdict)>,
    /// This version has no verdicts, because this node does not trust its checks.
    muted: bool,
    sent_at: Option<Instant>,
    digest_times: Vec<Instant>,
    /// The peers that have joined or returned, and when each gets a digest.
    greetings: BTreeMap<Actor, Instant>,
}

impl VerdictSender {
    /// Reads this node's health check results, and returns whether they form a new version to send
    /// to all peers. With `muted`, the node does not trust its checks, so the version is empty.
    pub(super) fn update(
        &mut self,
        now: Instant,
        local: &LocalVerdicts,
        muted: bool,
        pace: Pace,
    ) -> bool {
        self.last_read = local.fresh(now);
        let shared = if muted { &[][..] } else { &self.last_read[..] };
        let row = |(key, local): &(BackendKey, OwnVerdict)| (key.id(), local.report);
        let rows: Vec<(u64, HealthReport)> = shared.iter().map(row).collect();
        let unchanged = rows.len() == self.rows.len()
            && rows
                .iter()
                .zip(&self.rows)
                .all(|((id, report), (sent_id, sent))| id == sent_id && report.seq == sent.seq);
        let latency_update_due = self.sent_at.is_some_and(|at| now >= at + LATENCY_UPDATE_INTERVAL)
            && rows
                .iter()
                .zip(&self.rows)
                .any(|((_, report), (_, sent))| latency_changed(report.latency, sent.latency));
        if unchanged && muted == self.muted && !latency_update_due {
            return false;
        }
        let is_urgent = !down_backends(&rows).eq(down_backends(&self.rows));
        let pause = pace.delay(if is_urgent { URGENT_VERSION_PAUSE } else { VERSION_PAUSE });
        if self.sent_at.is_some_and(|at| now < at + pause) || (pace.is_growing() && !is_urgent) {
            return false;
        }
        self.rows = rows;
        self.muted = muted;
        self.version += 1;
        self.greetings.clear();
        self.sent_at = Some(now);
        // A peer expires the first version unless a digest soon announces a longer interval.
        let pause = pace.delay(EXTRA_DIGEST_PAUSE).min(MIN_DIGEST_INTERVAL);
        let [first, second] = EXTRA_DIGEST_DELAYS;
        self.digest_times = vec![now + second + 2 * pause];
        if pace.is_full() || is_urgent {
            self.digest_times.push(now + first + pause);
        }
        true
    }

    /// Returns whether it is time to announce the current version number (the digest) to peers. If
    /// so, it consumes the due send times and schedules another if the version must stay valid.
    pub(super) fn take_due_digest(&mut self, now: Instant, peer_count: usize) -> bool {
        let previous_len = self.digest_times.len();
        self.digest_times.retain(|at| *at > now);
        if self.digest_times.len() == previous_len {
            return false;
        }
        // A version without verdicts may expire, which saves a large cluster a datagram per peer.
        let may_expire = self.rows.is_empty() && !Pace::new(peer_count, 1).is_full();
        if self.digest_times.is_empty() && !may_expire {
            self.digest_times.push(now + digest_interval(peer_count));
        }
        true
    }

    /// Schedules a digest for `peer`, which has just joined or returned.
    pub(super) fn greet(&mut self, now: Instant, peer: Actor, pace: Pace) {
        self.greetings.entry(peer).or_insert(now + pace.delay(GREETING_DELAY));
    }

    /// Takes the peers whose digest is due.
    pub(super) fn take_greetings(&mut self, now: Instant) -> Vec<Actor> {
        self.greetings.extract_if(.., |_, at| *at <= now).map(|(peer, _)| peer).collect()
    }

    /// Whether any version has been published.
    pub(super) fn has_published(&self) -> bool {
        self.version > 0
    }

    /// Returns the digest of the current version.
    pub(super) fn digest(&self, peer_count: usize) -> Record {
        let interval = digest_interval(peer_count).as_millis() as u32;
        Record::HealthDigest(HealthDigest { version: self.version, interval_ms: interval })
    }

    /// Returns all verdicts, as one record per datagram.
    pub(super) fn to_parts(&self, now: Instant) -> Vec<Record> {
        let rows = &self.rows[..self.rows.len().min(MAX_BACKENDS)];
        // An empty version still needs one part, which withdraws the previous verdicts.
        let part_count = rows.len().div_ceil(ROWS_PER_PART).max(1) as u16;
        let part = |part: u16| {
            let start = usize::from(part) * ROWS_PER_PART;
            let end = rows.len().min(start + ROWS_PER_PART);
            let rows =
                rows[start..end].iter().map(|(backend, health)| to_row(*backend, health, now));
            Record::HealthPart(HealthPart {
                version: self.version,
                part,
                parts: part_count,
                rows: rows.collect(),
            })
        };
        (0..part_count).map(part).collect()
    }

    /// Returns the local verdicts as last read.
    pub(super) fn local_verdicts(&self) -> &[(BackendKey, OwnVerdict)] {
        &self.last_read
    }
}

fn down_backends(rows: &[(u64, HealthReport)]) -> impl Iterator<Item = u64> {
    rows.iter().filter(|(_, report)| report.verdict == Verdict::Down).map(|(backend, _)| *backend)
}

/// Whether a latency differs from the one that was sent by more than a factor of 2.
fn latency_changed(current: Option<Duration>, sent: Option<Duration>) -> bool {
    match (current, sent) {
        (Some(current), Some(sent)) => current > sent * 2 || sent > current * 2,
        (current, sent) => current != sent,
    }
}

/// Encodes a health report for the wire. A latency of 0 means "unknown", so a measured latency is
/// sent as at least 1 microsecond.
fn to_row(backend: u64, report: &HealthReport, now: Instant) -> HealthRow {
    let saturate = |number: u128| u32::try_from(number).unwrap_or(u32::MAX);
    HealthRow {
        backend,
        down: report.verdict == Verdict::Down,
        seq: report.seq,
        age_secs: saturate(now.saturating_duration_since(report.since).as_secs().into()),
        streak: report.streak,
        latency_us: report.latency.map_or(0, |latency| saturate(latency.as_micros()).max(1)),
    }
}

/// Converts a row received at `now` to a report.
fn report_from_row(row: &HealthRow, now: Instant) -> HealthReport {
    let age = Duration::from_secs(row.age_secs.into());
    HealthReport {
        verdict: if row.down { Verdict::Down } else { Verdict::Up },
        // The verdict may predate the start of this host's monotonic clock.
        since: now.checked_sub(age).unwrap_or(now),
        streak: row.streak,
        latency: (row.latency_us > 0).then(|| Duration::from_micros(row.latency_us.into())),
        seq: row.seq,
    }
}

fn digest_interval(peer_count: usize) -> Duration {
    (DIGEST_INTERVAL_PER_PEER * peer_count as u32).clamp(MIN_DIGEST_INTERVAL, MAX_DIGEST_INTERVAL)
}

/// The peers' verdicts, by observer.
#[derive(Debug, Default)]
pub(super) struct VerdictReceiver(BTreeMap<Actor, Observer>);

#[derive(Debug)]
struct Observer {
    version: u64,
    rows: HashMap<u64, HealthReport>,
    incoming: Option<IncomingVersion>,
    expires_at: Instant,
    interval: Duration,
}

#[derive(Debug)]
struct IncomingVersion {
    version: u64,
    parts: Vec<Option<Vec<HealthRow>>>,
}

impl VerdictReceiver {
    /// Records the version of health results that a peer announces. Returns `true` if it is newer
    /// than the stored version, so that the results must be pulled from the peer.
    pub(super) fn receive_digest(
        &mut self,
        now: Instant,
        actor: Actor,
        digest: HealthDigest,
    ) -> bool {
        let interval = Duration::from_millis(digest.interval_ms.into())
            .clamp(MIN_DIGEST_INTERVAL, MAX_DIGEST_INTERVAL);
        let observer = self.0.entry(actor).or_insert_with(|| Observer::new(now));
        observer.interval = interval;
        // The peer confirms that the stored results are current, so they stay valid for longer.
        if observer.version == digest.version {
            observer.expires_at = now + 3 * interval;
        }
        // A digest that is older than the stored version needs no pull.
        observer.version < digest.version
    }

    /// Stores one datagram of a peer's health results. Returns `true` if it completes a new
    /// version, which then replaces the peer's previous results.
    pub(super) fn receive_part(&mut self, now: Instant, actor: Actor, part: HealthPart) -> bool {
        let max_parts = MAX_BACKENDS.div_ceil(ROWS_PER_PART);
        let part_count = usize::from(part.parts);
        if part_count == 0
            || part_count > max_parts
            || part.part >= part.parts
            || part.rows.len() > ROWS_PER_PART
        {
            return false;
        }
        let observer = self.0.entry(actor).or_insert_with(|| Observer::new(now));
        if part.version <= observer.version {
            return false;
        }
        // Only one version per peer is assembled at a time. A newer version replaces it.
        let incoming = match &mut observer.incoming {
            Some(incoming)
                if incoming.version == part.version && incoming.parts.len() == part_count =>
            {
                incoming
            }
            Some(incoming) if incoming.version > part.version => return false,
            slot => slot
                .insert(IncomingVersion { version: part.version, parts: vec![None; part_count] }),
        };
        incoming.parts[usize::from(part.part)] = Some(part.rows);
        if incoming.parts.iter().any(Option::is_none) {
            return false;
        }
        let rows = std::mem::take(&mut incoming.parts).into_iter().flatten().flatten();
        observer.rows = rows.map(|row| (row.backend, report_from_row(&row, now))).collect();
        observer.version = part.version;
        observer.incoming = None;
        observer.expires_at = now + 3 * observer.interval;
        true
    }

    /// Removes the observers that `keep` rejects or whose votes have expired. Returns whether any
    /// were removed.
    pub(super) fn expire(&mut self, now: Instant, keep: impl Fn(Actor) -> bool) -> bool {
        let previous_len = self.0.len();
        self.0.retain(|actor, observer| {
            // An observer whose first version is not complete yet may still complete it.
            keep(*actor) && observer.expires_at > now
        });
        self.0.len() != previous_len
    }

    /// Returns each peer with its votes by backend ID.
    pub(super) fn by_observer(&self) -> impl Iterator<Item = (Actor, &HashMap<u64, HealthReport>)> {
        self.0.iter().map(|(actor, observer)| (*actor, &observer.rows))
    }

    /// Returns all votes by backend ID.
    pub(super) fn votes(&self) -> VotesByBackend {
        let mut by_backend = VotesByBackend::new();
        for (actor, observer) in &self.0 {
            for (backend, report) in &observer.rows {
                by_backend.entry(*backend).or_default().push((*actor, *report));
            }
        }
        by_backend
    }
}

/// The peers' votes by backend ID.
pub(super) type VotesByBackend = HashMap<u64, Vec<(Actor, HealthReport)>>;

impl Observer {
    fn new(now: Instant) -> Self {
        let (version, rows, incoming) = (0, HashMap::new(), None);
        Observer {
            version,
            rows,
            incoming,
            expires_at: now + 3 * MIN_DIGEST_INTERVAL,
            interval: MIN_DIGEST_INTERVAL,
        }
    }
}

/// How much a node may trust its own health checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SelfDiagnosis {
    /// The node's checks are as reliable as any other node's.
    #[default]
    Healthy,
    /// Most of the backends that the node checks are down only from this node. It checks only a
    /// subset, so it must check all backends before it can decide.
    Uncertain,
    /// The node itself is unhealthy, rather than its backends.
    Impaired,
}

/// Whether more than half of the `local` verdicts are down.
pub(super) fn is_mostly_down(local: &[(BackendKey, OwnVerdict)]) -> bool {
    let down = local.iter().filter(|(_, local)| local.report.verdict == Verdict::Down);
    down.count() * 2 > local.len()
}

/// Diagnoses this node. It is impaired if it finds more than half of its `backend_count` backends
/// down, while a majority of its peers find most of those backends up. The peers must have had time
/// to notice, because one node always detects a backend failure before the others.
///
/// Backends that are down on every node, such as replicas under a check for the primary, say nothing
/// about this node and are left out of all counts.
///
/// A node that shares the checks has a local verdict on only some backends and relies on its peers
/// for the rest, so it could never find half of all backends down. It therefore becomes uncertain,
/// and checks every backend, once the condition is true for half of the backends it does check.
pub(super) fn diagnose(
    now: Instant,
    local: &[(BackendKey, OwnVerdict)],
    backend_count: usize,
    votes: &VotesByBackend,
) -> SelfDiagnosis {
    if !is_mostly_down(local) {
        return SelfDiagnosis::Healthy;
    }
    let (mut down, mut contradicted, mut contradicted_and_settled) = (0_usize, 0_usize, 0_usize);
    let mut down_everywhere = 0;
    for (key, own) in local.iter().filter(|(_, own)| own.report.verdict == Verdict::Down) {
        let votes = votes.get(&key.id()).map_or(&[][..], Vec::as_slice);
        if !votes.is_empty() && votes.iter().all(|(_, report)| report.verdict == Verdict::Down) {
            down_everywhere += 1;
            continue;
        }
        down += 1;
        if is_up_for_most_peers(now, votes, Duration::ZERO) {
            contradicted += 1;
        }
        // This node needs as long to notice a recovery as its peers need to notice a failure.
        let settling_time = own.settled.saturating_duration_since(own.report.since);
        if own.settled <= now && is_up_for_most_peers(now, votes, settling_time) {
            contradicted_and_settled += 1;
        }
    }
    let is_majority_of = |total: usize| down * 2 > total.saturating_sub(down_everywhere);
    if is_majority_of(backend_count) && contradicted_and_settled * 2 > down {
        return SelfDiagnosis::Impaired;
    }
    if local.len() < backend_count && is_majority_of(local.len()) && contradicted * 2 > down {
        return SelfDiagnosis::Uncertain;
    }
    SelfDiagnosis::Healthy
}

/// Whether most of the `votes` on a backend have been "up" for at least `min_age`.
fn is_up_for_most_peers(now: Instant, votes: &[(Actor, HealthReport)], min_age: Duration) -> bool {
    let up = votes.iter().filter(|(_, report)| {
        report.verdict == Verdict::Up && now.saturating_duration_since(report.since) >= min_age
    });
    let up = up.count();
    // One peer that disagrees is not "most peers".
    up >= 2 && up * 2 > votes.len()
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};
    use tidegate_base::health::CheckResult;

    use super::*;

    fn key(port: u16) -> BackendKey {
        BackendKey { rule: "web".into(), address: ([10, 0, 0, 1], port).into() }
    }

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    /// Builds peer votes in which peer `n` reports `verdicts[n]` for the backend on each of
    /// `ports`.
    fn votes(now: Instant, ports: &[u16], verdicts: &[Verdict]) -> VotesByBackend {
        let votes_for_port = |_: &u16| -> Vec<(Actor, HealthReport)> {
            let vote = |(node, verdict): (u64, &Verdict)| {
                (actor(node), HealthReport::first(*verdict, now))
            };
            (0..).zip(verdicts).map(vote).collect()
        };
        ports.iter().map(|port| (key(*port).id(), votes_for_port(port))).collect()
    }

    /// Builds this node's result for one backend. `settled` is when peers have had time to check it
    /// too.
    fn local_verdict(port: u16, verdict: Verdict, settled: Instant) -> (BackendKey, OwnVerdict) {
        let report = HealthReport::first(verdict, settled);
        (key(port), OwnVerdict { report, settled, until: settled })
    }

    fn check_result(verdict: Verdict, latency: u64, now: Instant) -> CheckResult {
        let (settled, until) = (now, now + Duration::from_secs(3600));
        let latency = Some(Duration::from_millis(latency));
        CheckResult { verdict, streak: 4, latency, settled, until }
    }

    #[test]
    fn large_cluster_sends_a_failure_sooner_than_other_changes() {
        let (start, pace, local) = (time::now(), Pace::new(99, 1), LocalVerdicts::default());
        let mut sender = VerdictSender::default();
        let mut sends = |ms, port, verdict| {
            let now = start + Duration::from_millis(ms);
            local.enroll(&key(port));
            local.record(&key(port), now, check_result(verdict, 1, now));
            sender.update(now, &local, false, pace)
        };
        assert!(sends(0, 1, Verdict::Up));
        assert!(!sends(4900, 2, Verdict::Up) && sends(5000, 2, Verdict::Up));
        assert!(!sends(5400, 1, Verdict::Down) && sends(5500, 1, Verdict::Down));
    }

    #[test]
    fn large_cluster_lets_a_version_without_verdicts_expire() {
        for (peers, expected) in [(9, 40), (99, 1)] {
            let (start, mut sender) = (time::now(), VerdictSender::default());
            assert!(sender.update(start, &LocalVerdicts::default(), true, Pace::new(peers, 1)));
            let times = (1..=120).map(|seconds| start + Duration::from_secs(seconds));
            assert_eq!(times.filter(|now| sender.take_due_digest(*now, peers)).count(), expected);
        }
    }

    /// Only this node finds its backend down. It blames itself only once the peers have had time to
    /// check (`settled`), and at least two of them find the backend up.
    #[test]
    fn node_is_not_impaired_until_peers_had_time_to_check() {
        let now = time::now();
        let settled = now + Duration::from_secs(5);
        let local = [local_verdict(1, Verdict::Down, settled)];
        let votes_with = |verdicts: &[Verdict]| votes(now, &[1], verdicts);
        let up = votes_with(&[Verdict::Up, Verdict::Up]);
        assert_eq!(diagnose(now, &local, 1, &up), SelfDiagnosis::Healthy);
        assert_eq!(diagnose(settled, &local, 1, &up), SelfDiagnosis::Impaired);
        let split = votes_with(&[Verdict::Up, Verdict::Down]);
        assert_eq!(diagnose(settled, &local, 1, &split), SelfDiagnosis::Healthy);
        assert_eq!(
            diagnose(settled, &local, 1, &votes_with(&[Verdict::Up])),
            SelfDiagnosis::Healthy,
            "one peer cannot outvote this node"
        );
    }

    #[test]
    fn single_bad_path_does_not_mark_node_impaired() {
        let now = time::now();
        let up = votes(now, &[1, 2, 3], &[Verdict::Up, Verdict::Up]);
        // The node checks one of three backends, and only this node finds it down.
        let single = [local_verdict(1, Verdict::Down, now)];
        assert_eq!(diagnose(now, &single, 3, &up), SelfDiagnosis::Uncertain);
        // The node checks all three, so the failure may be limited to the path to that backend.
        let one_path_down = [
            local_verdict(1, Verdict::Down, now),
            local_verdict(2, Verdict::Up, now),
            local_verdict(3, Verdict::Up, now),
        ];
        assert_eq!(diagnose(now, &one_path_down, 3, &up), SelfDiagnosis::Healthy);
        let impaired = [
            local_verdict(1, Verdict::Down, now),
            local_verdict(2, Verdict::Down, now),
            local_verdict(3, Verdict::Up, now),
        ];
        assert_eq!(diagnose(now, &impaired, 3, &up), SelfDiagnosis::Impaired);
    }

    /// A node that distrusts its own health checks (muted) sends an empty version, which removes
    /// its votes on the receiver.
    #[test]
    fn muted_node_withdraws_its_verdicts() {
        let (now, local) = (time::now(), LocalVerdicts::default());
        local.record(&key(1), now, check_result(Verdict::Up, 1, now));
        let (mut sender, mut receiver) = (VerdictSender::default(), VerdictReceiver::default());
        let mut send = |sender: &VerdictSender| {
            for record in sender.to_parts(now) {
                if let Record::HealthPart(part) = record {
                    receiver.receive_part(now, actor(1), part);
                }
            }
            receiver.votes().len()
        };
        assert!(sender.update(now, &local, false, Pace::FULL));
        assert_eq!(send(&sender), 1);
        assert!(!sender.update(now, &local, false, Pace::FULL), "nothing has changed");
        assert!(sender.update(now, &local, true, Pace::FULL));
        assert_eq!(send(&sender), 0);
        assert!(sender.update(now, &local, false, Pace::FULL));
        assert_eq!(send(&sender), 1);
    }

    #[test]
    fn report_round_trips_with_all_fields() {
        let (now, local) = (time::now(), LocalVerdicts::default());
        local.record(&key(1), now, check_result(Verdict::Up, 7, now));
        let (mut sender, mut receiver) = (VerdictSender::default(), VerdictReceiver::default());
        let later = now + Duration::from_secs(40);
        sender.update(later, &local, false, Pace::FULL);
        let Some(Record::HealthPart(part)) = sender.to_parts(later).pop() else {
            panic!("no part")
        };
        receiver.receive_part(later, actor(1), part);
        let report = local.of(&"web".into(), key(1).address).unwrap().report;
        assert_eq!(receiver.votes()[&key(1).id()], [(actor(1), report)]);
    }

    #[test]
    fn unchanged_verdict_is_resent_only_for_large_latency_change() {
        let (now, local) = (time::now(), LocalVerdicts::default());
        let mut sender = VerdictSender::default();
        local.record(&key(1), now, check_result(Verdict::Up, 10, now));
        assert!(sender.update(now, &local, false, Pace::FULL));
        let later = now + Duration::from_secs(30);
        local.record(&key(1), later, check_result(Verdict::Up, 100, later));
        assert!(!sender.update(later, &local, false, Pace::FULL));
        assert!(sender.update(now + LATENCY_UPDATE_INTERVAL, &local, false, Pace::FULL));
        local.record(&key(1), later, check_result(Verdict::Up, 150, later));
        assert!(
            !sender.update(now + 3 * LATENCY_UPDATE_INTERVAL, &local, false, Pace::FULL),
            "the latency has not doubled"
        );
    }

    #[test]
    fn expired_verdict_is_withdrawn() {
        let (now, local) = (time::now(), LocalVerdicts::default());
        let mut sender = VerdictSender::default();
        local.record(&key(1), now, check_result(Verdict::Up, 10, now));
        sender.update(now, &local, false, Pace::FULL);
        let expired_at = now + Duration::from_secs(3600);
        assert!(sender.update(expired_at, &local, false, Pace::FULL));
        let Some(Record::HealthPart(part)) = sender.to_parts(expired_at).pop() else {
            panic!("no part")
        };
        assert_eq!(part.rows, []);
    }
}
