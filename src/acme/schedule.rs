//! Decides when to renew a certificate and when to retry after a failure. All times are Unix
//! milliseconds.

use std::time::Duration;

use rand::{Rng, RngExt as _};

use super::order::{Failure, FailureKind, RenewalWindow};
use super::record::{Backoff, Record, Renewal};
use super::status::RenewalSource;
use crate::base::text::printable;

const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// Delays after failures that count against a CA's limits. With two challenge types per attempt,
/// they stay within the five failed validations per hour that Let's Encrypt allows.
const SLOW_DELAYS: [u64; 7] =
    [2 * MINUTE, 15 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 4 * HOUR, 6 * HOUR];
/// Maximum delay while the CA is unavailable. With jitter, it is one minute.
const MAX_OUTAGE_DELAY: u64 = 48 * SECOND;
/// A longer `Retry-After` is treated as a mistake. The longest known limits last a week.
const MAX_RETRY_AFTER: u64 = 7 * DAY;
/// Maximum length of a stored error.
const MAX_MESSAGE_CHARS: usize = 1000;

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start.
    pub not_before_ms: u64,
    /// The end.
    pub not_after_ms: u64,
}

/// The settings with which this node manages a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A hash of the issuer's settings.
    pub hash: u64,
    /// When this process started to use them.
    pub since_ms: u64,
}

impl Validity {
    fn lifetime(self) -> u64 {
        self.not_after_ms.saturating_sub(self.not_before_ms)
    }
}

/// Returns when to renew the certificate of `record`, and why then.
pub(super) fn renewal_time(record: &Record, validity: Validity) -> (u64, RenewalSource) {
    if record.is_renewal_requested {
        return (record.updated_ms, RenewalSource::Operator);
    }
    let lifetime = validity.lifetime();
    let (time, source) = match record.renewal.and_then(|renewal| renewal.renew_at_ms) {
        // A window that ends too late must not let the certificate expire.
        Some(time) => (time.min(validity.not_after_ms - lifetime / 10), RenewalSource::Ca),
        None => (validity.not_after_ms - lifetime / 3, RenewalSource::Lifetime),
    };
    // Prevents a loop of orders if every new certificate is already due.
    let min_age = (lifetime / 100).clamp(5 * SECOND, HOUR) << record.early_renewals.min(20);
    (time.max(record.generation.saturating_add(min_age.min(lifetime / 2))), source)
}

/// Returns `early_renewals` for the certificate that replaces that of `record` at `now_ms`.
pub fn count_early_renewals(record: &Record, validity: Option<Validity>, now_ms: u64) -> u32 {
    let age = now_ms.saturating_sub(record.generation);
    let is_early = validity.is_some_and(|validity| age < validity.lifetime() / 4);
    if is_early && !record.is_renewal_requested {
        record.early_renewals.saturating_add(1)
    } else {
        0
    }
}

/// Returns how long all names of a CA wait after `failure`, given the number of names that are
/// waiting for a `Retry-After`. Responses do not say whether a limit applies to one name or to the
/// account, so the pause starts short and grows with the evidence.
pub fn directory_pause(failure: &Failure, limited_names: usize) -> Option<u64> {
    let max = ((10 * SECOND) << (limited_names / 8).min(10)).min(15 * MINUTE);
    let applies = matches!(failure.kind, FailureKind::Unavailable | FailureKind::RateLimited);
    applies.then(|| failure.retry_after.map_or(0, millis).clamp(SECOND, max))
}

/// Returns when to retry. Settings that have changed since the failure are tried immediately,
/// unless the CA has sent `Retry-After`.
pub(super) fn retry_time(backoff: &Backoff, settings: Settings) -> u64 {
    // Without the time check, nodes with different settings would retry in turn without a pause.
    if settings.hash != backoff.settings && settings.since_ms > backoff.at_ms {
        backoff.not_before_ms
    } else {
        backoff.retry_at_ms
    }
}

/// Returns the backoff after `failure`. `validity` describes the current certificate, if any.
pub fn back_off(
    previous: Option<&Backoff>,
    failure: &Failure,
    (validity, settings): (Option<Validity>, Settings),
    now_ms: u64,
    rng: &mut impl Rng,
) -> Backoff {
    let streak = previous.filter(|b| b.kind == failure.kind).map_or(0, |b| b.streak);
    let doubling = |first: u64, max: u64| (first << streak.min(20)).min(max);
    let mut slow_count = previous.map_or(0, |backoff| backoff.slow_count);
    let delay = match failure.kind {
        FailureKind::Unavailable => doubling(2 * SECOND, MAX_OUTAGE_DELAY),
        FailureKind::RateLimited if failure.retry_after.is_some() => doubling(SECOND, HOUR),
        FailureKind::Local | FailureKind::AccountInvalid | FailureKind::Superseded => {
            doubling(5 * SECOND, HOUR)
        }
        FailureKind::Validation | FailureKind::Rejected | FailureKind::RateLimited => {
            slow_count = slow_count.saturating_add(1);
            SLOW_DELAYS[(slow_count as usize).min(SLOW_DELAYS.len()) - 1]
        }
    };
    // A short-lived certificate needs several attempts in the last third of its lifetime.
    let unexpired = validity.filter(|validity| now_ms < validity.not_after_ms);
    let delay = unexpired.map_or(delay, |v| delay.min((v.lifetime() / 12).max(2 * SECOND)));
    let retry_after = failure.retry_after.map_or(0, millis).min(MAX_RETRY_AFTER);
    let jitter = rng.random_range(0..=delay.max(retry_after.min(HOUR)) / 4);
    Backoff {
        kind: failure.kind,
        message: printable(&failure.message, MAX_MESSAGE_CHARS),
        count: previous.map_or(0, |backoff| backoff.count).saturating_add(1),
        streak: streak.saturating_add(1),
        slow_count,
        at_ms: now_ms,
        retry_at_ms: now_ms + delay.max(retry_after) + jitter,
        not_before_ms: now_ms + retry_after,
        settings: settings.hash,
    }
}

/// Applies the result of a request for renewal information (RFC 9773, sections 4.2 and 4.3).
pub fn update_renewal(
    previous: Option<Renewal>,
    response: &Result<Option<RenewalWindow>, Failure>,
    validity: Validity,
    now_ms: u64,
    rng: &mut impl Rng,
) -> Renewal {
    let previous = previous.and_then(|renewal| renewal.renew_at_ms);
    let short = (validity.lifetime() / 12).max(2 * SECOND);
    let (renew_at_ms, interval) = match response {
        Ok(Some(window)) if window.start_ms < window.end_ms => {
            let range = window.start_ms..window.end_ms;
            // Choosing again at every check would favor early times.
            let time = previous.filter(|time| range.contains(time));
            let time = time.unwrap_or_else(|| rng.random_range(range));
            (Some(time), millis(window.retry_after).clamp(MINUTE.min(short), DAY))
        }
        Ok(None) => (None, DAY),
        Ok(Some(_)) => (previous, HOUR.min(short)),
        Err(failure) => {
            let retry_after = failure.retry_after.map_or(0, millis).min(DAY);
            (previous, HOUR.min(short).max(retry_after))
        }
    };
    Renewal { renew_at_ms, check_at_ms: now_ms + interval }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
