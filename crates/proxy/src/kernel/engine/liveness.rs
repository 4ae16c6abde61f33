//! Applies the `tcp.keepalive` settings to open TCP flows.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_netfilter::{Capture, Content, End, Segment};

use super::Engine;
use crate::kernel::keepalive::{Step, Watch};
use crate::outcome::{Outcome, Reason, Side};
use crate::udp::table::FlowId;

/// How long the node tries to connect to the backend of a flow whose ends are both silent.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The flows that have a silent end. Busy flows need no state.
#[derive(Default)]
pub(super) struct Liveness {
    watches: HashMap<FlowId, Watch>,
    /// The flows that wait for the node's own connection to their backend, and since when.
    undecided: Vec<(FlowId, Instant)>,
}

impl Liveness {
    pub(super) fn get(&self, id: FlowId) -> Option<&Watch> {
        self.watches.get(&id)
    }

    pub(super) fn remove(&mut self, id: FlowId) {
        if !self.watches.is_empty() {
            self.watches.remove(&id);
        }
    }
}

impl Engine {
    /// Records the new `packets` of the client and of the backend. Returns whether they show
    /// activity, which the node's probes and the responses to them do not.
    pub(super) fn count_activity(&mut self, id: FlowId, packets: [u64; 2], is_open: bool) -> bool {
        let (flow, watches) = (&self.flows[id], &mut self.liveness.watches);
        let is_one_sided = (packets[0] > 0) != (packets[1] > 0);
        if is_one_sided && is_open && !flow.is_udp() {
            watches.entry(id).or_insert_with(|| Watch::new(flow.active_at.get()));
        }
        let Some(watch) = watches.get_mut(&id) else { return packets != [0; 2] };
        let is_active = watch.count(packets, self.now);
        if watch.is_obsolete() {
            watches.remove(&id);
        }
        is_active
    }

    /// Probes the silent ends of these flows, and cuts the flows that have a dead end.
    pub(super) fn probe_silent_ends(&mut self, ids: &[FlowId]) {
        let settings = self.snapshot.tcp.keepalive;
        if settings.idle.is_zero() {
            return;
        }
        let (mut probes, mut cuts) = (Vec::new(), Vec::new());
        for &id in ids {
            let Some(flow) = self.flows.get(id) else { continue };
            let Some(connection) = flow.connection() else { continue };
            if flow.lacks_counters() || self.is_handed_over(flow) {
                continue;
            }
            let watches = &mut self.liveness.watches;
            if self.now >= flow.active_at.get() + settings.idle {
                watches.entry(id).or_insert_with(|| Watch::new(flow.active_at.get()));
            }
            let Some(watch) = watches.get_mut(&id) else { continue };
            match watch.step(settings, self.now) {
                Step::Wait => {}
                Step::Send(signals) => {
                    let capture =
                        Capture { flow: connection, ends: watch.awaited(), is_cut: false };
                    probes.push((capture, signals));
                }
                Step::Lost(end) => cuts.push((id, lost(end))),
                Step::Undecided => self.liveness.undecided.push((id, self.now)),
            }
        }
        self.edge.probe(&probes);
        self.cut(&cuts);
    }

    /// Applies the responses to probes.
    pub(super) fn handle_segments(&mut self, segments: &[Segment]) {
        let mut revealed = Vec::new();
        for &Segment { key, sender, content } in segments {
            let Some(id) = self.find(&key) else {
                self.observe_closing(key, sender, content);
                continue;
            };
            let Some(watch) = self.liveness.watches.get_mut(&id) else { continue };
            let was_challenging = watch.is_challenging();
            watch.receive(sender, content, self.now);
            match content {
                Content::Numbers(_) if was_challenging => revealed.push(id),
                Content::SynAck if sender == End::Backend => {
                    self.cut(&[(id, Outcome::new(Reason::UpstreamReset, Side::Upstream))]);
                }
                _ => {}
            }
        }
        self.probe_silent_ends(&revealed);
    }

    /// Cuts the flows whose ends ignore all challenges, if their backend accepts no connection either.
    pub(super) fn decide_silent_flows(&mut self) {
        let mut cuts = Vec::new();
        for (id, since) in std::mem::take(&mut self.liveness.undecided) {
            if !self.liveness.get(id).is_some_and(|watch| watch.is_silent_since(since)) {
                continue;
            }
            let Some(backend) = self.flows[id].backend() else { continue };
            if self.witnesses.has_reached(backend, since) {
                continue;
            }
            if self.now >= since + WITNESS_TIMEOUT {
                cuts.push((id, lost(End::Backend)));
            } else if self.witnesses.request(&*self.edge.kernel, backend, since, self.now) {
                // Without an attempt, the flow stays until its next series of challenges.
                self.liveness.undecided.push((id, since));
            }
        }
        // A flow with short keepalive settings can become undecided twice.
        cuts.sort_unstable_by_key(|(id, _)| *id);
        cuts.dedup_by_key(|(id, _)| *id);
        self.cut(&cuts);
    }
}

fn lost(end: End) -> Outcome {
    match end {
        End::Client => Outcome::new(Reason::ClientLost, Side::Client),
        End::Backend => Outcome::new(Reason::UpstreamLost, Side::Upstream),
    }
}
