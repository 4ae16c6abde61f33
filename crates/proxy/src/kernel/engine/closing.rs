//! Resets both ends of the TCP flows that the node has ended.
//!
//! Each end is challenged until it sends a segment, which the kernel rejects with a reset. That
//! segment also has the numbers for a reset to the other end, which may ignore challenges.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use tidegate_netfilter::{Capture, Content, End, FlowCopy, FlowKey, Numbers, Signal};

use super::Engine;
use crate::udp::table::FlowId;
use crate::worker::kernel_link::SurveyRequest;

/// The pause after each round of challenges. Linux sends at most one challenge ACK per 500 ms.
const PAUSES_MS: [u64; 5] = [600, 600, 1200, 2400, 1200];
/// An end that has not responded to its first challenge within this time is probably unreachable.
const RESPONSE_TIME: Duration = Duration::from_millis(200);
/// Maximum number of connections that are challenged per scan. The responses share the queue with
/// first packets.
const MAX_CHALLENGES_PER_SCAN: usize = 512;
/// How long a kill waits for its resets. It covers two rounds, and ends before its survey does.
const KILL_TIMEOUT: Duration = Duration::from_millis(1100);

/// The connections that have left the table, but whose ends may not know that yet.
#[derive(Default)]
pub(super) struct Closings {
    by_key: HashMap<FlowKey, Closing>,
    /// The times of the next rounds. An item is outdated if its connection has another time.
    schedule: BTreeSet<(Instant, FlowKey)>,
    challenges_in_scan: usize,
    kills: Vec<Kill>,
}

struct Closing {
    flow: FlowCopy,
    /// The numbers of each end, if keepalive probes have revealed them.
    numbers: [Option<Numbers>; 2],
    /// Whether each end has yet to send a segment.
    awaited: [bool; 2],
    /// Whether both ends were sent a reset with their own numbers.
    is_reset: bool,
    rounds: usize,
    due: Instant,
}

/// A command that waits until its connections have been reset.
struct Kill {
    request: SurveyRequest,
    pending: Vec<FlowKey>,
    deadline: Instant,
}

impl Closings {
    /// Stops resetting a connection, because a new flow has its addresses.
    pub(super) fn cancel(&mut self, key: &FlowKey) {
        if !self.by_key.is_empty() {
            self.by_key.remove(key);
        }
    }

    fn is_pending(&self, key: &FlowKey) -> bool {
        self.by_key.get(key).is_some_and(|closing| !closing.is_reset)
    }
}

impl Engine {
    /// Whether the engine needs turns for connections that it has ended.
    pub(in crate::kernel) fn is_closing(&self) -> bool {
        !self.closings.by_key.is_empty() || !self.closings.kills.is_empty()
    }

    /// Whether some connection that the engine has ended has not been reset yet, but is likely to
    /// be soon.
    pub(in crate::kernel) fn has_pending_resets(&self) -> bool {
        let first_pause = Duration::from_millis(PAUSES_MS[0]);
        self.closings.by_key.values().any(|closing| match closing.rounds {
            0 => !closing.is_reset,
            1 => !closing.is_reset && self.now + first_pause < closing.due + RESPONSE_TIME,
            _ => false,
        })
    }

    /// Schedules the resets of a flow that is about to leave the table. Its entry may be gone.
    pub(super) fn start_closing(&mut self, id: FlowId, flow: FlowCopy) {
        let watch = self.liveness.get(id);
        let numbers = End::BOTH.map(|end| watch.and_then(|watch| watch.numbers(end)));
        let closing = Closing {
            flow,
            numbers,
            awaited: [true; 2],
            is_reset: false,
            rounds: 0,
            due: self.now,
        };
        self.closings.by_key.insert(flow.key, closing);
        self.closings.schedule.insert((self.now, flow.key));
    }

    /// Sends the rounds of challenges that are due.
    pub(super) fn send_challenges(&mut self) {
        let (closings, mut probes, mut resets) = (&mut self.closings, Vec::new(), Vec::new());
        while closings.challenges_in_scan < MAX_CHALLENGES_PER_SCAN
            && let Some(&(due, key)) = closings.schedule.first().filter(|(due, _)| *due <= self.now)
        {
            closings.schedule.pop_first();
            let Some(closing) = closings.by_key.get_mut(&key).filter(|it| it.due == due) else {
                continue;
            };
            let Some(&pause) = PAUSES_MS.get(closing.rounds) else {
                closings.by_key.remove(&key);
                continue;
            };
            (closing.rounds, closing.due) =
                (closing.rounds + 1, self.now + Duration::from_millis(pause));
            closings.schedule.insert((closing.due, key));
            closings.challenges_in_scan += 1;
            let capture = Capture { flow: closing.flow, ends: closing.awaited, is_cut: true };
            probes.push((capture, closing.awaited.map(|it| it.then_some(Signal::Challenge))));
            resets.push((closing.flow, std::mem::take(&mut closing.numbers)));
        }
        let prepared = self.edge.probe(&probes);
        for (flow, numbers) in resets.iter().filter(|(flow, _)| prepared.contains(&flow.key)) {
            for (end, numbers) in End::BOTH.into_iter().zip(numbers) {
                if let Some(numbers) = numbers {
                    self.edge.kernel.signal(flow, end, Signal::Reset(*numbers));
                }
            }
            if let Some(closing) = self.closings.by_key.get_mut(&flow.key) {
                closing.is_reset |= numbers[0].is_some();
            }
        }
    }

    /// Applies a segment of a connection that is not in the table.
    pub(super) fn observe_closing(&mut self, key: FlowKey, sender: End, content: Content) {
        let Some(closing) = self.closings.by_key.get_mut(&key) else { return };
        closing.awaited[sender as usize] = false;
        if closing.awaited == [false; 2] {
            self.closings.by_key.remove(&key);
        } else if let Content::Numbers(numbers) = content {
            closing.is_reset = true;
            let reset = Signal::Reset(numbers.mirrored());
            self.edge.kernel.signal(&closing.flow, sender.other(), reset);
        }
    }

    /// Completes `request` once the connections in `keys` have been reset. Until then, they do not
    /// count as closed.
    pub(super) fn await_resets(&mut self, request: SurveyRequest, mut keys: Vec<FlowKey>) {
        keys.retain(|key| self.closings.is_pending(key));
        request.0.postpone_kills(keys.len() as u64);
        self.closings.kills.push(Kill {
            request,
            pending: keys,
            deadline: self.now + KILL_TIMEOUT,
        });
        self.complete_kills();
    }

    /// Runs once per scan.
    pub(super) fn maintain_closings(&mut self) {
        self.closings.challenges_in_scan = 0;
        self.send_challenges();
        self.complete_kills();
        if !self.is_closing() {
            // This frees the memory of a large cut.
            self.closings = Closings::default();
        }
    }

    fn complete_kills(&mut self) {
        for mut kill in std::mem::take(&mut self.closings.kills) {
            let before = kill.pending.len();
            kill.pending.retain(|key| self.closings.is_pending(key));
            kill.request.0.confirm_kills((before - kill.pending.len()) as u64);
            if kill.pending.is_empty() || self.now >= kill.deadline {
                // Sending fails if the caller has stopped waiting.
                let _ = kill.request.1.send(());
            } else {
                self.closings.kills.push(kill);
            }
        }
    }
}
