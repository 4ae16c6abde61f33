//! Client datagrams that wait while flows are imported. The kernel's buffer is too small for that.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_net::datagram::{AddressPair, BATCH_SIZE};

const MAX_BYTES: usize = 16 << 20;

type Datagram = (AddressPair, Box<[u8]>);

pub(super) struct Spool {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
    /// The mean time between the datagrams that arrived during the import.
    pub(super) interval: Duration,
    /// The start of the import, and then the time up to which the replay has been paced.
    paced_at: Instant,
}

impl Spool {
    pub(super) fn new(now: Instant) -> Self {
        Spool { datagrams: VecDeque::new(), bytes: 0, interval: Duration::ZERO, paced_at: now }
    }

    /// Ends the import, and measures the arrival rate.
    pub(super) fn start_replay(&mut self, now: Instant) {
        self.interval = (now - self.paced_at) / self.datagrams.len().max(1) as u32;
        self.paced_at = now;
    }

    /// The number of buffered datagrams to replay for the time since the last call, at `percent` of
    /// their arrival rate. It is at most one batch, because a much faster replay would overflow the
    /// backend's socket buffer.
    pub(super) fn take_due(&mut self, now: Instant, percent: u32) -> usize {
        let elapsed = now - std::mem::replace(&mut self.paced_at, now);
        let interval = (self.interval * 100 / percent).as_nanos().max(1);
        elapsed.as_nanos().div_ceil(interval).min(BATCH_SIZE as u128) as usize
    }

    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }

    /// Appends a datagram, or returns `false` if the spool is full.
    pub(super) fn push(&mut self, addresses: &AddressPair, payload: &[u8]) -> bool {
        let has_room = self.bytes < MAX_BYTES;
        if has_room {
            self.bytes += size_of::<Datagram>() + payload.len();
            self.datagrams.push_back((*addresses, payload.into()));
        }
        has_room
    }

    pub(super) fn pop(&mut self) -> Option<Datagram> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= size_of::<Datagram>() + datagram.1.len();
        if self.is_empty() {
            self.datagrams.shrink_to_fit();
        }
        Some(datagram)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_follows_the_arrival_rate_and_does_not_burst_after_a_stall() {
        let (start, address) = (tidegate_base::common::time::now(), ([192, 0, 2, 1], 53).into());
        let at = |ms| start + Duration::from_millis(ms);
        for (arrivals, expected) in [(10, [1, 1, 5]), (5000, [5, 15, BATCH_SIZE])] {
            let mut spool = Spool::new(start);
            for _ in 0..arrivals {
                assert!(spool.push(&AddressPair { peer: address, local: address }, b"?"));
            }
            spool.start_replay(at(1000));
            let ticks = [(1002, 50), (1004, 149), (2004, 50)];
            assert_eq!(ticks.map(|(ms, percent)| spool.take_due(at(ms), percent)), expected);
        }
    }
}
