//! The state and metrics of automatic bans. `offenses.rs` does the counting.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::{LimitId, time};
use tidegate_limits::Limiter;
use tidegate_limits::auto_ban::SlidingLog;
use tidegate_proxy::offenses::{Offense, OffenseQueue};
use tokio::sync::mpsc::Receiver;

/// Bans beyond this rate are only logged, so that they do not displace other events.
const MAX_EVENTS_PER_MINUTE: u32 = 10;

/// The counters of all `auto_ban` entries.
pub(crate) struct AutoBans {
    pub(crate) queue: Arc<OffenseQueue>,
    /// The other end of `queue`, until the counting task takes it.
    pub(crate) offenses: Mutex<Option<Receiver<Offense>>>,
    pub(crate) counters: Mutex<HashMap<LimitId, Counter>>,
    /// The start of the current minute, and the number of bans in it.
    recent_bans: Mutex<(Instant, u32)>,
    pub(crate) issued: AtomicU64,
    pub(crate) rejected: AtomicU64,
}

/// The state of one entry.
#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) log: SlidingLog<(IpNet, u64)>,
    /// `None` on a standalone node, and if one offense causes a ban.
    pub(crate) limiter: Option<Arc<Limiter>>,
}

impl AutoBans {
    pub(crate) fn new() -> Self {
        let (queue, offenses) = OffenseQueue::open();
        AutoBans {
            queue,
            offenses: Mutex::new(Some(offenses)),
            counters: Mutex::default(),
            recent_bans: Mutex::new((time::now(), 0)),
            issued: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        }
    }

    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        let help = "Automatic bans on this node, by result: issued, or rejected at the size limit.";
        for (result, count) in [("issued", &self.issued), ("rejected", &self.rejected)] {
            out.counter(
                "tidegate_auto_bans_total",
                help,
                &[("result", result)],
                count.load(Relaxed),
            );
        }
        let help = "Responses that were not counted toward a ban, because the queue was full.";
        out.counter("tidegate_auto_ban_uncounted_total", help, &[], self.queue.dropped());
    }

    /// Counts a ban, and returns whether it is within the rate of events.
    pub(super) fn may_emit_event(&self, now: Instant) -> bool {
        let mut recent = self.recent_bans.lock();
        if now.saturating_duration_since(recent.0) >= Duration::from_secs(60) {
            *recent = (now, 0);
        }
        recent.1 += 1;
        recent.1 <= MAX_EVENTS_PER_MINUTE
    }
}
