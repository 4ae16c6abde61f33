//! Decides whether a request uses shared or private backend connections, and where its connection
//! goes afterwards. See [`crate::http::connection_auth`].

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use crate::base::time;
use crate::http::connection_auth::{has_credentials, is_challenge, remove_close_option};
use crate::http::message::ResponseHead;
use crate::net::MessageStream;
use crate::upstream::{Lease, Owner};

use super::super::rule::{Groups, Route};
use super::super::upload::Upload;
use super::Exchange;

/// What a response says about further use of its connection.
#[derive(Clone, Copy)]
pub(super) struct Reuse {
    /// Seconds within which the backend accepts another request; 0 if it accepts none.
    rest: u8,
    /// The response names a connection-bound authentication scheme.
    names_scheme: bool,
    /// The response is a challenge, so the login is not complete.
    is_challenge: bool,
}

impl Exchange<'_> {
    /// Makes the request private if it starts or continues a connection-bound login.
    pub(super) fn scope_connections(&mut self, route: &Route, groups: &Groups) {
        let has_credentials = has_credentials(&self.request.outgoing);
        self.tries.private =
            self.facts.private.scope_for(self.owner(), has_credentials, || groups.pools());
        if self.tries.private.is_some() && !route.keeps_connections {
            remove_close_option(&mut self.request.outgoing);
        }
    }

    pub(super) fn reuse_after(&self, head: &ResponseHead<'_>) -> Reuse {
        let names_scheme = head.fields.iter().any(is_challenge);
        // A private connection has no substitute, so it is kept even if the backend's timeout is short.
        let min_rest = u8::from(head.keep_alive && self.tries.private.is_some());
        Reuse {
            rest: head.rest.max(min_rest),
            names_scheme,
            is_challenge: names_scheme && matches!(head.status, 401 | 407),
        }
    }

    /// Whether the rest of the request body is forwarded after an early response. The next leg of a
    /// login needs both connections, so neither may be closed with the upload incomplete.
    pub(super) fn finishes_upload(&self, reuse: Reuse) -> bool {
        reuse.is_challenge
            && reuse.rest > 0
            && self.tries.private.is_some()
            // Without a 100 response, the client may never send the body.
            && !self.request.expects_continue
    }

    /// Forwards the request body until it ends, fails or stalls.
    pub(super) async fn finish_upload(
        &mut self,
        backend: &mut MessageStream,
        upload: &mut Upload<'_>,
    ) {
        let timeout = self.patience(false);
        self.timer.set(self.due(time::now(), timeout));
        poll_fn(|cx| {
            // A write error also shows when the body is read.
            let _ = self.client.poll_flush(cx);
            match upload.poll(cx, self.client, backend) {
                Ok(true) if upload.has_rest() => self.timer.set(self.due(time::now(), timeout)),
                Ok(false) if upload.has_rest() => {}
                _ => return Poll::Ready(()),
            }
            self.timer.poll(cx)
        })
        .await;
    }

    /// Stores the connection of a complete exchange for later requests, or closes it.
    pub(super) fn keep_connection(
        &self,
        lease: Lease,
        mut backend: MessageStream,
        reuse: Reuse,
        now: Instant,
    ) {
        let private = self.tries.private.as_deref();
        let may_keep = private.is_some() || self.options().reuse_backends;
        if !may_keep || reuse.rest == 0 || !backend.is_quiet(false) {
            return;
        }
        let Some((stream, _)) = backend.into_connection() else { return };
        if let Some(private) = private {
            private.put(lease, stream, (now, reuse.rest), reuse.is_challenge);
        } else if !reuse.names_scheme {
            let worker = &self.session.listener.worker;
            worker.http.lock().connections.idle.put(lease, stream, now, reuse.rest);
        } else if self.request.route.as_ref().is_some_and(|route| route.keeps_connections) {
            let private = self.facts.private.scope(self.owner());
            private.put(lease, stream, (now, reuse.rest), reuse.is_challenge);
        }
    }

    fn owner(&self) -> Owner {
        Owner { client: self.request.client.ip(), is_auth_service: false }
    }
}
