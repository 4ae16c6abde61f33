//! The node's own connections to backends that do not respond to a forwarded SYN.
//!
//! A client can make every backend ignore its SYN, for example with a low TTL, and with
//! `preserve_client_ip` the response may bypass this node. Such timeouts must not eject a backend.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::edge::{ConnectCheck, Kernel};

/// A connection attempt that is still pending after this time is replaced.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
/// Maximum number of backends that are tracked, which bounds the file descriptors.
const MAX_WITNESSES: usize = 256;

/// At most one connection attempt for each backend.
#[derive(Default)]
pub(super) struct Witnesses(HashMap<SocketAddr, Witness>);

struct Witness {
    attempt: Option<(ConnectCheck, Instant)>,
    reached_at: Option<Instant>,
    requested_at: Instant,
}

impl Witnesses {
    /// Tries to reach `backend`, unless that has succeeded `since` a SYN was sent to it. Repeat the
    /// call for as long as the result is needed. Returns `false` if too many backends are tracked.
    pub(super) fn request(
        &mut self,
        kernel: &dyn Kernel,
        backend: SocketAddr,
        since: Instant,
        now: Instant,
    ) -> bool {
        if self.0.len() >= MAX_WITNESSES && !self.0.contains_key(&backend) {
            return false;
        }
        let witness = self.0.entry(backend).or_insert(Witness {
            attempt: None,
            reached_at: None,
            requested_at: now,
        });
        witness.requested_at = now;
        if witness.attempt.is_none()
            && witness.reached_at.is_none_or(|reached_at| reached_at < since)
        {
            witness.attempt = Some((kernel.start_connect(backend), now));
        }
        true
    }

    /// Closes the attempts that have succeeded or expired.
    pub(super) fn update(&mut self, now: Instant) {
        self.0.retain(|_, witness| {
            if witness.attempt.take_if(|(is_connected, _)| is_connected()).is_some() {
                witness.reached_at = Some(now);
            }
            witness.attempt.take_if(|(_, started_at)| now >= *started_at + ATTEMPT_TIME);
            now < witness.requested_at + ATTEMPT_TIME
        });
    }

    pub(super) fn has_reached(&self, backend: SocketAddr, since: Instant) -> bool {
        self.0.get(&backend).and_then(|witness| witness.reached_at).is_some_and(|at| at >= since)
    }
}
