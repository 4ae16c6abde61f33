//! Decides when to renew a certificate and when to retry after a failure. All times are Unix
//! milliseconds.

use std::time::Duration;

use rand::{Rng, RngExt as _};
use tidegate_base::common::text::printable;
use tidegate_net::tls::CertInfo;

use crate::order::{Failure, FailureKind, RenewalWindow};
use crate::record::{Backoff, Record, Renewal};
use crate::status::RenewalSource;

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
/// Maximum time to keep a certificate that had expired when it arrived. It stays below five
/// certificates per week, the limit of Let's Encrypt.
const MAX_EXPIRED_AGE: u64 = 2 * DAY;
/// Clocks that differ by at most this much count as equal.
pub const CLOCK_TOLERANCE_MS: u64 = 10 * SECOND;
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
    /// The validity period of the certificate that `info` describes.
    pub fn of(info: &CertInfo) -> Validity {
        Validity { not_before_ms: info.not_before_ms, not_after_ms: info.not_after_ms }
    }

    pub(crate) fn lifetime(self) -> u64 {
        self.not_after_ms.saturating_sub(self.not_before_ms)
    }

    /// The start of the last third of the lifetime.
    pub fn default_renewal_ms(self) -> u64 {
        self.not_after_ms - self.lifetime() / 3
    }

    /// The longest delay between attempts, in milliseconds. It allows about four attempts in the
    /// last third of the lifetime, even for a short-lived certificate.
    pub fn max_retry_delay(self) -> u64 {
        (self.lifetime() / 12).max(2 * SECOND)
    }

    /// The longest time between requests for renewal information, in milliseconds. Each request
    /// also reads the CA's clock, so a node with a slow clock still renews in time.
    pub(crate) fn max_check_interval(self) -> u64 {
        (2 * self.max_retry_delay()).min(DAY)
    }
}

/// Returns the CA's time `ca_ms` if the local time `now_ms` differs from it by more than the
/// tolerance, and otherwise `now_ms`. The CA's time is ignored if it is more than a minute before
/// the start of the certificate that the CA has issued.
pub fn corrected_time(now_ms: u64, ca_ms: Option<u64>, validity: Validity) -> u64 {
    let plausible = ca_ms.filter(|ca_ms| ca_ms + MINUTE >= validity.not_before_ms);
    plausible.filter(|ca_ms| ca_ms.abs_diff(now_ms) > CLOCK_TOLERANCE_MS).unwrap_or(now_ms)
}

/// Returns when to renew the certificate of `record`, and why then.
pub(crate) fn renewal_time(
    record: &Record,
    validity: Validity,
    now_ms: u64,
) -> (u64, RenewalSource) {
    if record.is_renewal_requested {
        return (record.updated_ms.min(now_ms), RenewalSource::Operator);
    }
    let (lifetime, obtained_ms) = (validity.lifetime(), obtained_time(record, validity, now_ms));
    let default_ms = validity.default_renewal_ms();
    let (time, source) = match record.renewal.and_then(|renewal| renewal.renew_at_ms) {
        // A window that ends too late must not let the certificate expire.
        Some(time) => (time.min(validity.not_after_ms - lifetime / 10), RenewalSource::Ca),
        None => (default_ms, RenewalSource::Lifetime),
    };
    // A minimum age prevents a loop of orders if every new certificate is already due.
    let base = (lifetime / 100).clamp(5 * SECOND, HOUR);
    // `usable` is two thirds of the validity that was left when the certificate arrived.
    let min_age = match validity.not_after_ms.saturating_sub(obtained_ms) / 3 * 2 {
        // The certificate arrived expired or nearly so.
        usable if usable < base => (lifetime / 3 * 2).clamp(base, MAX_EXPIRED_AGE),
        // The certificate arrived in the last third of its lifetime.
        usable if obtained_ms >= default_ms => usable,
        // The minimum age doubles with each consecutive early renewal.
        usable => (base << record.early_renewals.min(20)).min(lifetime / 2).min(usable),
    };
    (time.max(obtained_ms.saturating_add(min_age)), source)
}

/// When the certificate was obtained. A stored time in the future came from a wrong clock.
fn obtained_time(record: &Record, validity: Validity, now_ms: u64) -> u64 {
    let is_future = record.generation > now_ms.saturating_add(CLOCK_TOLERANCE_MS);
    if is_future { validity.not_before_ms } else { record.generation }
}

/// Returns the number of consecutive early renewals if the certificate of `record` is replaced at
/// `now_ms`. A renewal is early if the certificate was used for less than a quarter of its
/// lifetime. Any other renewal, or one that an operator requested, resets the count.
pub fn count_early_renewals(record: &Record, validity: Option<Validity>, now_ms: u64) -> u32 {
    let age = |validity| now_ms.saturating_sub(obtained_time(record, validity, now_ms));
    let is_early = validity.is_some_and(|validity| age(validity) < validity.lifetime() / 4);
    if is_early && !record.is_renewal_requested {
        record.early_renewals.saturating_add(1)
    } else {
        0
    }
}

/// Returns how long a queue of a CA waits after `failure`, given the number of names that are
/// waiting for a `Retry-After`. Responses do not say whether a limit applies to one name or to the
/// account, so the pause starts short and grows with the evidence.
pub fn directory_pause(failure: &Failure, limited_names: usize) -> Option<u64> {
    // The maximum starts at 10 s, and doubles for every eight limited names.
    let max = ((10 * SECOND) << (limited_names / 8).min(10)).min(15 * MINUTE);
    let applies = matches!(failure.kind, FailureKind::Unavailable | FailureKind::RateLimited);
    applies.then(|| failure.retry_after.map_or(0, millis).clamp(SECOND, max))
}

/// Moves a stored backoff so that it starts at `start_ms`, and caps its delays at the longest that
/// `back_off` could choose for `validity`. The message is left out.
pub(crate) fn bounded(backoff: &Backoff, start_ms: u64, validity: Option<Validity>) -> Backoff {
    let retry_after = backoff.not_before_ms.saturating_sub(backoff.at_ms).min(MAX_RETRY_AFTER);
    let longest = SLOW_DELAYS[SLOW_DELAYS.len() - 1];
    let max = validity.map_or(longest, |v| v.max_retry_delay().min(longest)).max(retry_after);
    // The extra quarter allows for jitter.
    let delay = backoff.retry_at_ms.saturating_sub(backoff.at_ms).min(max + max / 4);
    Backoff {
        message: String::new(),
        at_ms: start_ms,
        retry_at_ms: start_ms.saturating_add(delay),
        not_before_ms: start_ms.saturating_add(retry_after),
        ..*backoff
    }
}

/// Returns when to retry. Settings that have changed since the failure are tried immediately,
/// unless the CA has sent `Retry-After`.
pub(crate) fn retry_time(backoff: &Backoff, settings: Settings) -> u64 {
    // Without the time check, nodes with different settings would retry in turn without a pause.
    if settings.hash != backoff.settings && settings.since_ms > backoff.at_ms {
        backoff.not_before_ms
    } else {
        backoff.retry_at_ms
    }
}

/// Returns `failure` as it applies to the whole cluster. An error page may concern only one node, so
/// it delays the peers only if all have failed too. Their failures may be brief, so even then its
/// `Retry-After` leaves time for further attempts.
pub fn cluster_failure(
    failure: &Failure,
    have_all_peers_failed: bool,
    validity: Option<Validity>,
) -> Failure {
    let failure = failure.clone();
    if !failure.is_error_page {
        failure
    } else if have_all_peers_failed {
        let max = Duration::from_millis(validity.map_or(HOUR, |v| v.max_retry_delay().min(HOUR)));
        Failure { retry_after: failure.retry_after.map(|delay| delay.min(max)), ..failure }
    } else if failure.kind == FailureKind::RateLimited {
        Failure { kind: FailureKind::Unavailable, retry_after: None, ..failure }
    } else {
        Failure { retry_after: None, ..failure }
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
    let streak = match previous {
        Some(previous) if previous.kind == failure.kind => previous.streak,
        _ => 0,
    };
    let doubling = |first: u64, max: u64| (first << streak.min(20)).min(max);
    let mut slow_count = previous.map_or(0, |backoff| backoff.slow_count);
    let mut delay = match failure.kind {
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
    // Leave time for further attempts before the current certificate expires.
    if let Some(validity) = validity
        && now_ms < validity.not_after_ms
    {
        delay = delay.min(validity.max_retry_delay());
    }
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
    let short = validity.max_retry_delay();
    let (renew_at_ms, interval) = match response {
        Ok(Some(window)) if window.start_ms < window.end_ms => {
            let range = window.start_ms..window.end_ms;
            // Choosing again at every check would favor early times.
            let time = previous.filter(|time| range.contains(time));
            let time = time.unwrap_or_else(|| rng.random_range(range));
            (Some(time), millis(window.retry_after).clamp(MINUTE.min(short), DAY))
        }
        // The CA provides no renewal information.
        Ok(None) => (None, DAY),
        // The window is empty and therefore invalid, so the previous time stays.
        Ok(Some(_)) => (previous, HOUR.min(short)),
        Err(failure) => {
            let retry_after = failure.retry_after.map_or(0, millis).min(DAY);
            (previous, HOUR.min(short).max(retry_after))
        }
    };
    Renewal { renew_at_ms, check_at_ms: now_ms + interval.min(validity.max_check_interval()) }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
