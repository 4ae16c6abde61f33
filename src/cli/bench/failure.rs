//! Why an exchange failed, by kinds that a script can count.

use std::fmt;
use std::io;

use serde::Serialize;

use crate::base::text::masked;
use crate::net::tls::HandshakeFault;
use crate::net::{is_out_of_ports, is_resource_exhaustion};

/// A kind of failure. Its name in lower case is the one in the JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// Nobody listens there.
    Refused,
    /// No connection for another reason.
    Connect,
    /// This machine has no port left for another connection.
    NoLocalPort,
    /// This process or machine has no descriptor, buffer or memory left.
    NoResources,
    /// The handshake failed.
    Tls,
    /// Nothing came in time.
    Timeout,
    /// The other side ended the connection before its answer was whole.
    Closed,
    /// The other side reset the connection.
    Reset,
    /// The answer is none that a proxy could pass on.
    BadAnswer,
    /// The connection or its stream broke in another way.
    Broken,
}

impl FailureKind {
    /// As the JSON has it.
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

    /// Whether there was no connection: the next attempt waits a little.
    pub(super) fn is_of_connecting(self) -> bool {
        use FailureKind as Kind;
        matches!(
            self,
            Kind::Refused | Kind::Connect | Kind::NoLocalPort | Kind::NoResources | Kind::Tls
        )
    }
}

/// One failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Its kind.
    pub kind: FailureKind,
    /// What happened, for people.
    pub what: String,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, what: impl fmt::Display) -> Failure {
        // Some of the text may come from the other side.
        let what = masked(&what.to_string());
        Failure { kind, what }
    }

    /// No connection came about.
    pub(super) fn connecting(error: &io::Error) -> Failure {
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

/// Of a connection that was there.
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
    fn from(fault: HandshakeFault) -> Failure {
        let remedy = match fault {
            HandshakeFault::Untrusted(_) => {
                "; specify its CA with `--ca`, or skip verification with `--insecure`"
            }
            HandshakeFault::Protocol(_) => "; for a plaintext server, use `http://` or omit `--tls`",
            _ => "",
        };
        Failure::new(FailureKind::Tls, format!("{fault}{remedy}"))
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
    fn the_label_is_the_name_in_the_json() {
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

    #[test]
    fn what_the_other_side_says_does_not_control_the_terminal() {
        let failure = Failure::new(FailureKind::Broken, "a\x1b[2J\nb\u{202e}");
        assert_eq!(failure.what, "a?[2J?b?");
    }
}
