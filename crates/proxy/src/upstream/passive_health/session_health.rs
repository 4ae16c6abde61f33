//! The link between sessions and backend health. A backend that goes down or is drained can have
//! its open sessions cut, and one that closes sessions without sending data counts as failing.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum number of clients that [`SilentCloses`] tracks. Further clients are not counted.
const MAX_CLIENTS: usize = 1024;

/// The reason that the open sessions of a backend are cut (closed by force).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutReason {
    /// The backend went down.
    Down,
    /// An operator drained the backend with `--cut`.
    Drained,
}

/// The time and reason of the last cut of a backend's sessions. Sessions need no state for this,
/// because they compare it with their start time.
#[derive(Debug)]
pub(in crate::upstream) struct LastCut {
    origin: Instant,
    /// Microseconds since `origin`, shifted left by one, with the reason in bit 0. Zero means
    /// never.
    packed: AtomicU64,
}

impl LastCut {
    /// `now` is when the backend was added.
    pub(in crate::upstream) fn new(now: Instant) -> Self {
        LastCut { origin: now, packed: AtomicU64::new(0) }
    }

    /// Records that all sessions started up to `now` must be closed by force. The time and `reason`
    /// are packed into one atomic, and 1 is added to the time so that zero can mean "never".
    pub(in crate::upstream) fn record(&self, reason: CutReason, now: Instant) {
        let packed = ((self.micros_since_origin(now) + 1) << 1) | reason as u64;
        self.packed.store(packed, Ordering::SeqCst);
    }

    /// Returns the reason for the last forced close, if it applies to a session that started at
    /// `started_at`. `packed` contains the time in its upper bits and the reason in bit 0.
    pub(in crate::upstream) fn reason_since(
        &self,
        started_at: impl FnOnce() -> Instant,
    ) -> Option<CutReason> {
        let packed = self.packed.load(Ordering::Relaxed);
        if packed == 0 || self.micros_since_origin(started_at()) >= packed >> 1 {
            return None;
        }
        Some(if packed & 1 == 0 { CutReason::Down } else { CutReason::Drained })
    }

    /// Time since the backend was added.
    pub(in crate::upstream) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.origin)
    }

    fn micros_since_origin(&self, at: Instant) -> u64 {
        self.age(at).as_micros() as u64
    }
}

/// The clients whose sessions the backend has closed immediately and without data, since it last
/// responded to any client. Each counts once, so that a port scan or a single rejected client
/// cannot eject the backend.
#[derive(Debug, Default)]
pub(in crate::upstream) struct SilentCloses {
    has_clients: AtomicBool,
    clients: Mutex<Vec<u64>>,
}

impl SilentCloses {
    /// Records that the backend closed a session of `client` without sending data. Returns the
    /// number of distinct clients so far, or `None` if this client is already counted or the list
    /// is full.
    pub(in crate::upstream) fn add(&self, client: IpAddr) -> Option<u32> {
        let client = client_key(client);
        let mut clients = self.clients.lock();
        if clients.len() >= MAX_CLIENTS || clients.contains(&client) {
            return None;
        }
        clients.push(client);
        self.has_clients.store(true, Ordering::Relaxed);
        Some(clients.len() as u32)
    }

    /// Resets the list after the backend has responded, and returns whether it had clients. Costs one
    /// read if the list is empty.
    pub(in crate::upstream) fn clear(&self) -> bool {
        let had_clients = self.has_clients.load(Ordering::Relaxed);
        if had_clients {
            self.has_clients.store(false, Ordering::Relaxed);
            self.clients.lock().clear();
        }
        had_clients
    }
}

/// Identifies a client by its IPv4 address, or by the /64 prefix of its IPv6 address, because
/// the client controls the other bits.
fn client_key(client: IpAddr) -> u64 {
    match client.to_canonical() {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cut closes a backend's sessions by force. The sessions here start at 0, 5 and 15 ms.
    #[test]
    fn cut_applies_to_earlier_sessions_and_reports_its_reason() {
        let origin = tidegate_base::common::time::now();
        let at = |ms| origin + Duration::from_millis(ms);
        let last_cut = LastCut::new(origin);
        let reasons = |last_cut: &LastCut| {
            [0, 5, 15].map(|started_at| last_cut.reason_since(|| at(started_at)))
        };
        assert_eq!(reasons(&last_cut), [None; 3]);
        last_cut.record(CutReason::Drained, at(10));
        assert_eq!(reasons(&last_cut), [Some(CutReason::Drained), Some(CutReason::Drained), None]);
        last_cut.record(CutReason::Down, at(20));
        assert_eq!(reasons(&last_cut), [Some(CutReason::Down); 3]);
        assert_eq!(last_cut.reason_since(|| at(21)), None, "the session started after the cut");
        // A cut at the origin is distinguishable from no cut.
        let last_cut = LastCut::new(origin);
        last_cut.record(CutReason::Down, origin);
        assert_eq!(last_cut.reason_since(|| origin), Some(CutReason::Down));
    }

    #[test]
    fn client_counts_once_until_cleared() {
        let closes = SilentCloses::default();
        let client = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(closes.add(client("192.0.2.1")), Some(1));
        assert_eq!(closes.add(client("192.0.2.1")), None);
        assert_eq!(
            closes.add(client("::ffff:192.0.2.1")),
            None,
            "an IPv4-mapped address is the same client"
        );
        assert_eq!(closes.add(client("2001:db8::1")), Some(2));
        assert_eq!(closes.add(client("2001:db8::2")), None, "a /64 counts as one client");
        assert_eq!(closes.add(client("2001:db8:0:1::2")), Some(3));
        closes.clear();
        assert_eq!(closes.add(client("192.0.2.1")), Some(1));
    }

    #[test]
    fn tracked_clients_are_bounded() {
        let closes = SilentCloses::default();
        let counted = (0..5000_u32).filter(|ip| closes.add(IpAddr::V4((*ip).into())).is_some());
        assert_eq!(counted.count(), MAX_CLIENTS);
    }
}
