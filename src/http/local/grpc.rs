//! Refusals of calls of gRPC: the status stands in the head, and there is no body.

use super::super::encode;
use super::super::forward::{write_connection, write_status};
use super::super::grpc::{GrpcStatus, write_message};
use super::{LocalHop, LocalResponse, own_field, write_limits};

impl LocalResponse<'_> {
    /// Writes what a client of gRPC takes for the end of its call, with `reason` as its message.
    pub(super) fn write_to_grpc(
        &self,
        out: &mut Vec<u8>,
        hop: &LocalHop<'_>,
        (status, reason): (GrpcStatus, &str),
    ) {
        let own = |out: &mut Vec<u8>, name, value: &[u8]| own_field(out, hop, name, value);
        write_status(out, 200, "OK");
        own(out, "Server", b"tidegate");
        own(out, "Date", hop.date.as_bytes());
        encode::field(out, "Content-Type", b"application/grpc");
        out.extend_from_slice(b"Content-Length: 0\r\ngrpc-status: ");
        encode::number(out, status.number().into());
        out.extend_from_slice(b"\r\ngrpc-message: ");
        write_message(out, reason);
        out.extend_from_slice(b"\r\n");
        if let Some(seconds) = self.wait() {
            own(out, "Retry-After", seconds.to_string().as_bytes());
            // Of gRPC's own retries (gRFC A6), where the client has them.
            out.extend_from_slice(b"grpc-retry-pushback-ms: ");
            encode::number(out, seconds.saturating_mul(1000));
            out.extend_from_slice(b"\r\n");
        } else if matches!(self.status, 413 | 414 | 431) {
            // As large, it would be refused again.
            out.extend_from_slice(b"grpc-retry-pushback-ms: -1\r\n");
        }
        write_limits(out, self.limits);
        own(out, "X-Request-Id", hop.request_id.as_bytes());
        write_connection(out, hop.version, hop.keep_alive);
        hop.edits.write(out, hop.values);
        out.extend_from_slice(b"\r\n");
    }
}
