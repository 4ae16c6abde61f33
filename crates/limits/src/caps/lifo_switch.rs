//! Decides when a queue serves its newest request first: only while it keeps losing requests.
//!
//! The evidence is a cumulative sum (CUSUM) that falls by one for each served request, and rises for
//! each lost request. Occasional losses, such as closed tabs, therefore never add up.

use std::time::{Duration, Instant};

/// Under FIFO, the evidence grows while more than 25% of the requests are lost.
const FIFO_LOSS_WEIGHT: u32 = 3;
/// A wasted request has already counted as served, and has also cost another request its slot.
const WASTE_WEIGHT: u32 = 2 * FIFO_LOSS_WEIGHT;
/// Under LIFO, the evidence lasts while more than 10% of the requests are lost.
const LIFO_LOSS_WEIGHT: u32 = 9;
const REQUIRED_EVIDENCE: u32 = 30;
const MAX_EVIDENCE: u32 = 90;
/// The evidence must persist for this long, because a busy queue can collect it in a moment.
const CONFIRMATION_TIME: Duration = Duration::from_millis(500);
/// Further losses do not count until a request is served. No order helps while the backends stall.
const MAX_CONSECUTIVE_LOSSES: u32 = 5;
/// LIFO itself loses requests of a batch that FIFO would serve, so FIFO is tried again after this time.
const LIFO_PERIOD: Duration = Duration::from_secs(10);
/// Replaces [`LIFO_PERIOD`] if clients give up first, because trying FIFO then wastes backend work.
const IMPATIENT_LIFO_PERIOD: Duration = Duration::from_secs(60);

/// The way in which a queued request was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The queue was full, or the wait timed out.
    Shed,
    /// The client gave up in the queue.
    Abandoned,
    /// The client gave up after its request had reached a backend.
    Wasted,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LifoSwitch {
    state: State,
    evidence: u32,
    consecutive_losses: u32,
    /// The waiting time of the request that was served last.
    latest_wait: Duration,
    /// The number of abandoned requests minus the number of shed requests, under LIFO.
    excess_abandoned: i64,
    /// The evidence includes a request that FIFO has wasted.
    has_wasted_work: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Fifo,
    Confirming {
        since: Instant,
    },
    Lifo {
        since: Instant,
    },
}

impl LifoSwitch {
    pub(super) fn is_lifo(&self) -> bool {
        matches!(self.state, State::Lifo { .. })
    }

    pub(super) fn record_served(&mut self, now: Instant, waited: Duration) {
        self.evidence = self.evidence.saturating_sub(1);
        self.has_wasted_work &= self.evidence > 0;
        self.consecutive_losses = 0;
        self.latest_wait = waited;
        match self.state {
            State::Confirming { .. } if self.evidence < REQUIRED_EVIDENCE => {
                self.state = State::Fifo
            }
            State::Lifo { since } if self.evidence == 0 || now >= since + self.lifo_period() => {
                *self = LifoSwitch::default();
            }
            _ => {}
        }
    }

    pub(super) fn record_lost(&mut self, now: Instant, waited: Duration, loss: Loss) {
        // A request that leaves long before its turn does not show that the oldest ones are too old.
        if waited < self.latest_wait * 3 / 4 || self.consecutive_losses == MAX_CONSECUTIVE_LOSSES {
            return;
        }
        self.consecutive_losses += 1;
        let weight = if self.is_lifo() {
            LIFO_LOSS_WEIGHT
        } else if loss == Loss::Wasted {
            self.has_wasted_work = true;
            WASTE_WEIGHT
        } else {
            FIFO_LOSS_WEIGHT
        };
        self.evidence = (self.evidence + weight).min(MAX_EVIDENCE);
        match self.state {
            State::Fifo if self.evidence >= REQUIRED_EVIDENCE => {
                self.state = State::Confirming { since: now };
            }
            State::Confirming { since } if now >= since + CONFIRMATION_TIME => {
                self.state = State::Lifo { since: now };
            }
            State::Lifo { .. } => self.excess_abandoned += if loss == Loss::Shed { -1 } else { 1 },
            _ => {}
        }
    }

    fn lifo_period(&self) -> Duration {
        if self.has_wasted_work || self.excess_abandoned > 0 {
            IMPATIENT_LIFO_PERIOD
        } else {
            LIFO_PERIOD
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// A queue that serves one request per step.
    struct Model {
        switch: LifoSwitch,
        now: Instant,
        waiters: VecDeque<Instant>,
    }

    impl Model {
        fn new() -> Self {
            Model { switch: LifoSwitch::default(), now: Instant::now(), waiters: VecDeque::new() }
        }

        /// Lets each of `clients` keep one request queued. Returns the number of timeouts.
        fn run(&mut self, clients: usize, steps: u32) -> u32 {
            let mut timeouts = 0;
            for _ in 0..steps {
                self.waiters.resize(clients, self.now);
                self.now += STEP;
                while self.waiters.front().is_some_and(|since| self.now >= *since + TIMEOUT) {
                    self.waiters.pop_front();
                    self.switch.record_lost(self.now, TIMEOUT, Loss::Shed);
                    timeouts += 1;
                }
                let served = if self.switch.is_lifo() {
                    self.waiters.pop_back()
                } else {
                    self.waiters.pop_front()
                };
                if let Some(since) = served {
                    self.switch.record_served(self.now, self.now - since);
                }
            }
            timeouts
        }
    }

    #[test]
    fn batch_loses_nothing_beside_closed_tabs() {
        let (mut model, mut rng) = (Model::new(), SmallRng::seed_from_u64(1));
        for _ in 0..36_000 {
            assert_eq!(model.run(12, 1), 0);
            if rng.random_bool(0.3) {
                model.switch.record_lost(
                    model.now,
                    STEP * rng.random_range(0..12),
                    Loss::Abandoned,
                );
            }
        }
    }

    #[test]
    fn batch_loses_only_the_waiters_of_a_stall() {
        let mut model = Model::new();
        model.run(12, 50);
        model.now += 2 * TIMEOUT;
        // The twelfth client is at the backend during the stall.
        assert_eq!(model.run(12, 500), 11);
    }

    #[test]
    fn wasted_work_starts_lifo_within_twelve_requests() {
        let (mut switch, start) = (LifoSwitch::default(), Instant::now());
        for step in 0..12 {
            switch.record_served(start + STEP * step, TIMEOUT);
            switch.record_lost(start + STEP * step, TIMEOUT, Loss::Wasted);
        }
        assert!(switch.is_lifo());
    }

    #[test]
    fn fifo_is_tried_later_if_it_has_wasted_work() {
        for (loss, period) in [(Loss::Shed, LIFO_PERIOD), (Loss::Wasted, IMPATIENT_LIFO_PERIOD)] {
            let mut model = Model::new();
            while !model.switch.is_lifo() {
                model.now += STEP;
                model.switch.record_served(model.now, TIMEOUT);
                model.switch.record_lost(model.now, TIMEOUT, loss);
            }
            let started_at = model.now;
            while model.switch.is_lifo() {
                model.now += STEP;
                model.switch.record_lost(model.now, TIMEOUT, Loss::Shed);
                model.switch.record_served(model.now, Duration::ZERO);
            }
            assert_eq!(model.now - started_at, period);
        }
    }

    #[test]
    fn batch_returns_to_fifo_after_an_overload() {
        let mut model = Model::new();
        for clients in 1..70 {
            model.run(clients, 1);
        }
        assert!(model.switch.is_lifo());
        model.run(12, 150);
        assert_eq!(model.run(12, 500), 0);
    }
}
