//! Records rejected requests with the limit that rejected them.

use std::time::Instant;

use super::{MAX_REQUEST_LIMITS, RequestKeys, RequestLimits};
use crate::LimitSubject;
use crate::limiter::table::TableKey;

/// The shadow limits that would have rejected a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShadowRejections(u8);

const _: () = assert!(MAX_REQUEST_LIMITS <= u8::BITS as usize);

impl ShadowRejections {
    pub(super) fn add(&mut self, limit: usize) {
        self.0 |= 1 << limit;
    }

    /// The limits, as indexes for [`RequestLimits::get`].
    pub fn limits(self) -> impl Iterator<Item = usize> {
        (0..MAX_REQUEST_LIMITS).filter(move |limit| self.0 & (1 << limit) != 0)
    }

    /// Whether no shadow limit would have rejected the request.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl RequestLimits {
    /// Records that `limit` rejected a request from `client`. `header` looks up a header's value by
    /// its lowercase name. The header may have been changed or removed since the keys were
    /// computed.
    pub fn record_rejection<'h>(
        &self,
        limit: usize,
        keys: &RequestKeys,
        client: LimitSubject<'_>,
        header: impl Fn(&str) -> Option<&'h [u8]>,
        now: Instant,
    ) {
        let plan = keys.plans[limit];
        let (limit, Some(key)) = (self.get(limit), keys.hashes[limit]) else { return };
        let limiter = limit.limiter_in_plan(key, plan);
        let is_client_key = || limiter.key(client).map(|key| TableKey::new(key.0)) == Some(key);
        match &limit.plan().header {
            Some(name) if !is_client_key() => {
                let value = header(name).filter(|value| limit.key_of_value(value) == key);
                limiter.record_rejected_value(key, (&**name, value), now);
            }
            _ => limiter.record_refusal(client, now),
        }
    }
}
