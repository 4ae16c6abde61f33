//! Detects that this node or the whole cluster is short of CPU time.
//!
//! The evidence is a timer that fires late, an ack that arrives late, or many suspects that turn out
//! to be alive. A dead peer causes none of these, so it does not delay the detection of failures.
//! While the lag lasts, the node probes and gossips less often, and gives suspects more time, as
//! in Lifeguard (Dadgar et al., 2017).

/// The highest factor by which the failure detector slows down.
const MAX_SLOWDOWN: u32 = 8;

/// The history of the recent probe rounds.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// Doubles with each late round, and halves with each other round.
    level: u32,
    is_round_late: bool,
}

impl Lag {
    pub(super) fn record_delay(&mut self) {
        self.is_round_late = true;
    }

    pub(super) fn end_round(&mut self) {
        self.level = if std::mem::take(&mut self.is_round_late) {
            (2 * self.level).clamp(1, MAX_SLOWDOWN)
        } else {
            self.level / 2
        };
    }

    /// The factor for the failure detector's timers. A single late round does not raise it.
    pub(super) fn slowdown(&self) -> u32 {
        self.level.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_late_rounds_cause_a_slowdown() {
        let mut lag = Lag::default();
        let slowdowns = [5, 0, 1, 0, 1, 1, 1, 1, 1, 0, 0, 0].map(|delays| {
            (0..delays).for_each(|_| lag.record_delay());
            lag.end_round();
            lag.slowdown()
        });
        assert_eq!(slowdowns, [1, 1, 1, 1, 1, 2, 4, 8, 8, 4, 2, 1]);
    }
}
