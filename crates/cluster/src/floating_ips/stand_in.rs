//! Sends the heartbeats from another thread while the gossip thread is busy or blocked.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use super::shared::{FloatingIps, GossipSocket};
use crate::wire::Kind;

/// An idle gossip thread runs at least once per heartbeat interval.
const BUSY_THRESHOLD: Duration = Duration::from_millis(60);
/// A gossip thread that is busy for longer is stuck, and the node must lose its addresses.
const MAX_BUSY_TIME: Duration = Duration::from_secs(60);

/// Takes the gossip socket back when it is dropped.
pub(crate) struct SocketLoan<'a>(&'a FloatingIps);

impl FloatingIps {
    /// Lends the socket for one run of the agent. `busy_for` returns the time since the agent last
    /// sent its queued datagrams.
    pub(crate) fn lend_socket(
        &self,
        socket: &UdpSocket,
        busy_for: impl Fn() -> Duration + Send + 'static,
    ) -> io::Result<SocketLoan<'_>> {
        let (socket, is_ipv6) = (socket.try_clone()?, socket.local_addr()?.is_ipv6());
        self.state.lock().socket =
            Some(GossipSocket { socket, is_ipv6, busy_for: Box::new(busy_for) });
        Ok(SocketLoan(self))
    }

    /// Sends a heartbeat if the gossip thread is late. A thread that does nothing else must call
    /// this once per heartbeat interval.
    pub fn stand_in(&self, now: Instant) {
        let mut state = self.state.lock();
        let busy_for = state.socket.as_ref().map(|socket| (socket.busy_for)());
        // Heartbeats stop after `MAX_BUSY_TIME`, so that a stuck node loses its addresses.
        let is_late = busy_for.is_some_and(|time| (BUSY_THRESHOLD..MAX_BUSY_TIME).contains(&time));
        if !is_late || state.elections.is_empty() || state.audience.is_none() {
            return;
        }
        state.elections.values_mut().for_each(|election| election.mark_alive(now));
        let payloads = state.next_heartbeat(now);
        let (Some(lent), Some((encryptor, peers))) = (&state.socket, &state.audience) else {
            return;
        };
        let mut messages = state.detours.copies(state.seq, &payloads);
        for peer in peers {
            messages.extend(payloads.iter().map(|payload| (*peer, payload.clone())));
        }
        for (peer, payload) in &messages {
            let to = match peer.address.ip() {
                IpAddr::V4(ip) if lent.is_ipv6 => {
                    SocketAddr::from((ip.to_ipv6_mapped(), peer.address.port()))
                }
                _ => peer.address,
            };
            if let Some(datagram) = encryptor.encrypt(Kind::Meta, Some(peer.actor), None, payload) {
                // The socket does not block, and the elections tolerate loss.
                let _ = lent.socket.send_to(&datagram, to);
            }
        }
    }
}

impl Drop for SocketLoan<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        (state.socket, state.audience) = (None, None);
    }
}
