//! A call of gRPC on its way: what its client has said of it, and how it ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::base::time;
use crate::http::grpc::{Call, GrpcStatus};
use crate::http::message::Field;
use crate::proxy::outcome::{Outcome, Reason, Side};

/// What a request has that is a call of gRPC.
#[derive(Clone, Debug)]
pub(super) struct GrpcCall {
    pub(super) call: Call,
    pub(super) status: CallStatus,
}

/// The status of a call. It may be found last of all, among the trailers.
#[derive(Clone, Debug)]
pub(super) struct CallStatus(Arc<AtomicU8>);

impl CallStatus {
    const NONE: u8 = u8::MAX;

    pub(super) fn set(&self, status: GrpcStatus) {
        self.0.store(status.number(), Relaxed);
    }

    pub(super) fn get(&self) -> Option<GrpcStatus> {
        GrpcStatus::ALL.get(usize::from(self.0.load(Relaxed))).copied()
    }
}

impl GrpcCall {
    pub(super) fn new(fields: &[Field<'_>]) -> Self {
        let status = CallStatus(Arc::new(AtomicU8::new(CallStatus::NONE)));
        GrpcCall { call: Call::by(fields), status }
    }

    /// The status of HTTP by which to judge its backend, whose answer has begun with `status`.
    pub(super) fn judge(&self, status: u16) -> u16 {
        self.status.get().map_or(status, |status| self.call.judge(status))
    }

    /// How it ended that took `total`, and whose log has this `status`, `reason` and `side`.
    pub(super) fn outcome(
        &self,
        total: Duration,
        status: u16,
        reason: &str,
        side: Side,
    ) -> GrpcStatus {
        self.status.get().unwrap_or_else(|| match side {
            // An answer that is none of gRPC: what its client makes of it.
            _ if !matches!(status, 0 | 200 | 499) => GrpcStatus::of_http(status),
            // The answer is whole, and says nothing.
            _ if reason == Reason::Ok.label() => GrpcStatus::Unknown,
            // Most clients end a call by themselves when its time is over.
            _ if self.call.has_run_out(total) => GrpcStatus::DeadlineExceeded,
            // Or ours is.
            _ if matches!(reason, "request_timeout" | "idle_timeout" | "grpc_timeout") => {
                GrpcStatus::DeadlineExceeded
            }
            Side::Client => GrpcStatus::Cancelled,
            Side::Proxy | Side::Upstream => GrpcStatus::Unavailable,
        })
    }

    /// Trailers for a client whose answer was cut off; its call `began` then.
    pub(super) fn last_words(&self, began: Instant, end: &Outcome) -> Vec<u8> {
        let total = time::now().saturating_duration_since(began);
        let status = self.outcome(total, 0, end.reason.label(), end.side).number();
        let message = "the response was truncated";
        format!("grpc-status: {status}\r\ngrpc-message: {message}\r\n\r\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_without_a_status_has_that_of_its_end() {
        let timeout = [Field { name: "grpc-timeout", value: b"10S" }];
        let call = GrpcCall::new(&timeout);
        let after = Duration::from_secs;
        let ended = |seconds, reason, side| call.outcome(after(seconds), 200, reason, side);
        assert_eq!(ended(1, "ok", Side::Client), GrpcStatus::Unknown);
        let html = call.outcome(after(1), 502, "ok", Side::Client);
        assert_eq!(html, GrpcStatus::Unavailable);
        assert_eq!(ended(1, "client_gone", Side::Client), GrpcStatus::Cancelled);
        assert_eq!(ended(9, "client_gone", Side::Client), GrpcStatus::DeadlineExceeded);
        assert_eq!(ended(1, "answer_truncated", Side::Upstream), GrpcStatus::Unavailable);
        call.status.set(GrpcStatus::NotFound);
        assert_eq!(ended(9, "client_gone", Side::Client), GrpcStatus::NotFound);
    }
}
