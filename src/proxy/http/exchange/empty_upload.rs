//! `Expect: 100-continue` on a request without a body.
//!
//! Many backends skip the 100 response when there is no body to wait for, and botocore then misreads
//! the next response on its connection. The 100 is therefore generated here, as nginx does.

use std::future::poll_fn;
use std::task::Poll;

use crate::net::body::Passed;

use super::Exchange;

impl Exchange<'_> {
    /// Sends the 100 response if the client expects one and has nothing to send. A 100 from the
    /// backend is then not forwarded.
    pub(super) fn continue_empty_upload(&mut self) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let request = &mut *self.request;
            let is_empty = request.body.is_none() && request.sent_body == Passed::default();
            if request.expects_continue && is_empty {
                request.expects_continue = false;
                // An error shows when the final response is sent.
                let _ = self.client.send(cx, b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            Poll::Ready(())
        })
    }
}
