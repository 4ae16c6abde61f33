//! Decides when the thread pauses between turns, so that first packets accumulate in the queue.
//!
//! A turn costs a wakeup and about ten system calls, however few packets it has. Pauses spread that
//! cost over many packets, as a network card's interrupt moderation does.

use std::time::{Duration, Instant};

/// The length of a pause, and thereby the delay that it can add to a first packet.
pub(super) const PAUSE: Duration = Duration::from_millis(1);
/// The packets that a pause must gather on average.
const MIN_BATCH: u32 = 4;
/// The number of pauses over which that average is taken.
const PAUSES_PER_SAMPLE: u32 = 4;
const MIN_SAMPLE: u32 = MIN_BATCH * PAUSES_PER_SAMPLE;
/// The time without pauses after they have gathered too little. A few clients that connect in a loop
/// reach a high rate, but pauses only slow them down.
const BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct Batching {
    state: State,
    /// The packets of the current sample.
    packets: u32,
}

enum State {
    /// The thread does not pause, and counts the packets from this time on.
    Measuring { since: Instant },
    /// The thread has paused this often in the current sample.
    Pausing { count: u32 },
}

impl Batching {
    pub(super) fn new(now: Instant) -> Self {
        Batching { state: State::Measuring { since: now }, packets: 0 }
    }

    /// Records the `packets` that were read until the queue was empty, and returns whether to pause.
    pub(super) fn should_pause(&mut self, packets: u32, now: Instant) -> bool {
        self.packets = self.packets.saturating_add(packets);
        let is_busy = self.packets >= MIN_SAMPLE;
        match self.state {
            State::Measuring { since } if now < since => self.packets = 0,
            State::Measuring { since } if now > since + PAUSE * PAUSES_PER_SAMPLE => {
                (self.state, self.packets) = (State::Measuring { since: now }, packets);
            }
            State::Measuring { .. } if !is_busy => {}
            State::Pausing { count } if count < PAUSES_PER_SAMPLE => {
                self.state = State::Pausing { count: count + 1 };
            }
            _ if is_busy => (self.state, self.packets) = (State::Pausing { count: 1 }, 0),
            _ => (self.state, self.packets) = (State::Measuring { since: now + BACKOFF }, 0),
        }
        matches!(self.state, State::Pausing { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of pauses in one second. A packet arrives at each `interval`, and each pause
    /// gathers `per_pause` packets.
    fn count_pauses(interval: Duration, per_pause: u32) -> u32 {
        let start = tidegate_base::common::time::now();
        let (mut batching, mut now, mut packets, mut pauses) = (Batching::new(start), start, 1, 0);
        while now < start + Duration::from_secs(1) {
            if batching.should_pause(packets, now) {
                (now, packets, pauses) = (now + PAUSE, per_pause, pauses + 1);
            } else {
                (now, packets) = (now + interval, 1);
            }
        }
        pauses
    }

    #[test]
    fn only_a_high_rate_is_batched() {
        assert_eq!(count_pauses(Duration::from_micros(500), 2), 0);
        assert!(count_pauses(Duration::from_micros(100), 10) > 990);
    }

    #[test]
    fn client_that_connects_in_a_loop_is_rarely_delayed() {
        assert!((1..=40).contains(&count_pauses(Duration::from_micros(100), 1)));
    }
}
