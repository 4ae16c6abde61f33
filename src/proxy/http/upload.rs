//! A request's body on its way to the backend.

use std::task::{Context, Poll};

use crate::net::MessageStream;
use crate::net::body::{Passed, TransferError};

use super::chunks::Body;
use super::own::Own;

/// The most bytes of a body that are kept for another try.
const MOST_KEPT: u64 = 64 * 1024;

/// What is still to come of a request's body.
pub(super) struct Upload<'a> {
    /// Boxed: most requests have none.
    body: Option<Box<Body<'a>>>,
    /// The backend takes no more of it, or the client sends none.
    cut: bool,
    passed: Passed,
    /// All that the backend has got is kept with the request, which can be sent again.
    kept: bool,
}

/// What is still to come of a body, and what of it was kept.
pub(super) type Rest = (Option<Box<Body<'static>>>, Passed);

/// Why a body cannot be carried on.
pub(super) enum UploadError {
    /// The client has gone, or has sent less than it had said.
    Client,
    /// It is none that may be passed on.
    Refused(Own),
}

impl<'a> Upload<'a> {
    /// `body`: what is still to come; `passed`: what goes with the head; `kept`: what passes is to
    /// be kept for another try.
    pub(super) fn new(body: Option<Box<Body<'a>>>, passed: Passed, kept: bool) -> Self {
        Upload { body, cut: false, passed, kept }
    }

    /// Whether the client has sent all of it, so that its next bytes are another request.
    pub(super) fn is_whole(&self) -> bool {
        self.body.is_none() && !self.cut
    }

    /// Whether part of the body is still to be forwarded.
    pub(super) fn has_rest(&self) -> bool {
        self.body.is_some()
    }

    /// Whether all that the backend has got was kept.
    pub(super) fn is_kept(&self) -> bool {
        self.kept
    }

    /// Whether the client keeps the backend waiting.
    pub(super) fn waits_for_client(&self) -> bool {
        self.body.as_ref().is_some_and(|body| !body.is_stuck())
    }

    /// What the backend has got.
    pub(super) fn passed(&self) -> Passed {
        self.body.as_ref().map_or(self.passed, |body| body.passed())
    }

    /// For another try: what is still to come, and what was kept. `None`: not all was.
    pub(super) fn into_rest(self) -> Option<Rest> {
        let passed = self.passed();
        (self.kept && !self.cut).then(|| (self.body.map(|body| Box::new(body.restarted())), passed))
    }

    /// Carries on; whether any moved.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut MessageStream,
        backend: &mut MessageStream,
    ) -> Result<bool, UploadError> {
        let Some(body) = &mut self.body else { return Ok(false) };
        let polled = body.poll(cx, client, backend);
        self.go_on(polled)
    }

    /// As [`Upload::poll`], while the request may have to be sent again: what passes is appended to
    /// `request`, which begins with all that was sent before. A body that becomes too long for that is
    /// let go.
    pub(super) fn poll_keeping(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut MessageStream,
        backend: &mut MessageStream,
        request: &mut Vec<u8>,
    ) -> Result<bool, UploadError> {
        let (true, Some(body)) = (self.kept, &mut self.body) else {
            return self.poll(cx, client, backend);
        };
        let (sent, most) = (request.len(), MOST_KEPT.saturating_sub(body.moved()));
        let polled = body.poll_keep(cx, client, request, most as usize);
        let too_long = polled.is_pending() && body.moved() >= MOST_KEPT;
        // When it fails, reading tells more: the backend may have answered before.
        let _ = backend.send(cx, &request[sent..]);
        let moved = self.go_on(polled)?;
        if !too_long {
            return Ok(moved);
        }
        (self.kept, *request) = (false, Vec::new());
        self.poll(cx, client, backend).map(|_| true)
    }

    fn go_on(&mut self, polled: Poll<Result<(), TransferError>>) -> Result<bool, UploadError> {
        match polled {
            Poll::Pending => return Ok(self.body.as_mut().is_some_and(|body| body.take_active())),
            Poll::Ready(Ok(())) => self.end(false),
            // An answer may still come, or have come.
            Poll::Ready(Err(TransferError::Write(_))) => self.end(true),
            Poll::Ready(Err(TransferError::Read(_) | TransferError::Truncated)) => {
                self.end(true);
                return Err(UploadError::Client);
            }
            Poll::Ready(Err(error @ TransferError::Invalid(_))) => {
                self.end(true);
                return Err(UploadError::Refused(Own::refuse_body(&error)));
            }
        }
        Ok(true)
    }

    fn end(&mut self, cut: bool) {
        self.passed = self.passed();
        (self.body, self.cut) = (None, cut);
    }
}
