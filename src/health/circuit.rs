//! The circuit of one backend at one node: closed, it gets requests; open, it gets none, until one of
//! them, the probe, has gone well.
//!
//! ```text
//!            requests failed here, or at most of the nodes that use it
//!   closed ───────────────────────────────────────────────────────────▶ open ◀─┐ it failed, here
//!     ▲                                                                  │     │ or elsewhere
//!     └───────────── it went well, here or elsewhere ◀── probe ◀─────────┴─────┘
//!                                                           open_for later
//! ```
//!
//! Nodes tell each other three moments of each backend ([`Stance`]): when they last used it, when their
//! requests last failed, when a probe of theirs last went well. A probe that went well makes all
//! failures before it void, whoever saw them; so the order in which the news come does not matter.
//! Which node may probe is not decided here, but by who holds the cluster's one permit for it.

use std::time::{Duration, Instant};

/// A node uses a backend for so long after its last request there.
const USED_FOR: Duration = Duration::from_secs(10);
/// Failures count for the other nodes for so long; a node that has no more requests for the backend
/// does not find out that it is well again.
const FAILED_FOR: Duration = Duration::from_secs(60);
/// A probe that went well is told for so long.
const CURED_FOR: Duration = Duration::from_secs(60);
/// A probe without a result is given up after so long, though its request may go on. Until then it counts,
/// and keeps the next one back for no longer than a failure would: its client may be what is slow.
const LONGEST_PROBE: Duration = Duration::from_secs(60);
/// From a probe that could not be sent, because another node sends one, to the next attempt.
const RETRY: Duration = Duration::from_secs(1);
/// A node whose probe has failed lets the others go first by so much: it may be the one whose way to
/// the backend is broken.
const TURN: Duration = Duration::from_millis(500);

/// The circuit of one backend at one node.
#[derive(Clone, Debug, Default)]
pub struct Circuit {
    open: Option<OpenCircuit>,
    /// When this node last sent a request there.
    used: Option<Instant>,
    /// When its requests last failed so that the circuit opened, or a probe; `None`: not since the
    /// last cure.
    failed: Option<Instant>,
    /// When its own probe last went well.
    cured: Option<Instant>,
    /// When a probe of any node last went well.
    last_cure: Option<Instant>,
    /// Whether other nodes have a stance on the backend.
    in_company: bool,
    probes: u64,
}

/// What an open circuit waits for.
#[derive(Clone, Debug)]
struct OpenCircuit {
    since: Instant,
    reason: String,
    /// The last failure for which it is open: a cure must be later.
    failure: Instant,
    /// The time for the next probe.
    probe_at: Instant,
    /// From one probe to the next, as far as the first one does not tell more.
    open_for: Duration,
    /// Those under way, the latest last.
    probes: Vec<Probe>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    number: u64,
    began: Instant,
}

/// What one node tells the others of a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stance {
    /// It has sent requests there lately.
    pub uses: bool,
    /// When its requests last failed; `None`: not since they last went well.
    pub failed: Option<Instant>,
    /// When its probe last went well, if that was lately.
    pub cured: Option<Instant>,
}

/// An open circuit, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CircuitState {
    /// Since when it is open.
    pub since: Instant,
    /// Why it was opened.
    pub reason: String,
    /// A probe is under way, or waits for a request.
    pub half_open: bool,
}

impl Circuit {
    /// This node sends requests to the backend.
    pub fn record_use(&mut self, now: Instant) {
        self.used = Some(now);
    }

    /// Opens the circuit, because requests of this node have failed; whether it was closed.
    pub fn trip(&mut self, now: Instant, reason: String, open_for: Duration) -> bool {
        if self.open.is_some() {
            return false;
        }
        self.failed = Some(now);
        self.open(now, now, reason, open_for);
        true
    }

    fn open(&mut self, now: Instant, failure: Instant, reason: String, open_for: Duration) {
        let probe_at = failure + open_for;
        let probes = Vec::new();
        self.open = Some(OpenCircuit { since: now, reason, failure, probe_at, open_for, probes });
    }

    /// Applies what the other nodes say. Whether most of those that use the backend see it fail, this
    /// one not: then [`Circuit::join_peers`] is to be called, unless the backend must stay in use.
    pub fn apply_peers(&mut self, now: Instant, peers: &[Stance], open_for: Duration) -> bool {
        self.in_company = !peers.is_empty();
        let cures = peers.iter().filter_map(|peer| peer.cured).chain(self.last_cure);
        self.last_cure = cures.max();
        self.failed = self.failed.filter(|at| Some(*at) > self.last_cure);
        let failures: Vec<_> = peers.iter().filter_map(|peer| self.uncured(now, peer)).collect();
        let Some(open) = &mut self.open else {
            let well = |peer: &&Stance| peer.uses && self.uncured(now, peer).is_none();
            let own = self.used.is_some_and(|at| now < at + USED_FOR);
            return failures.len() > peers.iter().filter(well).count() + usize::from(own);
        };
        if self.last_cure >= Some(open.failure) {
            self.open = None;
        } else if let Some(failure) = failures.into_iter().max() {
            // One probe at a time, and one in `open_for`, whoever sends it.
            open.probe_at = open.probe_at.max(failure + open_for);
        }
        false
    }

    /// Opens the circuit for the failures of `peers`, after [`Circuit::apply_peers`] has asked for it.
    pub fn join_peers(&mut self, now: Instant, peers: &[Stance], open_for: Duration) {
        let failures = || peers.iter().filter_map(|peer| self.uncured(now, peer));
        if let (None, Some(last)) = (&self.open, failures().max()) {
            let reason = match failures().count() {
                1 => "requests fail on the only node that uses the backend".to_owned(),
                nodes => {
                    format!("requests fail on {nodes} nodes, a majority of its users")
                }
            };
            self.open(now, last, reason, open_for);
        }
    }

    /// When requests of `peer` last failed, if that still says something.
    fn uncured(&self, now: Instant, peer: &Stance) -> Option<Instant> {
        peer.failed.filter(|at| Some(*at) > self.last_cure && now < *at + FAILED_FOR)
    }

    /// What this node has to say.
    pub fn stance(&self, now: Instant) -> Stance {
        Stance {
            uses: self.used.is_some_and(|at| now < at + USED_FOR),
            failed: self.failed,
            cured: self.cured.filter(|at| now < *at + CURED_FOR),
        }
    }

    /// The open circuit; `None`: it is closed.
    pub fn state(&self, now: Instant) -> Option<CircuitState> {
        let OpenCircuit { since, reason, probes, probe_at, .. } = self.open.as_ref()?;
        let half_open = !probes.is_empty() || now >= *probe_at;
        Some(CircuitState { since: *since, reason: reason.clone(), half_open })
    }

    /// Whether the backend gets no requests but probes.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// When a probe may be sent; `None`: the circuit is closed.
    pub fn next_probe(&self) -> Option<Instant> {
        let open = self.open.as_ref()?;
        let silence = open.open_for.clamp(RETRY, LONGEST_PROBE);
        let silent = open.probes.last().map(|probe| probe.began + silence);
        Some(silent.map_or(open.probe_at, |at| at.max(open.probe_at)))
    }

    /// The backend is up by its checks again: it need not wait for its probe.
    pub fn hasten_probe(&mut self, now: Instant) {
        if let Some(open) = &mut self.open {
            open.probe_at = open.probe_at.min(now);
        }
    }

    /// Begins a probe, when it is time for one; returns its number.
    pub fn begin_probe(&mut self, now: Instant) -> Option<u64> {
        self.next_probe().filter(|at| *at <= now)?;
        self.probes += 1;
        let probes = &mut self.open.as_mut()?.probes;
        probes.retain(|probe| now < probe.began + LONGEST_PROBE);
        probes.push(Probe { number: self.probes, began: now });
        Some(self.probes)
    }

    /// The probe cannot be sent now: another node may be sending one.
    pub fn postpone_probe(&mut self, number: u64, now: Instant) {
        if let Some((open, _)) = self.take_probe(number) {
            open.probe_at = open.probe_at.max(now + RETRY);
        }
    }

    /// The probe has ended: the backend did what was asked of it, or not; `None`: that is not known,
    /// because the client went away. Results of probes that were given up come too late.
    pub fn end_probe(&mut self, number: u64, now: Instant, good: Option<bool>, open_for: Duration) {
        let turn = if self.in_company { TURN } else { Duration::ZERO };
        let Some((open, began)) = self.take_probe(number) else { return };
        match good {
            Some(true) => {
                (self.cured, self.last_cure) = (Some(now), Some(now));
                (self.open, self.failed) = (None, None);
            }
            Some(false) => {
                (open.failure, open.probe_at) = (now, now + open_for + turn);
                self.failed = Some(now);
            }
            // Clients that give up one after the other are a sign, and no proof.
            None if now >= began + RETRY && open.probes.is_empty() => {
                open.probe_at = now + open_for;
            }
            None => {}
        }
    }

    /// A probe has ended that had begun then.
    fn take_probe(&mut self, number: u64) -> Option<(&mut OpenCircuit, Instant)> {
        let open = self.open.as_mut()?;
        let place = open.probes.iter().position(|probe| probe.number == number)?;
        let probe = open.probes.remove(place);
        Some((open, probe.began))
    }
}

#[cfg(test)]
mod tests;
