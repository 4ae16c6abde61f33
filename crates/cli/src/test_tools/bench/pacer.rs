//! Decides when the next exchange starts.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_net::PreciseTimer;
use tokio::sync::Mutex;

use super::schedule::Schedule;

/// The pacing shared by all connections of a thread.
#[derive(Debug)]
pub(super) enum Pacer {
    /// Closed loop: each exchange starts as soon as the previous one ends.
    ClosedLoop,
    /// Open loop: the first free connection takes each scheduled start. It holds the lock while it
    /// waits, and the others queue behind it.
    Scheduled(Mutex<OpenLoop>),
}

/// The remaining scheduled starts of a thread.
#[derive(Debug)]
pub(super) struct OpenLoop {
    start: Instant,
    schedule: Schedule,
    timer: PreciseTimer,
}

impl Pacer {
    pub(super) fn scheduled(start: Instant, schedule: Schedule, timer: PreciseTimer) -> Pacer {
        Pacer::Scheduled(Mutex::new(OpenLoop { start, schedule, timer }))
    }

    /// Waits for the next start and returns the instant from which to measure latency, or `None`
    /// after the last one. `now` is when the connection became free.
    pub(super) async fn wait_for_next_start(&self, now: Instant) -> Option<Instant> {
        let Pacer::Scheduled(open_loop) = self else { return Some(now) };
        let mut open_loop = open_loop.lock().await;
        let OpenLoop { start, schedule, timer } = &mut *open_loop;
        let scheduled_at = *start + schedule.next()?;
        let delay = scheduled_at.saturating_duration_since(time::now());
        if delay > Duration::ZERO && timer.sleep(delay).await.is_err() {
            // Fall back to the runtime's coarser timer.
            tokio::time::sleep_until(scheduled_at.into()).await;
        }
        Some(scheduled_at)
    }

    /// The scheduled starts before `now` for which no connection was free.
    pub(super) fn missed_starts(self, now: Instant) -> impl Iterator<Item = Instant> {
        let open_loop = match self {
            Pacer::ClosedLoop => None,
            Pacer::Scheduled(open_loop) => Some(open_loop.into_inner()),
        };
        open_loop.into_iter().flat_map(move |OpenLoop { start, schedule, .. }| {
            schedule.map(move |due| start + due).take_while(move |due| *due < now)
        })
    }
}
