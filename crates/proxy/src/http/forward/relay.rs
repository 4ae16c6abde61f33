//! Relays the data that follows the head of a response: the rest of both bodies, or a tunnel.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use tidegate_net::{self as net, ByteCounter as _, RelayEnd, RelayOptions, Side};

use super::idle_stream::IdleStreamWatch;
use crate::http::downstream::disposition::Disposition;
use crate::http::error::ProxyError;
use crate::http::fetch::Attempt;
use crate::http::filter::RequestContext;
use crate::http::response::body_watch::BodyWatch;
use crate::http::response::respond::Download;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{BodyError, Pump};
use crate::outcome::{Outcome, Reason};
use crate::survey::live_connection::Activity;

/// Streams both bodies until the response has ended.
///
/// # Errors
/// The response is incomplete. Its status was already sent, so the error's status is not used.
pub(super) async fn stream_bodies(
    cx: &mut RequestContext<'_>,
    attempt: &mut Attempt<'_>,
    download: &mut Download,
) -> Result<(), ProxyError> {
    let (mut watch, mut pump) = (BodyWatch::new(cx.timeouts()), Pump::new(attempt.pacers()));
    let mut idle_watch = IdleStreamWatch::default();
    let result = poll_fn(|task| {
        if let Some(reason) = attempt.lease.request_cut_reason(|| attempt.started_at) {
            return Poll::Ready(Err(reason.into()));
        }
        cx.record.report(Activity::Relaying, |_| ());
        let mut has_uploaded = false;
        if let Some(body) = &mut cx.request.body {
            let uploaded = attempt.upload.poll(task, cx.client, attempt.backend, body);
            cx.record.moved(attempt.upload.take_progress(body), 0);
            match uploaded {
                Ok(is_active) => has_uploaded = is_active,
                // A gRPC backend might wait for the rest of the request forever.
                Err(error) if cx.request.grpc.is_some() => return Poll::Ready(Err(error.into())),
                Err(_) if cx.client.is_socket_closed() => {
                    return Poll::Ready(Err(ProxyError::CLIENT_GONE));
                }
                // The response is already on its way, so the request's error no longer matters.
                Err(_) => {}
            }
            // The client may not read the response before it has sent its whole request.
            let is_abandoned = !attempt.upload.is_pending() && !attempt.upload.is_complete();
            if is_abandoned && let Some(stream) = cx.client.inbound() {
                stream.discard_body(task);
            }
        }
        attempt.apply_memory_pressure(&cx.session.listener.worker);
        let (source, destination) = (&mut *attempt.backend, &mut *cx.client);
        let polled =
            pump.poll(task, (source, &mut download.reader), (destination, &mut download.writer));
        download.record(&cx.record, cx.request);
        if let (Poll::Ready(Err(BodyError::Read)), Some(call)) = (polled, &cx.request.grpc) {
            call.record_reset(source, cx.request.started_at);
            if let Some(status) = call.reset_status() {
                call.set_status(status);
            }
        }
        if polled.is_ready() {
            return polled.map_err(download_error);
        }
        let is_active = pump.take_active() || has_uploaded;
        if let Some(ticket) = &cx.request.ticket {
            idle_watch.update(task, ticket, is_active || pump.is_blocked());
        }
        watch.poll(task, cx, is_active, attempt.upload.is_complete()).map(Err)
    })
    .await;
    if let Err(error) = result
        && download.reader.meter().is_some()
        && is_caused_by_client(error, &pump)
    {
        // Without a response message, the call may be an upload, which must not appear complete.
        if cx.request.grpc.is_some() && download.reader.length() > 0 {
            attempt.half_close().await;
        }
        Box::pin(attempt.drain(&mut download.reader, cx.timer)).await;
    }
    result
}

/// The error for a response body that could not be transferred.
pub(super) fn download_error(error: BodyError) -> ProxyError {
    match error {
        BodyError::Write => ProxyError::CLIENT_GONE,
        _ => ProxyError::upstream(502, Reason::AnswerTruncated),
    }
}

/// Whether the client has ended the response that `pump` sends. Besides disconnecting, it can do
/// that with an invalid request body, or by not reading.
pub(super) fn is_caused_by_client(error: ProxyError, pump: &Pump<'_>) -> bool {
    (error.is_cancellation() || error.status < 500 || pump.is_blocked()) && !error.is_cut()
}

/// Relays bytes in both directions after a protocol switch, and records how that ended.
pub(super) async fn tunnel(cx: &mut RequestContext<'_>, attempt: &mut Attempt<'_>) -> Disposition {
    // A tunnel lasts as long as its page is open, which says nothing about the load that it causes.
    if let Some(ticket) = &cx.request.ticket {
        ticket.set_idle(true);
    }
    let (rule, lease, bandwidth) = (cx.rule, attempt.lease, attempt.bandwidth);
    let [rule_upload, route_upload] = bandwidth.map_or([None; 2], ClientBandwidth::upload);
    let [rule_download, route_download] = bandwidth.map_or([None; 2], ClientBandwidth::download);
    let options = RelayOptions {
        idle_timeout: cx.timeouts().idle,
        keepalive: Some(&rule.pool.plan().tcp.keepalive),
        upload: [rule_upload, lease.upload()],
        download: [rule_download, lease.download()],
        one_task: true,
    };
    let route_pacers = [route_upload, route_download];
    let (client, backend) = (&mut *cx.client, &mut *attempt.backend);
    let mut abandoned = client.inbound().map(|stream| stream.abandoned());
    let end = {
        let extras = net::RelayExtras { pacers: route_pacers, sets_nodelay: false };
        let mut relay = pin!(net::relay_with_extras(client, backend, options, extras, &cx.record));
        // The relay does not read a stream that has ended or whose backend is not reading, so it would
        // miss a reset. Dropping the relay resets the backend connection.
        let watched = poll_fn(|task| match (relay.as_mut().poll(task), &mut abandoned) {
            (Poll::Pending, Some(abandoned)) => Pin::new(abandoned)
                .poll(task)
                .map(|error| RelayEnd::Failed { side: Side::Client, after_its_end: false, error }),
            (polled, _) => polled,
        });
        lease.run_until_cut(attempt.started_at, pin!(watched)).await
    };
    let outcome = match &end {
        Ok(end) => Outcome::from(end),
        Err(reason) => Outcome::from(*reason),
    };
    cx.record.finish_with_sent_status(outcome.reason.into(), outcome.side);
    match end {
        Ok(RelayEnd::Done { .. }) => Disposition::Ended(outcome),
        // The backend had finished sending, and a reset would discard the end of its data.
        Ok(RelayEnd::Failed { side: Side::Upstream, after_its_end: true, .. }) => {
            Disposition::CloseTruncated(outcome)
        }
        _ => Disposition::Reset(outcome),
    }
}
