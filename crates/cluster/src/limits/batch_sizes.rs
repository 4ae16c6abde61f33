//! The bounds on a batch, which its holder and the key's owner both apply.

use std::time::Duration;

use tidegate_limits::limiter::meter::Meter;

/// A node may spend its batch for this long after it has sent a claim that the owner accepted.
pub(super) const BATCH_TTL: Duration = Duration::from_millis(1500);
/// A smaller batch would save no query.
const MIN_BATCH: u16 = 2;
/// The part of a quota that the failure of one node may lose or hand out again. The documented
/// bounds of 5% and 3% also cover the requests in flight.
const MAX_SHARE_AT_RISK: f64 = 0.02;

/// How many tokens of a key one node may have in its batch, or have used without a peer knowing.
pub(super) fn max_tokens_at_risk(meter: &Meter) -> u16 {
    (meter.burst() * MAX_SHARE_AT_RISK) as u16
}

/// The largest batch of a key with `free` tokens, or 0 if it gets none. The batches of all `nodes`
/// take at most half of those tokens, so they shrink as the bucket empties.
pub(super) fn max_batch(meter: &Meter, free: f64, nodes: usize) -> u16 {
    let size = max_tokens_at_risk(meter).min((free / 2.0 / nodes as f64) as u16);
    if size >= MIN_BATCH { size } else { 0 }
}
