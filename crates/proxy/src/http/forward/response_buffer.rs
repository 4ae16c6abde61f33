//! `http.response_buffer`: reads a response ahead of a slow client, so that the client does not
//! occupy a backend's worker.
//!
//! [`BufferedResponse::receive`] runs until the backend has sent the body. The fetch then releases
//! the backend's slot and connection, and [`BufferedResponse::deliver`] sends the rest.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use tidegate_http::transport::body::yield_to_reactor;
use tidegate_http::transport::message_stream::MessageStream;

use super::idle_stream::IdleStreamWatch;
use super::relay::{download_error, is_caused_by_client};
use crate::http::error::ProxyError;
use crate::http::fetch::{Attempt, FetchOutcome};
use crate::http::filter::RequestContext;
use crate::http::response::body_watch::BodyWatch;
use crate::http::response::respond::Download;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{Backlog, BodyError, FILTER_COST, Pump, YIELD_BUDGET_BYTES};
use crate::outcome::Reason;
use crate::survey::live_connection::Activity;

/// The size of a read for a client that has caught up, even if the buffer has no room.
const STREAMING_READ_LEN: usize = 32 * 1024;

/// The response to a request that the backend has received completely.
pub(super) struct BufferedResponse {
    download: Download,
    backlog: Backlog,
}

impl BufferedResponse {
    #[cold]
    pub(super) fn new(download: Download, cx: &RequestContext<'_>) -> Box<Self> {
        Box::new(BufferedResponse { download, backlog: Backlog::new(cx.session.memory()) })
    }

    /// Reads the body to its end, and meanwhile sends as much as the client accepts.
    ///
    /// # Errors
    /// The response is incomplete.
    pub(super) async fn receive(
        &mut self,
        cx: &mut RequestContext<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<(), ProxyError> {
        let mut watch = BodyWatch::new(cx.timeouts());
        let mut idle_watch = IdleStreamWatch::default();
        let mut input = Pump::new([None, None, attempt.lease.download()]);
        let mut output = client_pump(attempt.bandwidth);
        let result = poll_fn(|task| {
            if let Some(reason) = attempt.lease.request_cut_reason(|| attempt.started_at) {
                return Poll::Ready(Err(reason.into()));
            }
            attempt.apply_memory_pressure(&cx.session.listener.worker);
            let polled = self.poll_receive(task, cx, attempt.backend, &mut input, &mut output);
            self.record(cx);
            if polled.is_ready() {
                return polled.map_err(download_error);
            }
            let is_active = input.take_active() | output.take_active();
            if let Some(ticket) = &cx.request.ticket {
                idle_watch.update(task, ticket, is_active || output.is_blocked());
            }
            watch.poll(task, cx, is_active, true).map(Err)
        })
        .await;
        if let Err(error) = result
            && self.download.reader.meter().is_some()
            && is_caused_by_client(error, &output)
        {
            attempt.drain(&mut self.download.reader, cx.timer).await;
        }
        result
    }

    /// Sends the rest of the body after the fetch has ended with the result `fetched`.
    ///
    /// # Errors
    /// The fetch failed, or the client disconnected or timed out.
    pub(super) async fn deliver(
        mut self: Box<Self>,
        cx: &mut RequestContext<'_>,
        bandwidth: Option<&ClientBandwidth>,
        fetched: Result<FetchOutcome, ProxyError>,
    ) -> Result<FetchOutcome, ProxyError> {
        // A truncated body is still delivered, so that the client can resume from its end.
        if fetched.as_ref().is_err_and(|error| !error.has_reason(Reason::AnswerTruncated)) {
            return fetched;
        }
        let (mut watch, mut output) = (BodyWatch::new(cx.timeouts()), client_pump(bandwidth));
        let sent = poll_fn(|task| {
            let mut budget = YIELD_BUDGET_BYTES;
            let polled = self.poll_send(task, cx.client, &mut output, &mut budget);
            self.record(cx);
            if polled.is_ready() {
                return polled.map_err(download_error);
            }
            watch.poll(task, cx, output.take_active(), true).map(Err)
        })
        .await;
        let outcome = fetched?;
        sent.map(|()| outcome)
    }

    /// Alternates between sending and reading. Ready when the backend's body has ended.
    fn poll_receive(
        &mut self,
        task: &mut Context<'_>,
        cx: &mut RequestContext<'_>,
        backend: &mut MessageStream,
        input: &mut Pump<'_>,
        output: &mut Pump<'_>,
    ) -> Poll<Result<(), BodyError>> {
        let cost = if self.download.reader.meter().is_some() { FILTER_COST } else { 1 };
        let mut budget = YIELD_BUDGET_BYTES;
        while !self.download.reader.has_ended() {
            let has_caught_up = self.poll_send(task, cx.client, output, &mut budget)?.is_ready();
            let room = self.room(cx);
            let max = if has_caught_up { room.max(STREAMING_READ_LEN) } else { room };
            if max == 0 {
                return Poll::Pending;
            }
            if budget == 0 {
                return yield_to_reactor(task);
            }
            let source = (&mut *backend, &mut self.download.reader);
            let polled = input.poll_read_ahead(task, source, &mut self.backlog, max)?;
            if polled.is_pending() && has_caught_up {
                // The backend has paused, so a compressor must not hold its last bytes back.
                self.download.writer.flush_filter(task, cx.client)?;
                ready!(output.poll_flush(task, cx.client))?;
            }
            budget = budget.saturating_sub(ready!(polled).max(1) * cost);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_send(
        &mut self,
        task: &mut Context<'_>,
        client: &mut MessageStream,
        output: &mut Pump<'_>,
        budget: &mut usize,
    ) -> Poll<Result<(), BodyError>> {
        let Download { reader, writer, .. } = &mut self.download;
        output.poll_backlog(task, (&mut self.backlog, reader), (client, writer), budget)
    }

    /// The number of bytes that may be read ahead now.
    fn room(&self, cx: &RequestContext<'_>) -> usize {
        let memory = &cx.session.listener.worker.memory;
        let limit = memory.read_ahead_limit(cx.options().response_buffer, cx.session.memory());
        limit.saturating_sub(self.backlog.len())
    }

    fn record(&mut self, cx: &RequestContext<'_>) {
        cx.record.report(Activity::Relaying, |_| ());
        self.download.record_sent(&cx.record, self.backlog.len());
    }
}

/// A pump with the client's bandwidth limits, which must not slow down the backend.
fn client_pump(bandwidth: Option<&ClientBandwidth>) -> Pump<'_> {
    let [rule_pacer, route_pacer] = bandwidth.map_or([None; 2], ClientBandwidth::download);
    Pump::new([rule_pacer, route_pacer, None])
}
