//! A chunked body on its way through a relay.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use crate::http::chunked::{ChunkedBody, Output};
use crate::http::edits::Edits;
use crate::http::grpc::GrpcStatus;
use crate::net::body::{BodyEnd, BodyFilter, BodyTransfer, Filtered};

use super::call::{CallStatus, GrpcCall};

/// A body of a request or an answer.
pub(super) type Body<'a> = BodyTransfer<'a, Chunks>;

/// Reads along with a chunked body, and finds its end.
#[derive(Debug)]
pub(super) struct Chunks {
    body: ChunkedBody,
    /// Bytes of content that may still come.
    left: u64,
    /// Bytes passed on that are no content.
    framing: u64,
    /// Learns how a call of gRPC has ended.
    call: Option<CallStatus>,
    /// Request headers that the route replaces or removes. Trailers with these names are dropped.
    edits: Option<Arc<Edits>>,
}

impl Chunks {
    pub(super) fn new(output: Output, most: Option<u64>) -> Self {
        let left = most.unwrap_or(u64::MAX);
        Chunks { body: ChunkedBody::new(output), left, framing: 0, call: None, edits: None }
    }

    /// The body of a request whose headers are changed by `edits`.
    pub(super) fn of_request(max_body: Option<u64>, edits: Option<Arc<Edits>>) -> Self {
        Chunks { edits, ..Self::new(Output::Chunks, max_body) }
    }

    /// The answer to a call of gRPC, whose trailers are its metadata and tell how it has ended.
    pub(super) fn answering(call: &GrpcCall, output: Output) -> Self {
        let body = ChunkedBody::new(output).with_metadata();
        Chunks { body, left: u64::MAX, framing: 0, call: Some(call.status.clone()), edits: None }
    }

    /// See [`ChunkedBody::with_max_header`].
    pub(super) fn with_max_header(self, max_header: usize) -> Self {
        Chunks { body: self.body.with_max_header(max_header), ..self }
    }
}

impl BodyFilter for Chunks {
    fn filter(&mut self, read: &mut [u8]) -> io::Result<Filtered> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let done = self.body.filter(read).map_err(invalid)?;
        self.left =
            self.left.checked_sub(done.content as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        self.framing += (done.forward - done.content) as u64;
        let end = done.ended.then(|| {
            if let Some(call) = &self.call
                && let Some(status) = GrpcStatus::in_trailers(self.body.trailers())
            {
                call.set(status);
            }
            let tail = match (self.body.trailers(), &self.edits) {
                ([], _) => Cow::Borrowed(&[][..]),
                (trailers, None) => Cow::Owned(trailers.to_vec()),
                (trailers, Some(edits)) => Cow::Owned(without_replaced(trailers, edits)),
            };
            self.framing += tail.len() as u64;
            BodyEnd { used: done.used, tail }
        });
        Ok(Filtered { keep: done.forward, end })
    }

    fn framing(&self) -> u64 {
        self.framing
    }
}

/// Some backends merge trailers into the headers, where they would undo the route's edits.
fn without_replaced(trailers: &[u8], edits: &Edits) -> Vec<u8> {
    let is_replaced = |line: &[u8]| {
        let colon = line.iter().position(|byte| *byte == b':');
        let name = colon.and_then(|colon| std::str::from_utf8(&line[..colon]).ok());
        name.is_some_and(|name| edits.replaces(name))
    };
    let lines = trailers.split_inclusive(|byte| *byte == b'\n');
    lines.filter(|line| !is_replaced(line)).flatten().copied().collect()
}
