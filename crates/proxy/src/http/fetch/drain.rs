//! Reads a metered response that no client receives, so that disconnecting does not avoid its cost.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use tidegate_base::common::time::timer::Timer;
use tidegate_http::message::body::Frame;
use tidegate_http::transport::body::{BodyTransfer, yield_to_reactor};

use super::caller::Attempt;
use crate::http::stream::{BodyReader, FILTER_COST, YIELD_BUDGET_BYTES};

impl Attempt<'_> {
    /// Ends the request on behalf of a client that has given up. The backend of a bidirectional
    /// stream sends its trailers only after that. It has no effect if the request has ended.
    pub(in crate::http) async fn half_close(&mut self) {
        poll_fn(|task| {
            let end = Frame { end: true, ..Frame::default() };
            // Reading the response reports a failed stream.
            let _ = self.upload.state.writer.send(task, self.backend, end);
            Poll::Ready(())
        })
        .await;
    }

    /// Discards the rest of a metered body, until it ends or fails or `drain_timeout` has passed.
    /// Returns immediately if no cost is pending.
    pub(in crate::http) async fn drain(&mut self, reader: &mut BodyReader, timer: &mut Timer) {
        let Some(deadline) = reader.meter().and_then(|meter| meter.start_draining()) else {
            return;
        };
        timer.set(deadline);
        // The client's bandwidth limits must not delay the cost beyond the deadline.
        let pacers = [None, None, self.lease.download()];
        let mut transfer = BodyTransfer::until_close().with_pacers(pacers);
        poll_fn(|task| {
            if timer.poll(task).is_ready()
                || self.lease.request_cut_reason(|| self.started_at).is_some()
            {
                return Poll::Ready(());
            }
            // The end of the request may still wait for the backend's flow control window.
            let _ = self.backend.poll_flush(task);
            self.poll_discard(task, reader, &mut transfer)
        })
        .await;
    }

    /// Discards the body of `reader`. Ready when it has ended or failed.
    pub(in crate::http) fn poll_discard(
        &mut self,
        task: &mut Context<'_>,
        reader: &mut BodyReader,
        transfer: &mut BodyTransfer<'_>,
    ) -> Poll<()> {
        let yield_at = reader.length() + (YIELD_BUDGET_BYTES / FILTER_COST) as u64;
        while !reader.has_ended() {
            if reader.length() >= yield_at {
                return yield_to_reactor(task);
            }
            let polled = reader.poll_frame(task, transfer, self.backend, usize::MAX, |_, _| ());
            if ready!(polled).is_err() {
                break;
            }
        }
        Poll::Ready(())
    }
}
