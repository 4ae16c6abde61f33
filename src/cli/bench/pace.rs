//! When the next exchange begins.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::schedule::Schedule;
use crate::base::time;
use crate::net::PreciseTimer;

/// Asked by every connection of a thread before each exchange.
#[derive(Debug)]
pub(super) enum Pace {
    /// At once, until the run is over.
    Saturating,
    /// At planned moments, each by the first connection that is free. Who waits for the next one has
    /// the lock, the others stand in line.
    Planned(Mutex<Moments>),
}

/// The planned moments of a thread that nobody has taken yet.
#[derive(Debug)]
pub(super) struct Moments {
    start: Instant,
    schedule: Schedule,
    timer: PreciseTimer,
}

impl Pace {
    pub(super) fn planned(start: Instant, schedule: Schedule, timer: PreciseTimer) -> Pace {
        Pace::Planned(Mutex::new(Moments { start, schedule, timer }))
    }

    /// Waits for the next exchange, and returns the moment from which it is timed; `None`: that was
    /// the last one. `now` is when the connection became free.
    pub(super) async fn next(&self, now: Instant) -> Option<Instant> {
        let Pace::Planned(moments) = self else { return Some(now) };
        let mut moments = moments.lock().await;
        let Moments { start, schedule, timer } = &mut *moments;
        let moment = *start + schedule.next()?;
        let ahead = moment.saturating_duration_since(time::now());
        if ahead > Duration::ZERO && timer.sleep(ahead).await.is_err() {
            // The system has no such timer left: a little late is better than not at all.
            tokio::time::sleep_until(moment.into()).await;
        }
        Some(moment)
    }

    /// The moments until `now` that no connection was free for.
    pub(super) fn missed(self, now: Instant) -> impl Iterator<Item = Instant> {
        let moments = match self {
            Pace::Saturating => None,
            Pace::Planned(moments) => Some(moments.into_inner()),
        };
        moments.into_iter().flat_map(move |Moments { start, schedule, .. }| {
            schedule.map(move |moment| start + moment).take_while(move |moment| *moment < now)
        })
    }
}
