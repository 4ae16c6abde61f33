//! The link between sessions and backend health. A backend that goes down or is drained can have
//! its open sessions cut, and one that closes sessions without sending data counts as failing.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum number of clients that [`SilentEnds`] tracks. Further clients are not counted.
const MOST_CLIENTS: usize = 1024;

/// Why the open sessions of a backend are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutReason {
    /// It went down.
    Down,
    /// An operator drained it with `--cut`.
    Drained,
}

/// When and why the sessions of a backend were last cut. Sessions need no state for this, because
/// they compare it with their start time.
#[derive(Debug)]
pub(super) struct Cuts {
    origin: Instant,
    /// Microseconds since `origin`, shifted left by one, with the reason in bit 0. Zero means
    /// never.
    last: AtomicU64,
}

impl Cuts {
    /// `now` is when the backend was added.
    pub(super) fn new(now: Instant) -> Self {
        Cuts { origin: now, last: AtomicU64::new(0) }
    }

    /// Cuts every session that holds a lease at `now`.
    pub(super) fn cut(&self, reason: CutReason, now: Instant) {
        let last = ((self.micros(now) + 1) << 1) | reason as u64;
        self.last.store(last, Ordering::SeqCst);
    }

    /// Why a session that took its lease at `began` was cut. Costs one read if there was no cut.
    pub(super) fn since(&self, began: impl FnOnce() -> Instant) -> Option<CutReason> {
        let last = self.last.load(Ordering::Relaxed);
        if last == 0 || self.micros(began()) >= last >> 1 {
            return None;
        }
        Some(if last & 1 == 0 { CutReason::Down } else { CutReason::Drained })
    }

    /// Time since the backend was added.
    pub(super) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.origin)
    }

    fn micros(&self, at: Instant) -> u64 {
        self.age(at).as_micros() as u64
    }
}

/// The clients whose sessions the backend has closed immediately and without data, since it last
/// responded to any client. Each counts once, so that a port scan or a single rejected client
/// cannot eject the backend.
#[derive(Debug, Default)]
pub(super) struct SilentEnds {
    any: AtomicBool,
    clients: Mutex<Vec<u64>>,
}

impl SilentEnds {
    /// Adds `client` and returns the new total, or `None` if it was not added.
    pub(super) fn add(&self, client: IpAddr) -> Option<u32> {
        let client = client_key(client);
        let mut clients = self.clients.lock();
        if clients.len() >= MOST_CLIENTS || clients.contains(&client) {
            return None;
        }
        clients.push(client);
        self.any.store(true, Ordering::Relaxed);
        Some(clients.len() as u32)
    }

    /// Resets the list after the backend has responded. Costs one read if the list is empty.
    pub(super) fn clear(&self) {
        if self.any.load(Ordering::Relaxed) {
            self.any.store(false, Ordering::Relaxed);
            self.clients.lock().clear();
        }
    }
}

/// An IPv4 address, or the /64 prefix of an IPv6 address, whose other bits the client controls.
fn client_key(client: IpAddr) -> u64 {
    match client.to_canonical() {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_is_for_the_sessions_before_it_and_says_why() {
        let origin = crate::base::time::now();
        let at = |ms| origin + Duration::from_millis(ms);
        let cuts = Cuts::new(origin);
        let found = |cuts: &Cuts| [0, 5, 15].map(|began| cuts.since(|| at(began)));
        assert_eq!(found(&cuts), [None; 3]);
        cuts.cut(CutReason::Drained, at(10));
        assert_eq!(found(&cuts), [Some(CutReason::Drained), Some(CutReason::Drained), None]);
        cuts.cut(CutReason::Down, at(20));
        assert_eq!(found(&cuts), [Some(CutReason::Down); 3]);
        assert_eq!(cuts.since(|| at(21)), None, "it began afterwards");
        // A cut at the origin is distinguishable from no cut.
        let cuts = Cuts::new(origin);
        cuts.cut(CutReason::Down, origin);
        assert_eq!(cuts.since(|| origin), Some(CutReason::Down));
    }

    #[test]
    fn a_client_counts_once_until_somebody_is_answered() {
        let ends = SilentEnds::default();
        let client = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(ends.add(client("192.0.2.1")), Some(1));
        assert_eq!(ends.add(client("192.0.2.1")), None);
        assert_eq!(ends.add(client("::ffff:192.0.2.1")), None, "the same one");
        assert_eq!(ends.add(client("2001:db8::1")), Some(2));
        assert_eq!(ends.add(client("2001:db8::2")), None, "one client has all of these");
        assert_eq!(ends.add(client("2001:db8:0:1::2")), Some(3));
        ends.clear();
        assert_eq!(ends.add(client("192.0.2.1")), Some(1));
    }

    #[test]
    fn a_flood_of_clients_has_a_bound() {
        let ends = SilentEnds::default();
        let counted = (0..5000_u32).filter(|ip| ends.add(IpAddr::V4((*ip).into())).is_some());
        assert_eq!(counted.count(), MOST_CLIENTS);
    }
}
