//! Keeps a slot taken while the backend works for a client that has left.
//!
//! The connection is half-closed. A backend that watches for disconnects then cancels the request
//! and closes its side, while any other backend finishes the request and responds. Some
//! backends close their side but keep working, so `signal_abandoned: false` omits the half-close.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_net::RelayIo;
use tokio::time::timeout;

use super::Lease;
use crate::upstream::waiting::ticket::Ticket;

/// Maximum number of held slots per backend. Each needs a socket that no client limit counts.
const MAX_HELD_SLOTS: u32 = 256;
/// A read needs room for complete TLS records.
const READ_BUFFER_BYTES: usize = 64 * 1024;

impl Lease {
    /// Releases the slot when `backend` responds or closes, or else after `max_time`. Until then, the
    /// request counts for the client of `ticket`. `sent_at` is set if its latency is to be reported.
    pub(crate) fn hold_abandoned(
        self,
        mut backend: MessageStream,
        max_time: Duration,
        half_closes: bool,
        sent_at: Option<Instant>,
        ticket: Option<Arc<Ticket>>,
    ) {
        tokio::spawn(async move {
            let may_hold = self.counters().abandoned.fetch_add(1, Relaxed) < MAX_HELD_SLOTS;
            let response = wait_for_response(&mut backend, half_closes);
            let has_responded =
                may_hold && matches!(timeout(max_time, response).await, Ok(Ok(true)));
            self.counters().abandoned.fetch_sub(1, Relaxed);
            if has_responded {
                let now = time::now();
                // A backend that responds only after its clients have left is busy, not frozen.
                self.counters().activity.record_response(self.counters().age(now));
                self.report_response_started(now, sent_at);
            } else if let Some(sent_at) = sent_at {
                self.report_no_response(sent_at, true);
            }
            drop(ticket);
        });
    }
}

/// Waits until the backend responds or closes. Returns whether it has started a response.
async fn wait_for_response(backend: &mut MessageStream, half_closes: bool) -> io::Result<bool> {
    if half_closes {
        poll_fn(|cx| backend.poll_end(cx, true)).await?;
    }
    let read = poll_fn(|cx| RelayIo::poll_read(backend, cx, &mut [0; READ_BUFFER_BYTES], 1));
    Ok(read.await? > 0)
}
