//! Sends a body from the cache to a client, with backpressure and pacing.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tidegate_http::cache::{Entry, FillWaiter, ReadError};
use tidegate_http::message::Framing;
use tidegate_http::message::body::{BodyFilter, Frame};
use tidegate_http::transport::body::{BodyTransfer, yield_to_reactor};
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_net::ByteCounter as _;

use super::fill_request::FillRequest;
use super::refetch::Refetch;
use super::release::ReleaseWatch;
use super::response::Body;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::filter::RequestContext;
use crate::http::response::body_watch::BodyWatch;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{BodyError, BodyWriter, FILTER_COST, OutgoingHead, YIELD_BUDGET_BYTES};
use crate::outcome::Reason;
use crate::survey::live_connection::Activity;

/// Where the bytes of a body come from.
pub(super) enum Source {
    /// The cache. The waiter keeps the fill that is writing the body from counting as abandoned.
    Cached {
        body: Body,
        sharing: Sharing,
        _interest: Option<FillWaiter>,
    },
    Refetched(Box<Refetch>),
}

/// Whether a body uses the store's memory, and how it can be replaced.
pub(super) enum Sharing {
    /// The body only passes through.
    Private,
    /// The body of this entry, as the backend sent it.
    Original(Arc<Entry>),
    /// A form that this node has compressed, which no backend can send again.
    Compressed,
}

/// The state of one body on its way to the client.
pub(super) struct BodySender {
    source: Source,
    /// Why the last read from the source failed.
    read_error: Option<ReadError>,
    /// The bytes that are left to send. It ends at `u64::MAX` if the length is unknown.
    range: Range<u64>,
    writer: BodyWriter,
    has_ended: bool,
    /// Bytes of the body that were passed to the writer.
    read_bytes: u64,
    /// Bytes of content that were recorded for the request.
    recorded_bytes: u64,
}

impl BodySender {
    /// Prepares to send `range` of `source`, or nothing if `framing` is [`Framing::None`].
    pub(super) fn new(
        cx: &RequestContext<'_>,
        source: Source,
        range: Range<u64>,
        framing: Framing,
        filter: Option<Box<dyn BodyFilter>>,
    ) -> Self {
        let writer = BodyWriter::new(cx.client, framing, None, filter);
        let has_ended = framing == Framing::None;
        BodySender {
            source,
            read_error: None,
            range,
            writer,
            has_ended,
            read_bytes: 0,
            recorded_bytes: 0,
        }
    }

    /// Sends `head` with the first frame. `is_last` means that the connection closes afterwards.
    ///
    /// # Errors
    /// The client has disconnected.
    pub(super) fn start(
        &mut self,
        task: &mut Context<'_>,
        cx: &mut RequestContext<'_>,
        head: OutgoingHead,
        is_paced: bool,
        is_last: bool,
    ) -> Result<(), ProxyError> {
        let (client, has_body) = (&mut *cx.client, !self.has_ended);
        let max = client.preferred_write_len();
        let mut head = Some(head);
        let mut send = |task: &mut Context<'_>, writer: &mut BodyWriter, frame: Frame<'_>| {
            let Some(head) = head.take() else { return Ok(()) };
            client.set_last_write(is_last && frame.end);
            writer.start(task, client, head, has_body.then_some(frame))
        };
        let first = match has_body && !is_paced {
            true => self.poll_frame(task, max, &mut send),
            false => Poll::Pending,
        };
        // If no data is available, the head is sent alone. A failed read fails again later.
        let empty = Frame { end: !has_body, ..Frame::default() };
        let sent = send(task, &mut self.writer, empty);
        self.record(cx);
        match (first, sent) {
            (Poll::Ready(Err(ProxyError::CLIENT_GONE)), _) | (_, Err(_)) => {
                Err(ProxyError::CLIENT_GONE)
            }
            _ => Ok(()),
        }
    }

    /// Whether the client's stream has taken the whole body.
    pub(super) fn is_done(&self, cx: &RequestContext<'_>) -> bool {
        let client = &*cx.client;
        self.has_ended
            && (client.is_flushed() || client.is_multiplexed() && client.unsent_len() == 0)
    }

    /// Bytes of content that were sent, after compression.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.recorded_bytes
    }

    /// Sends the rest of the body. `new_request` creates the request for a [`Refetch`].
    ///
    /// # Errors
    /// The response is incomplete. Its status was already sent, so the error's status is not used.
    pub(super) async fn send_rest(
        &mut self,
        cx: &mut RequestContext<'_>,
        bandwidth: Option<&ClientBandwidth>,
        new_request: impl FnOnce(&RequestContext<'_>) -> Arc<FillRequest>,
    ) -> Result<(), ProxyError> {
        let [rule_pacer, route_pacer] = bandwidth.map_or([None; 2], ClientBandwidth::download);
        let mut pace = BodyTransfer::until_close().with_pacers([rule_pacer, route_pacer, None]);
        let mut watch = BodyWatch::new(cx.timeouts());
        let (mut new_request, mut release) = (Some(new_request), None);
        poll_fn(|task| {
            cx.record.report(Activity::Relaying, |_| ());
            let unsent_before = cx.client.unsent_len();
            let polled = self.poll_send(task, cx.client, &mut pace);
            self.record(cx);
            if !matches!(polled, Poll::Ready(Ok(())))
                && let Some(new_request) = new_request.take()
            {
                if !matches!(self.source, Source::Cached { sharing: Sharing::Private, .. }) {
                    release = Some(ReleaseWatch::new(new_request(cx), self.range.start));
                }
                // The rest may take hours.
                cx.request.head.release_fields();
            }
            if let Some(release) = &mut release
                && self.poll_refetch(task, release)?.is_ready()
            {
                return yield_to_reactor(task);
            }
            if polled.is_ready() {
                return polled;
            }
            let is_active = pace.take_active() || cx.client.unsent_len() < unsent_before;
            watch.poll(task, cx, is_active, true).map(Err)
        })
        .await
    }

    /// Switches to a new backend fetch if this client has lost its cached body or must free its
    /// memory. Ready once the source is replaced, or with an error if the body cannot be fetched
    /// again. Pending while the source stays as it is.
    fn poll_refetch(
        &mut self,
        task: &mut Context<'_>,
        release: &mut ReleaseWatch,
    ) -> Poll<Result<(), ProxyError>> {
        let Source::Cached { body, sharing, .. } = &self.source else { return Poll::Pending };
        let (offset, entry) = (
            self.range.start,
            if let Sharing::Original(entry) = sharing { Some(entry) } else { None },
        );
        let cause = match self.read_error {
            Some(ReadError::Aborted) => return Poll::Pending,
            Some(cause) => cause,
            None if release.poll(task, (body, offset), entry).is_ready() => ReadError::TooSlow,
            None => {
                let Some(trial) = &mut release.trial else { return Poll::Pending };
                self.source = Source::Refetched(Box::new(ready!(trial.poll(task, body, offset))));
                return Poll::Ready(Ok(()));
            }
        };
        release.trial = None;
        let (entry, checkpoint) = entry.zip(body.checkpoint(offset)).ok_or(read_error(cause))?;
        let original = (Arc::clone(entry), body.length());
        let refetch = Refetch::new(Arc::clone(&release.request), original, checkpoint, cause);
        self.source = Source::Refetched(Box::new(refetch));
        Poll::Ready(Ok(()))
    }

    /// Sends as much as possible. Ready when `client` has the complete body.
    fn poll_send(
        &mut self,
        task: &mut Context<'_>,
        client: &mut MessageStream,
        pace: &mut BodyTransfer<'_>,
    ) -> Poll<Result<(), ProxyError>> {
        // Compression takes CPU time, so filtered bytes use up the budget faster.
        let cost = if self.writer.filtered_length().is_some() { FILTER_COST } else { 1 };
        let mut budget = YIELD_BUDGET_BYTES;
        loop {
            ready!(client.poll_flush(task)).map_err(|_| ProxyError::CLIENT_GONE)?;
            if self.has_ended {
                return Poll::Ready(Ok(()));
            }
            if budget == 0 {
                return yield_to_reactor(task);
            }
            let max = ready!(pace.poll_quota(task)).min(client.preferred_write_len());
            let send = |task: &mut Context<'_>, writer: &mut BodyWriter, frame: Frame<'_>| {
                writer.send(task, client, frame)
            };
            let Poll::Ready(sent) = self.poll_frame(task, max, send)? else {
                self.writer.flush_filter(task, client).map_err(|_| ProxyError::CLIENT_GONE)?;
                ready!(client.poll_flush(task)).map_err(|_| ProxyError::CLIENT_GONE)?;
                return Poll::Pending;
            };
            pace.charge(sent);
            budget = budget.saturating_sub(sent.max(1) * cost);
        }
    }

    /// Passes the next frame of at most `max` bytes to `send`, and returns its length.
    fn poll_frame(
        &mut self,
        task: &mut Context<'_>,
        max: usize,
        send: impl FnOnce(&mut Context<'_>, &mut BodyWriter, Frame<'_>) -> Result<(), BodyError>,
    ) -> Poll<Result<usize, ProxyError>> {
        let Range { start: offset, end } = self.range;
        let max = usize::try_from(end - offset).map_or(max, |left| left.min(max));
        let streamed;
        let mut trailers = None;
        let data = match &mut self.source {
            Source::Cached { body: Body::Complete(content), .. } => {
                let block = content.slice(offset);
                &block[..block.len().min(max)]
            }
            Source::Refetched(refetch) => {
                streamed = ready!(refetch.poll_read(task, offset, max)).map_err(read_error)?;
                &streamed[..]
            }
            Source::Cached { body: Body::Streaming(reader), .. } => {
                streamed = match ready!(reader.poll_read(task, offset, max)) {
                    Ok(data) => data,
                    Err(error) => {
                        self.read_error = Some(error);
                        return Poll::Ready(Err(read_error(error)));
                    }
                };
                if streamed.is_empty() {
                    trailers = reader.trailers();
                }
                &streamed[..]
            }
        };
        self.range.start += data.len() as u64;
        self.read_bytes += data.len() as u64;
        self.has_ended = data.is_empty() || self.range.is_empty();
        let frame = Frame { data, trailers: trailers.as_ref(), end: self.has_ended };
        send(task, &mut self.writer, frame).map_err(|_| ProxyError::CLIENT_GONE)?;
        Poll::Ready(Ok(data.len()))
    }

    /// Records the content that was sent since the last call.
    fn record(&mut self, cx: &RequestContext<'_>) {
        let length = self.writer.filtered_length().unwrap_or(self.read_bytes);
        if length > self.recorded_bytes {
            cx.record.moved(0, length - std::mem::replace(&mut self.recorded_bytes, length));
        }
    }
}

fn read_error(error: ReadError) -> ProxyError {
    match error {
        ReadError::Aborted | ReadError::Interrupted => {
            ProxyError::upstream(502, Reason::AnswerTruncated)
        }
        ReadError::TooSlow => ProxyError::client(408, RequestReason::SlowReader),
    }
}
