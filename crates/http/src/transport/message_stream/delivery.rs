//! Keeps a connection open until its peer has received the last message.
//!
//! The kernel responds to input on a closed socket with a reset, and discards its send queue. A peer
//! that is still reading does send input: a WINDOW_UPDATE, a PING or a pipelined request.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_net::relay::buffer::with_shared_buffer;
use tidegate_net::relay::closing::poll_interval;
use tidegate_net::relay::liveness::is_closed;
use tidegate_net::relay::transport::RelayIo as _;
use tidegate_net::tcp_info::{has_untransmitted_data, unacknowledged_bytes};

use super::MessageStream;

impl MessageStream {
    /// Whether output is waiting for the peer to read, here or in the kernel. This takes a system call.
    pub fn has_backlog(&self) -> bool {
        !self.is_flushed() || self.socket().is_some_and(has_untransmitted_data)
    }

    /// Whether the socket can deliver nothing more, for example after a reset. This takes a system call.
    pub fn is_socket_closed(&self) -> bool {
        self.socket().is_some_and(is_closed)
    }

    /// Ends the output, and waits until the peer has acknowledged all of it or has disconnected. Up
    /// to `max_input` bytes of input are discarded meanwhile. Returns `false` if the peer made no
    /// progress for `stall_timeout`.
    pub async fn deliver(&mut self, stall_timeout: Duration, mut max_input: usize) -> bool {
        let started_at = time::now();
        let mut timer = Timer::new(started_at + poll_interval(Duration::ZERO));
        let (mut has_ended, mut previous, mut last_progress) = (false, None, started_at);
        poll_fn(|cx| {
            // An error is ignored, because the checks below detect a closed socket.
            has_ended = has_ended || self.poll_end(cx, true).is_ready();
            let _ = self.poll_discard(cx, &mut max_input);
            loop {
                let now = time::now();
                let queued = self.socket().and_then(|socket| unacknowledged_bytes(socket).ok());
                let queued = queued.unwrap_or(0);
                if has_ended && queued == 0 || self.is_socket_closed() {
                    return Poll::Ready(true);
                }
                // Any change in the number of undelivered bytes since the last check is progress.
                if previous.replace(queued + self.unsent.len()) != previous {
                    last_progress = now;
                } else if now.duration_since(last_progress) >= stall_timeout {
                    return Poll::Ready(false);
                }
                ready!(timer.poll(cx));
                timer.set(now + poll_interval(now.duration_since(started_at)));
            }
        })
        .await
    }

    /// Discards input without decrypting it. Ready at its end, or when `remaining` reaches 0.
    fn poll_discard(&self, cx: &mut Context<'_>, remaining: &mut usize) -> Poll<io::Result<()>> {
        while *remaining > 0
            && let Some(socket) = self.socket()
        {
            ready!(socket.poll_read_ready(cx))?;
            match with_shared_buffer(|buffer| socket.try_read(buffer)) {
                Ok(length @ 1..) => *remaining = remaining.saturating_sub(length),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => *remaining = 0,
            }
        }
        Poll::Ready(Ok(()))
    }
}
