//! Bounds the CPU time that one client can consume with forged signatures.
//!
//! The window is short because valid users may share the client's address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tidegate_limits::client_network;

const WINDOW: Duration = Duration::from_secs(1);
const MAX_FAILURES: u32 = 100;
const IPV6_PREFIX: u8 = 64;

/// Further clients are not counted until the next window.
const MAX_CLIENTS: usize = 16_384;

/// Each client's failed signature checks in the current window.
#[derive(Default)]
pub(super) struct SignatureThrottle {
    window_end: Option<Instant>,
    failures: HashMap<IpNet, u32>,
}

impl SignatureThrottle {
    pub(super) fn is_throttled(&mut self, client: IpAddr, now: Instant) -> bool {
        self.expire(now);
        let failures = self.failures.get(&client_network(client, IPV6_PREFIX));
        failures.is_some_and(|&failures| failures >= MAX_FAILURES)
    }

    pub(super) fn record_failure(&mut self, client: IpAddr, now: Instant) {
        self.expire(now);
        self.window_end.get_or_insert(now + WINDOW);
        let key = client_network(client, IPV6_PREFIX);
        if self.failures.len() < MAX_CLIENTS || self.failures.contains_key(&key) {
            *self.failures.entry(key).or_default() += 1;
        }
    }

    fn expire(&mut self, now: Instant) {
        if self.window_end.is_some_and(|end| now >= end) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn failures_throttle_only_their_network_and_only_for_one_window() {
        let [client, neighbor, other] = ["2001:db8::1", "2001:db8::2", "2001:db8:1::1"]
            .map(|address| address.parse::<IpAddr>().unwrap());
        let (mut throttle, start) = (SignatureThrottle::default(), time::now());
        for now in [start, start + WINDOW] {
            for _ in 0..MAX_FAILURES {
                assert!(!throttle.is_throttled(client, now));
                throttle.record_failure(client, now);
            }
            assert!(throttle.is_throttled(neighbor, now));
            assert!(!throttle.is_throttled(other, now));
        }
    }
}
