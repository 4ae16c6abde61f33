//! Reads and writes messages on a [`MessageStream`](tidegate_http::transport::message_stream::MessageStream), which is either an
//! HTTP/1 connection or an HTTP/2 stream. The rest of the proxy sees only heads and frames.
//!
//! ```text
//!   stream ─ poll_response ─▶ ResponseHead          OutgoingHead ─┐
//!   stream ─ BodyReader ─▶ Frame ─ BodyFilter ─▶ BodyWriter ──────┴─▶ stream
//!            └─────────── Pump: splice, if both are unfiltered HTTP/1 ─┘
//! ```

mod backlog;
pub(super) mod bandwidth;
mod outgoing_head;
mod pump;
mod reader;
mod request_body;
mod response;
mod scratch;
#[cfg(test)]
mod tests;
mod writer;

pub(super) use backlog::Backlog;
pub(super) use outgoing_head::OutgoingHead;
pub(super) use pump::{FILTER_COST, Pump, YIELD_BUDGET_BYTES};
pub(super) use reader::{BodyError, BodyObserver, BodyReader, BodyRules, BodyStart};
pub(super) use request_body::RequestBody;
pub(super) use response::{HandledHead, PolledHead, poll_response};
pub(super) use writer::BodyWriter;
