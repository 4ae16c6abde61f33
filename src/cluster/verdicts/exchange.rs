//! Versioning, expiry and comparison of health verdicts.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crate::base::{Actor, BackendKey};
use crate::cluster::wire::records::{HealthDigest, HealthPart, HealthRow, Record};
use crate::health::{HealthReport, LocalVerdicts, OwnVerdict, Verdict};

/// Minimum interval between digests of an unchanged version.
const SHORTEST: Duration = Duration::from_secs(3);
/// Digest interval per peer, so that a node's digest traffic does not grow with the cluster.
const PER_PEER: Duration = Duration::from_millis(300);
/// Longest interval that a peer may announce.
const LONGEST: Duration = Duration::from_secs(300);
/// Delays of the extra digests after a change, so that lost parts are pulled quickly.
const REMINDERS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(1)];
/// Minimum interval between versions that differ only in latencies.
const DETAILS: Duration = Duration::from_secs(60);
/// Maximum rows per part. A row takes at most 34 bytes: 9 for the backend, 1 for the verdict, 9 for
/// the sequence number, and 5 for each of the other three fields.
const ROWS_PER_PART: usize = 33;
/// Maximum backends accepted from one observer.
const MOST_BACKENDS: usize = 16_384;

/// Tracks the local verdicts to send to peers.
#[derive(Debug, Default)]
pub(super) struct VerdictSender {
    version: u64,
    /// The verdicts of this version.
    rows: Vec<(u64, HealthReport)>,
    /// The local verdicts as last read.
    last: Vec<(BackendKey, OwnVerdict)>,
    /// This version has no verdicts, because this node does not trust its checks.
    mute: bool,
    sent_at: Option<Instant>,
    digests_at: Vec<Instant>,
}

impl VerdictSender {
    /// Reads the local verdicts, and returns whether there is a new version to send in full. The
    /// version is empty while `mute` is set.
    pub(super) fn update(&mut self, now: Instant, own: &LocalVerdicts, mute: bool) -> bool {
        self.last = own.fresh(now);
        let shared = if mute { &[][..] } else { &self.last[..] };
        let row = |(key, own): &(BackendKey, OwnVerdict)| (key.id(), own.report);
        let rows: Vec<(u64, HealthReport)> = shared.iter().map(row).collect();
        let same = rows.len() == self.rows.len()
            && rows.iter().zip(&self.rows).all(|(a, b)| (a.0, a.1.seq) == (b.0, b.1.seq));
        let details = self.sent_at.is_some_and(|at| now >= at + DETAILS)
            && rows.iter().zip(&self.rows).any(|(a, b)| moved(a.1.latency, b.1.latency));
        if same && mute == self.mute && !details {
            return false;
        }
        self.rows = rows;
        self.mute = mute;
        self.version += 1;
        self.sent_at = Some(now);
        self.digests_at = REMINDERS.iter().map(|after| now + *after).collect();
        true
    }

    /// Returns whether a digest is due, and if so marks it as sent.
    pub(super) fn digest_due(&mut self, now: Instant, peers: usize) -> bool {
        let before = self.digests_at.len();
        self.digests_at.retain(|at| *at > now);
        if self.digests_at.len() == before {
            return false;
        }
        if self.digests_at.is_empty() {
            self.digests_at.push(now + interval(peers));
        }
        true
    }

    /// Makes the next digest due immediately, for a peer that has just joined.
    pub(super) fn resend_soon(&mut self, now: Instant) {
        self.digests_at.push(now);
    }

    /// Whether any version has been published.
    pub(super) fn any(&self) -> bool {
        self.version > 0
    }

    /// Returns the digest of the current version.
    pub(super) fn digest(&self, peers: usize) -> Record {
        let interval = interval(peers).as_millis() as u32;
        Record::HealthDigest(HealthDigest { version: self.version, interval })
    }

    /// Returns all verdicts, as one record per datagram.
    pub(super) fn parts(&self, now: Instant) -> Vec<Record> {
        let rows = &self.rows[..self.rows.len().min(MOST_BACKENDS)];
        let parts = rows.len().div_ceil(ROWS_PER_PART).max(1) as u16;
        let part = |part: u16| {
            let from = usize::from(part) * ROWS_PER_PART;
            let until = rows.len().min(from + ROWS_PER_PART);
            let rows = rows[from..until].iter().map(|(backend, r)| row(*backend, r, now));
            Record::HealthPart(HealthPart {
                version: self.version,
                part,
                parts,
                rows: rows.collect(),
            })
        };
        (0..parts).map(part).collect()
    }

    /// Returns the local verdicts as last read.
    pub(super) fn own(&self) -> &[(BackendKey, OwnVerdict)] {
        &self.last
    }
}

/// Whether a latency differs from the one that was sent by more than a factor of 2.
fn moved(now: Option<Duration>, sent: Option<Duration>) -> bool {
    match (now, sent) {
        (Some(now), Some(sent)) => now > sent * 2 || sent > now * 2,
        (now, sent) => now != sent,
    }
}

fn row(backend: u64, report: &HealthReport, now: Instant) -> HealthRow {
    let whole = |number: u128| u32::try_from(number).unwrap_or(u32::MAX);
    HealthRow {
        backend,
        down: report.verdict == Verdict::Down,
        seq: report.seq,
        age: whole(now.saturating_duration_since(report.since).as_secs().into()),
        streak: report.streak,
        latency: report.latency.map_or(0, |latency| whole(latency.as_micros()).max(1)),
    }
}

/// Converts a row received at `now` to a report.
fn report(row: &HealthRow, now: Instant) -> HealthReport {
    let age = Duration::from_secs(row.age.into());
    HealthReport {
        verdict: if row.down { Verdict::Down } else { Verdict::Up },
        // The verdict may predate the start of this host's monotonic clock.
        since: now.checked_sub(age).unwrap_or(now),
        streak: row.streak,
        latency: (row.latency > 0).then(|| Duration::from_micros(row.latency.into())),
        seq: row.seq,
    }
}

fn interval(peers: usize) -> Duration {
    SHORTEST.max(PER_PEER * peers as u32)
}

/// The peers' verdicts, by observer.
#[derive(Debug, Default)]
pub(super) struct VerdictReceiver(BTreeMap<Actor, Observer>);

#[derive(Debug)]
struct Observer {
    version: u64,
    rows: HashMap<u64, HealthReport>,
    incoming: Option<IncomingVersion>,
    until: Instant,
    interval: Duration,
}

#[derive(Debug)]
struct IncomingVersion {
    version: u64,
    parts: Vec<Option<Vec<HealthRow>>>,
}

impl VerdictReceiver {
    /// Applies a digest, and returns whether the observer's verdicts should be pulled.
    pub(super) fn receive_digest(
        &mut self,
        now: Instant,
        actor: Actor,
        digest: HealthDigest,
    ) -> bool {
        let interval = Duration::from_millis(digest.interval.into()).clamp(SHORTEST, LONGEST);
        let observer = self.0.entry(actor).or_insert_with(|| Observer::new(now));
        observer.interval = interval;
        if observer.version == digest.version {
            observer.until = now + 3 * interval;
        }
        // A digest that is older than the stored version needs no pull.
        observer.version < digest.version
    }

    /// Stores one part, and returns whether it completes a new version.
    pub(super) fn receive_part(&mut self, now: Instant, actor: Actor, part: HealthPart) -> bool {
        let most = MOST_BACKENDS.div_ceil(ROWS_PER_PART);
        let parts = usize::from(part.parts);
        if parts == 0 || parts > most || part.part >= part.parts || part.rows.len() > ROWS_PER_PART
        {
            return false;
        }
        let observer = self.0.entry(actor).or_insert_with(|| Observer::new(now));
        if part.version <= observer.version {
            return false;
        }
        let coming = match &mut observer.incoming {
            Some(coming) if coming.version == part.version && coming.parts.len() == parts => coming,
            Some(coming) if coming.version > part.version => return false,
            slot => {
                slot.insert(IncomingVersion { version: part.version, parts: vec![None; parts] })
            }
        };
        coming.parts[usize::from(part.part)] = Some(part.rows);
        if coming.parts.iter().any(Option::is_none) {
            return false;
        }
        let rows = std::mem::take(&mut coming.parts).into_iter().flatten().flatten();
        observer.rows = rows.map(|row| (row.backend, report(&row, now))).collect();
        observer.version = part.version;
        observer.incoming = None;
        observer.until = now + 3 * observer.interval;
        true
    }

    /// Removes the observers that `keep` rejects or whose votes have expired. Returns whether any
    /// were removed.
    pub(super) fn expire(&mut self, now: Instant, keep: impl Fn(Actor) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|actor, observer| {
            // An observer whose first version is not complete yet may still complete it.
            keep(*actor) && observer.until > now
        });
        self.0.len() != before
    }

    /// Returns all votes by backend ID.
    pub(super) fn votes(&self) -> VotesByBackend {
        let mut all = VotesByBackend::new();
        for (actor, observer) in &self.0 {
            for (backend, report) in &observer.rows {
                all.entry(*backend).or_default().push((*actor, *report));
            }
        }
        all
    }
}

/// The peers' votes by backend ID.
pub(super) type VotesByBackend = HashMap<u64, Vec<(Actor, HealthReport)>>;

impl Observer {
    fn new(now: Instant) -> Self {
        let (version, rows, incoming) = (0, HashMap::new(), None);
        Observer { version, rows, incoming, until: now + 3 * SHORTEST, interval: SHORTEST }
    }
}

/// How far a node may trust its own checks of backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SelfDiagnosis {
    /// The node's checks are as reliable as any other node's.
    #[default]
    Sound,
    /// Most of the backends that the node checks are down only from this node. It checks only a
    /// subset, so it must check all backends before it can decide.
    Doubtful,
    /// The node itself is unhealthy, rather than its backends.
    Impaired,
}

/// Diagnoses this node. It is impaired if it finds more than half of the `used` backends down,
/// while a majority of its peers find most of those backends up. The peers must have had time to
/// notice, because one node always detects a backend failure before the others.
///
/// A node that shares the checks has an `own` verdict on only some backends and relies on its peers
/// for the rest, so it could never find half of all backends down. It therefore becomes doubtful,
/// and checks every backend, once the condition is true for half of the backends it does check.
pub(super) fn diagnose(
    now: Instant,
    own: &[(BackendKey, OwnVerdict)],
    used: usize,
    votes: &VotesByBackend,
) -> SelfDiagnosis {
    let down: Vec<&(BackendKey, OwnVerdict)> =
        own.iter().filter(|(_, own)| own.report.verdict == Verdict::Down).collect();
    if down.len() * 2 <= own.len() {
        return SelfDiagnosis::Sound;
    }
    let contradicted = |(key, _): &&&(BackendKey, OwnVerdict)| {
        let Some(votes) = votes.get(&key.id()) else { return false };
        let up = votes.iter().filter(|(_, report)| report.verdict == Verdict::Up).count();
        // One peer that disagrees is not "most peers".
        up >= 2 && up * 2 > votes.len()
    };
    let settled = |(_, own): &&&(BackendKey, OwnVerdict)| own.settled <= now;
    let against = down.iter().filter(contradicted);
    if down.len() * 2 > used && against.clone().filter(settled).count() * 2 > down.len() {
        return SelfDiagnosis::Impaired;
    }
    match own.len() < used && against.count() * 2 > down.len() {
        true => SelfDiagnosis::Doubtful,
        false => SelfDiagnosis::Sound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};
    use crate::health::CheckResult;

    fn key(port: u16) -> BackendKey {
        BackendKey { rule: "web".into(), address: ([10, 0, 0, 1], port).into() }
    }

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    fn votes(now: Instant, ports: &[u16], verdicts: &[Verdict]) -> VotesByBackend {
        let of = |_: &u16| -> Vec<(Actor, HealthReport)> {
            let vote =
                |(at, verdict): (u64, &Verdict)| (actor(at), HealthReport::first(*verdict, now));
            (0..).zip(verdicts).map(vote).collect()
        };
        ports.iter().map(|port| (key(*port).id(), of(port))).collect()
    }

    fn own(port: u16, verdict: Verdict, settled: Instant) -> (BackendKey, OwnVerdict) {
        let report = HealthReport::first(verdict, settled);
        (key(port), OwnVerdict { report, settled, until: settled })
    }

    fn check(verdict: Verdict, latency: u64, now: Instant) -> CheckResult {
        let (settled, until) = (now, now + Duration::from_secs(3600));
        let latency = Some(Duration::from_millis(latency));
        CheckResult { verdict, streak: 4, latency, settled, until }
    }

    #[test]
    fn a_node_that_sees_a_backend_die_first_is_not_ill_until_peers_had_the_time_to_see_it() {
        let now = time::now();
        let settled = now + Duration::from_secs(5);
        let own = [own(1, Verdict::Down, settled)];
        let voted = |verdicts: &[Verdict]| votes(now, &[1], verdicts);
        let up = voted(&[Verdict::Up, Verdict::Up]);
        assert_eq!(diagnose(now, &own, 1, &up), SelfDiagnosis::Sound);
        assert_eq!(diagnose(settled, &own, 1, &up), SelfDiagnosis::Impaired);
        let split = voted(&[Verdict::Up, Verdict::Down]);
        assert_eq!(diagnose(settled, &own, 1, &split), SelfDiagnosis::Sound);
        assert_eq!(
            diagnose(settled, &own, 1, &voted(&[Verdict::Up])),
            SelfDiagnosis::Sound,
            "one to one"
        );
    }

    #[test]
    fn one_bad_path_does_not_condemn_a_node_that_checks_few_backends() {
        let now = time::now();
        let up = votes(now, &[1, 2, 3], &[Verdict::Up, Verdict::Up]);
        // The node checks one of three backends, and only this node finds it down.
        let one = [own(1, Verdict::Down, now)];
        assert_eq!(diagnose(now, &one, 3, &up), SelfDiagnosis::Doubtful);
        // The node checks all three, so the failure may be limited to the path to that backend.
        let path = [own(1, Verdict::Down, now), own(2, Verdict::Up, now), own(3, Verdict::Up, now)];
        assert_eq!(diagnose(now, &path, 3, &up), SelfDiagnosis::Sound);
        let ill =
            [own(1, Verdict::Down, now), own(2, Verdict::Down, now), own(3, Verdict::Up, now)];
        assert_eq!(diagnose(now, &ill, 3, &up), SelfDiagnosis::Impaired);
    }

    #[test]
    fn a_node_that_is_muted_takes_its_verdicts_back() {
        let (now, own) = (time::now(), LocalVerdicts::default());
        own.record(&key(1), now, check(Verdict::Up, 1, now));
        let (mut sender, mut receiver) = (VerdictSender::default(), VerdictReceiver::default());
        let mut send = |sender: &VerdictSender| {
            for record in sender.parts(now) {
                if let Record::HealthPart(part) = record {
                    receiver.receive_part(now, actor(1), part);
                }
            }
            receiver.votes().len()
        };
        assert!(sender.update(now, &own, false));
        assert_eq!(send(&sender), 1);
        assert!(!sender.update(now, &own, false), "nothing is new");
        assert!(sender.update(now, &own, true));
        assert_eq!(send(&sender), 0);
        assert!(sender.update(now, &own, false));
        assert_eq!(send(&sender), 1);
    }

    #[test]
    fn a_peer_receives_the_whole_report() {
        let (now, own) = (time::now(), LocalVerdicts::default());
        own.record(&key(1), now, check(Verdict::Up, 7, now));
        let (mut sender, mut receiver) = (VerdictSender::default(), VerdictReceiver::default());
        let later = now + Duration::from_secs(40);
        sender.update(later, &own, false);
        let Some(Record::HealthPart(part)) = sender.parts(later).pop() else { panic!("no part") };
        receiver.receive_part(later, actor(1), part);
        let report = own.of(&"web".into(), key(1).address).unwrap().report;
        assert_eq!(receiver.votes()[&key(1).id()], [(actor(1), report)]);
    }

    #[test]
    fn checks_that_find_the_same_are_not_sent_and_a_latency_only_now_and_then() {
        let (now, own) = (time::now(), LocalVerdicts::default());
        let mut sender = VerdictSender::default();
        own.record(&key(1), now, check(Verdict::Up, 10, now));
        assert!(sender.update(now, &own, false));
        let later = now + Duration::from_secs(30);
        own.record(&key(1), later, check(Verdict::Up, 100, later));
        assert!(!sender.update(later, &own, false));
        assert!(sender.update(now + DETAILS, &own, false));
        own.record(&key(1), later, check(Verdict::Up, 150, later));
        assert!(!sender.update(now + 3 * DETAILS, &own, false), "not even twice as long");
    }

    #[test]
    fn a_verdict_whose_checker_stopped_is_taken_back() {
        let (now, own) = (time::now(), LocalVerdicts::default());
        let mut sender = VerdictSender::default();
        own.record(&key(1), now, check(Verdict::Up, 10, now));
        sender.update(now, &own, false);
        let late = now + Duration::from_secs(3600);
        assert!(sender.update(late, &own, false));
        let Some(Record::HealthPart(part)) = sender.parts(late).pop() else { panic!("no part") };
        assert_eq!(part.rows, []);
    }
}
