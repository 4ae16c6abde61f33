//! Collects a request body while it streams to the primary backend.

use std::fmt;

use crate::http::body::Frame;
use crate::proxy::http::stream::BodyObserver;
use crate::proxy::mirror_stats::DropReason;

use super::copy::RequestCopy;
use super::send;

/// Holds a copy until its body is complete, so that the mirror never receives part of a request.
pub(super) struct BodyCapture(Option<RequestCopy>);

impl BodyCapture {
    pub(super) fn new(copy: RequestCopy) -> Self {
        BodyCapture(Some(copy))
    }

    fn discard(&mut self, reason: DropReason) {
        if let Some(copy) = self.0.take() {
            copy.comparison.set_dropped(reason);
        }
    }
}

impl BodyObserver for BodyCapture {
    fn on_frame(&mut self, frame: Frame<'_>) {
        let is_last = frame.end;
        if let Some(Err(reason)) = self.0.as_mut().map(|copy| copy.append(frame)) {
            self.discard(reason);
        }
        if let Some(copy) = self.0.take_if(|_| is_last) {
            send::spawn(copy);
        }
    }
}

impl Drop for BodyCapture {
    fn drop(&mut self) {
        self.discard(DropReason::BodyIncomplete);
    }
}

impl fmt::Debug for BodyCapture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyCapture").finish_non_exhaustive()
    }
}
