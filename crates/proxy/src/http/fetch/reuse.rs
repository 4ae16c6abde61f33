//! Returns connections to the worker's pool, or to the client that has a login on them. See
//! [`tidegate_http::headers::connection_auth`].

use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::headers::connection_auth::is_challenge;
use tidegate_http::message::{Framing, ResponseHead};

use super::caller::Caller;
use super::state::{BackendConnection, CompletedAttempt, Fetch, FetchOutcome, ReuseInfo};
use crate::http::stream::{BodyReader, BodyRules, HandledHead, PolledHead, poll_response};

impl<C: Caller> Fetch<'_, C> {
    /// Determines from the response headers how long the backend connection may stay idle, and
    /// whether an NTLM or Negotiate login ties it to this client.
    pub(super) fn reuse_from_response(&self, head: &ResponseHead<'_>) -> ReuseInfo {
        let has_connection_auth = head.fields.iter().any(is_challenge);
        // A private connection has no substitute, so it is kept even if the backend's timeout is short.
        let is_private = self.caller.request().connections.private_scope.is_some();
        ReuseInfo {
            idle_seconds: head.max_idle_secs.max(u8::from(head.keep_alive && is_private)),
            has_connection_auth,
            is_challenge: has_connection_auth && matches!(head.status, 401 | 407),
        }
    }

    /// Whether the rest of the request body is forwarded although the backend has already responded.
    /// This applies to an NTLM or Negotiate challenge: the next step of the login needs the same
    /// client and backend connections, and an incomplete upload would close both.
    pub(super) fn finishes_upload(&self, reuse: ReuseInfo) -> bool {
        let request = self.caller.request();
        reuse.is_challenge
            && reuse.idle_seconds > 0
            && request.connections.private_scope.is_some()
            // Without a 100 response, the client may never send the body.
            && !request.awaits_continue
    }

    /// Ends a successful fetch, and keeps the backend connection for reuse if the response allows it.
    #[inline(always)]
    pub(super) fn complete(
        &mut self,
        connection: BackendConnection,
        completed: CompletedAttempt,
    ) -> FetchOutcome {
        if let Some(recording) = self.recording() {
            recording.end_attempt(self.grpc_error(), completed.completed_at);
        }
        // The queue must see the client's new count when it assigns the slot.
        if let Some(ticket) = self.caller.ticket() {
            ticket.release();
        }
        let is_request_sent = connection.upload.is_complete;
        if let Some(reuse) = completed.reuse {
            self.release_connection(connection, reuse, completed.completed_at);
        }
        FetchOutcome { is_request_sent, last_failure: self.last_failure }
    }

    /// Discards the responses of earlier attempts, which were kept in case the retries failed.
    #[inline(always)]
    pub(super) fn release_parked(&mut self) {
        while !self.parked.is_empty() {
            let connection = self.parked.remove(0);
            self.discard_response(connection);
        }
    }

    /// Reports and discards an unread response. If all of it has arrived, the connection is reused:
    /// an overloaded backend must not also get a new connection for each retry.
    #[cold]
    fn discard_response(&self, mut connection: BackendConnection) {
        let cx = &mut Context::from_waker(Waker::noop());
        let (request, backend) = (self.caller.request(), &mut connection.backend);
        let limits = &request.response_limits;
        let polled = poll_response(cx, backend, request.is_head, limits, |_, head, start| {
            let status = match (request.grpc, GrpcStatus::from_fields(head.fields)) {
                (Some(grpc), Some(status)) => grpc.call.health_status(status),
                _ => head.status,
            };
            let reader = BodyReader::new(head.body, &start, BodyRules::default());
            let reuse = (head.body != Framing::UntilClose).then(|| self.reuse_from_response(head));
            HandledHead::Consumed((status, reader, reuse))
        });
        let Poll::Ready(Ok(PolledHead::Head((status, reader, reuse)))) = polled else { return };
        let response = (status, Duration::ZERO);
        self.report_retryable_status(&connection.lease, connection.started_at, response);
        let Some(reuse) = reuse else { return };
        let is_complete = match reader {
            Some(mut reader) => {
                reader.poll_discard(cx, &mut connection.backend) == Poll::Ready(Ok(()))
            }
            None => true,
        };
        if is_complete {
            self.release_connection(connection, reuse, time::now());
        }
    }

    /// Keeps a connection whose response was read completely for reuse, or else closes it. It goes to
    /// the worker's idle pool, unless an NTLM or Negotiate login reserves it for this client.
    #[inline(always)]
    fn release_connection(&self, connection: BackendConnection, reuse: ReuseInfo, now: Instant) {
        let request = self.caller.request();
        let BackendConnection { mut backend, lease, upload, must_close, opened_at, .. } =
            connection;
        let connections = request.connections;
        let may_keep =
            upload.is_complete && (connections.private_scope.is_some() || connections.may_reuse);
        if !may_keep || must_close || reuse.idle_seconds == 0 || !backend.is_reusable(false) {
            return;
        }
        let Some((stream, _)) = backend.into_connection() else { return };
        let idle = (now, reuse.idle_seconds);
        if let Some(scope) = connections.private_scope {
            scope.put(lease, stream, idle, reuse.is_challenge);
        } else if !reuse.has_connection_auth {
            // A PROXY header names one client, and other rules share the upstream's idle connections.
            if self.pool.plan().send_proxy.is_none() {
                request.worker.http.lock().connections.idle.put(
                    lease,
                    (stream, opened_at),
                    now,
                    reuse.idle_seconds,
                    self.caller.idle_quota(),
                );
            }
        } else if connections.keeps_alive {
            let scope = connections.private_connections.scope(connections.owner);
            scope.put(lease, stream, idle, reuse.is_challenge);
        }
    }
}
