//! The gRPC properties of a request.

use std::time::Duration;

use super::GrpcStatus;
use crate::message::Field;

/// Maximum number of digits in `grpc-timeout`.
const MAX_TIMEOUT_DIGITS: usize = 8;

/// A gRPC call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// How long the client waits for the call to complete. `None` means no deadline.
    pub timeout: Option<Duration>,
}

impl Call {
    /// Reads the call's properties from the request headers.
    pub fn from_fields(fields: &[Field<'_>]) -> Call {
        let timeout = fields.iter().find(|field| field.name.eq_ignore_ascii_case("grpc-timeout"));
        Call { timeout: timeout.and_then(|field| parse_timeout(field.value)) }
    }

    /// Whether the client's deadline has expired, given the time `elapsed` since the headers
    /// arrived. Allows a margin, because the client's timer started slightly earlier.
    pub fn is_expired(&self, elapsed: Duration) -> bool {
        const MAX_MARGIN: Duration = Duration::from_secs(1);
        self.timeout.is_some_and(|timeout| elapsed + (timeout / 10).min(MAX_MARGIN) >= timeout)
    }

    /// This call with the timeout that was left when a backend had received the request, after
    /// `delay`. `None` means that the backend is still waiting for the client.
    #[must_use]
    pub fn left_for_backend(self, delay: Option<Duration>) -> Call {
        /// Allows for connecting and forwarding, so that a timeout of exactly 1 s still counts.
        const NORMAL_DELAY: Duration = Duration::from_millis(100);
        let lost = delay.map_or(Duration::MAX, |delay| delay.saturating_sub(NORMAL_DELAY));
        Call { timeout: self.timeout.map(|timeout| timeout.saturating_sub(lost)) }
    }

    /// Whether the timeout is long enough to blame the backend for exceeding it. Clients with very
    /// short deadlines, as in hedged calls, must not get a backend ejected for everyone else.
    pub fn has_reasonable_timeout(&self) -> bool {
        const MIN_TIMEOUT: Duration = Duration::from_secs(1);
        self.timeout.is_none_or(|timeout| timeout >= MIN_TIMEOUT)
    }

    /// Maps the gRPC `status` that a backend returned to an HTTP status for passive health checks.
    /// Exceeding a deadline below 1 s counts as a cancellation by the client, not as a failure.
    pub fn health_status(&self, status: GrpcStatus) -> u16 {
        match status {
            GrpcStatus::DeadlineExceeded if !self.has_reasonable_timeout() => {
                GrpcStatus::Cancelled.as_http()
            }
            _ => status.as_http(),
        }
    }
}

/// Whether a `Content-Type` is gRPC with any encoding, such as `application/grpc+proto`.
/// `application/grpc-web` is a different protocol and does not match.
pub fn is_grpc(content_type: &[u8]) -> bool {
    const TYPE: &[u8] = b"application/grpc";
    content_type.split_at_checked(TYPE.len()).is_some_and(|(prefix, rest)| {
        prefix.eq_ignore_ascii_case(TYPE) && matches!(rest, [] | [b'+' | b';' | b' ' | b'\t', ..])
    })
}

/// Parses `grpc-timeout`: up to 8 digits and a unit, such as `1S`. Returns `None` if the value is
/// invalid or zero. Clients do not send zero, and servers disagree on whether it means no timeout
/// or an expired one.
pub fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.len() > MAX_TIMEOUT_DIGITS || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    let timeout = match unit {
        b'H' => Duration::from_secs(number * 3600),
        b'M' => Duration::from_secs(number * 60),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    };
    (!timeout.is_zero()).then_some(timeout)
}
