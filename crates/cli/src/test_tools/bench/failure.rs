//! Classifies failed exchanges for the report.

use std::{fmt, io};

use serde::Serialize;
use tidegate_base::common::text::masked;
use tidegate_net::tls::HandshakeFault;
use tidegate_net::{is_out_of_ports, is_resource_exhaustion};

/// A kind of failure. The snake_case variant names appear in the JSON report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The connection was refused.
    Refused,
    /// Connecting failed for another reason.
    Connect,
    /// This host has run out of ephemeral ports.
    NoLocalPort,
    /// This process or host has run out of descriptors, buffers or memory.
    NoResources,
    /// The TLS handshake failed.
    Tls,
    /// The exchange timed out.
    Timeout,
    /// The peer closed the connection before the response was complete.
    Closed,
    /// The peer reset the connection or stream.
    Reset,
    /// The response is malformed.
    BadAnswer,
    /// Any other connection or stream error.
    Broken,
}

impl FailureKind {
    /// The name used in the JSON report.
    pub fn label(self) -> &'static str {
        match self {
            FailureKind::Refused => "refused",
            FailureKind::Connect => "connect",
            FailureKind::NoLocalPort => "no_local_port",
            FailureKind::NoResources => "no_resources",
            FailureKind::Tls => "tls",
            FailureKind::Timeout => "timeout",
            FailureKind::Closed => "closed",
            FailureKind::Reset => "reset",
            FailureKind::BadAnswer => "bad_answer",
            FailureKind::Broken => "broken",
        }
    }

    /// Whether no connection was established, in which case the next attempt is delayed.
    pub(super) fn is_connect_failure(self) -> bool {
        use FailureKind as Kind;
        matches!(
            self,
            Kind::Refused | Kind::Connect | Kind::NoLocalPort | Kind::NoResources | Kind::Tls
        )
    }
}

/// A failed exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind of failure.
    pub kind: FailureKind,
    /// A human-readable description.
    pub message: String,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, message: impl fmt::Display) -> Failure {
        // The text may include data from the peer.
        let message = masked(&message.to_string());
        Failure { kind, message }
    }

    /// Classifies an error from `connect`.
    pub(super) fn from_connect_error(error: &io::Error) -> Failure {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused => FailureKind::Refused,
            _ if is_out_of_ports(error) => FailureKind::NoLocalPort,
            _ if is_resource_exhaustion(error) => FailureKind::NoResources,
            _ => FailureKind::Connect,
        };
        Failure::new(kind, error)
    }

    pub(super) fn closed() -> Failure {
        Failure::new(FailureKind::Closed, "the connection closed before the response was complete")
    }
}

/// Classifies an error on an established connection.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::ConnectionReset => Failure::new(FailureKind::Reset, error),
            io::ErrorKind::InvalidData => Failure::new(FailureKind::BadAnswer, error),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe => Failure::closed(),
            _ => Failure::new(FailureKind::Broken, error),
        }
    }
}

impl From<HandshakeFault> for Failure {
    fn from(error: HandshakeFault) -> Failure {
        let hint = match error {
            HandshakeFault::Untrusted(_) => {
                "; specify its CA with `--ca`, or skip verification with `--insecure`"
            }
            HandshakeFault::Protocol(_) => {
                "; for a plaintext server, use `http://` or omit `--tls`"
            }
            _ => "",
        };
        Failure::new(FailureKind::Tls, format!("{error}{hint}"))
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Failure {
        match error.is_io() {
            true => error.into_io().map_or_else(Failure::closed, Failure::from),
            false if error.is_remote() => Failure::new(FailureKind::Reset, error),
            false => Failure::new(FailureKind::Broken, error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_matches_the_json_name() {
        use FailureKind as Kind;
        for kind in [
            Kind::Refused,
            Kind::Connect,
            Kind::NoLocalPort,
            Kind::NoResources,
            Kind::Tls,
            Kind::Timeout,
            Kind::Closed,
            Kind::Reset,
            Kind::BadAnswer,
            Kind::Broken,
        ] {
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.label());
        }
    }

    /// Escape sequences, newlines and bidirectional overrides in a failure message become `?`.
    #[test]
    fn peer_text_cannot_control_the_terminal() {
        let failure = Failure::new(FailureKind::Broken, "a\x1b[2J\nb\u{202e}");
        assert_eq!(failure.message, "a?[2J?b?");
    }
}
