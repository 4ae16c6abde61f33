//! Infers the state of a UDP backend that never responds from the ICMP errors of its flows.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// Hosts commonly limit "port unreachable" errors to one per second.
pub(in crate::upstream) const REFUSED_DELAY: Duration = Duration::from_millis(1500);
/// "Host unreachable" follows neighbor discovery, which takes three seconds to fail.
pub(in crate::upstream) const UNREACHABLE_DELAY: Duration = Duration::from_secs(5);
/// The datagrams of different workers can overtake each other by this time.
const REORDERING: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(in crate::upstream) struct DeliveryWatch {
    /// How long the last error may take to recur. `None` if no error is outstanding.
    delay: Option<Duration>,
    first_sent_at: Option<Instant>,
    pub(in crate::upstream) last_icmp_error: Option<(ErrorKind, Instant)>,
    /// The period from the first refused datagram of a series to the last error of that series.
    refusals: Option<RangeInclusive<Instant>>,
}

impl DeliveryWatch {
    /// Records a failed datagram, and how long another such error could take to arrive. Later
    /// datagrams count as delivered only after that time has passed without an error.
    pub(in crate::upstream) fn record_error(&mut self, kind: ErrorKind, now: Instant) {
        let delay = match kind {
            ErrorKind::TimedOut => None,
            ErrorKind::ConnectionRefused => Some(REFUSED_DELAY),
            _ => Some(UNREACHABLE_DELAY),
        };
        (self.delay, self.first_sent_at) = (delay, None);
        // These two kinds do not come from an ICMP message.
        if !matches!(kind, ErrorKind::TimedOut | ErrorKind::Other) {
            self.last_icmp_error = Some((kind, now));
        }
    }

    /// Records that the backend has refused a datagram from `sent_at`.
    pub(in crate::upstream) fn record_refusal(&mut self, sent_at: Instant, now: Instant) {
        let mut start = sent_at.checked_sub(REORDERING).unwrap_or(sent_at);
        if let Some(earlier) = &self.refusals
            && now < *earlier.end() + UNREACHABLE_DELAY
        {
            start = start.min(*earlier.start());
        }
        self.refusals = Some(start..=now);
    }

    /// Whether the backend was refusing datagrams at `sent_at`.
    pub(in crate::upstream) fn was_refusing(&self, sent_at: Instant) -> bool {
        self.refusals.as_ref().is_some_and(|period| period.contains(&sent_at))
    }

    /// Records a sent datagram. Returns `true`, once, when the first datagram after the last error
    /// has gone without a new error for long enough to count as delivered.
    pub(in crate::upstream) fn record_send(&mut self, now: Instant) -> bool {
        let first_sent_at = *self.first_sent_at.get_or_insert(now);
        self.delay.take_if(|delay| now >= first_sent_at + *delay).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_cover_the_datagrams_between_the_errors_of_one_series() {
        let (mut watch, start) = (DeliveryWatch::default(), tidegate_base::common::time::now());
        let at = |ms| start + Duration::from_millis(ms);
        watch.record_refusal(at(100), at(150));
        assert_eq!([50, 120, 200].map(|ms| watch.was_refusing(at(ms))), [false, true, false]);
        watch.record_refusal(at(2000), at(2050));
        assert!(watch.was_refusing(at(1700)));
        watch.record_refusal(at(60_000), at(60_050));
        assert!(!watch.was_refusing(at(59_700)));
    }

    #[test]
    fn datagram_counts_as_delivered_once_its_error_is_overdue() {
        let (mut watch, start) = (DeliveryWatch::default(), tidegate_base::common::time::now());
        for (kind, expected) in
            [(ErrorKind::ConnectionRefused, 62), (ErrorKind::HostUnreachable, 65)]
        {
            watch.record_error(kind, start);
            let delivered =
                (60..70).filter(|second| watch.record_send(start + Duration::from_secs(*second)));
            assert_eq!(Vec::from_iter(delivered), [expected]);
        }
    }
}
