//! Closing of connections after a relay has ended.
//!
//! A clean end needs no special handling. If one side fails, the other is reset, but only after its
//! send queue has drained, because a reset discards the queue and it may contain a complete
//! response. For example, a server that rejects an upload responds and closes, and its kernel then
//! sends a reset because of the unread data.

use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::liveness::is_closed;
use super::transport::MaybeTlsStream;
use super::{RelayEnd, Side};
use tidegate_base::common::time;

/// Initial interval for polling a send queue. The kernel does not signal when the queue is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum polling interval for a queue that drains slowly.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a peer that makes no progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Closes both connections and drops the guard paired with each. A failed side is closed
/// immediately, and the other side once its send queue has drained.
pub async fn close_both<C, U>(
    end: RelayEnd,
    client: (MaybeTlsStream, C),
    upstream: (MaybeTlsStream, U),
) -> RelayEnd {
    match end {
        RelayEnd::Failed { side: Side::Client, .. } => {
            drop(client);
            wait_for_delivery(upstream.0.socket()).await;
        }
        RelayEnd::Failed { side: Side::Upstream, .. } => {
            drop(upstream);
            wait_for_delivery(client.0.socket()).await;
        }
        RelayEnd::Done { .. } | RelayEnd::Idle => {}
    }
    end
}

/// Returns the socket of the side that did not fail.
pub(super) fn surviving_socket<'a>(
    end: &RelayEnd,
    client: Option<&'a TcpStream>,
    upstream: Option<&'a TcpStream>,
) -> Option<&'a TcpStream> {
    match end {
        RelayEnd::Failed { side: Side::Client, .. } => upstream,
        RelayEnd::Failed { side: Side::Upstream, .. } => client,
        RelayEnd::Done { .. } | RelayEnd::Idle => None,
    }
}

/// Waits until the peer has acknowledged all data, has stalled or has disconnected.
pub(super) async fn wait_for_delivery(socket: &TcpStream) {
    let started = time::now();
    let (mut min_unacked, mut last_progress) = (usize::MAX, started);
    loop {
        let (now, unacked) = (time::now(), send_queue_len(socket));
        if unacked < min_unacked {
            (min_unacked, last_progress) = (unacked, now);
        }
        if unacked == 0 || now.duration_since(last_progress) >= STALL_TIMEOUT || is_closed(socket) {
            return;
        }
        sleep(poll_interval(now.duration_since(started))).await;
    }
}

/// The time until the next check of a send queue that has been draining for `elapsed`.
pub fn poll_interval(elapsed: Duration) -> Duration {
    (elapsed / 8).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Unless the relay ended cleanly, sets the affected sockets to send a reset when they are
/// closed. Exempt are a side with a TLS error, and a side whose counterpart had sent EOF before
/// failing.
pub(super) fn reset_aborted_sockets(
    end: &RelayEnd,
    client: Option<&TcpStream>,
    upstream: Option<&TcpStream>,
) {
    let was_aborted = |side: Side| match end {
        RelayEnd::Done { .. } => false,
        RelayEnd::Idle => true,
        // After a TLS error, the alert may still have to be delivered.
        RelayEnd::Failed { side: failed, .. } if side == *failed => end.tls_error().is_none(),
        RelayEnd::Failed { after_its_end, .. } => !after_its_end,
    };
    for (side, socket) in [(Side::Client, client), (Side::Upstream, upstream)] {
        if let Some(socket) = socket
            && was_aborted(side)
        {
            reset_on_close(socket);
        }
    }
}

/// Makes `socket` send a reset when it is closed, so that the peer can detect the truncation.
pub fn reset_on_close(socket: &TcpStream) {
    // This fails only if the connection has already closed.
    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
}

/// Returns the number of bytes that the peer has not acknowledged, or 0 if that is unknown.
pub(super) fn send_queue_len(socket: &TcpStream) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: `TIOCOUTQ` writes one `c_int`, and `bytes` outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { usize::try_from(bytes).unwrap_or(0) } else { 0 }
}
