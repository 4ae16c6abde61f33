//! A live connection as it tells of itself when it is asked.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::base::{BackendAddr, ClientAddr, ListenAddr, RuleName, stable_hash};

/// One live connection of a client.
#[derive(Clone, Debug)]
pub struct LiveConnection {
    /// Its own, as long as it lives.
    pub id: ConnectionId,
    /// The rule that it goes by.
    pub rule: RuleName,
    /// Where it was accepted.
    pub listener: ListenAddr,
    /// The client; behind a trusted PROXY header the one that it names.
    pub client: ClientAddr,
    /// Where it, or a request on it, is connected to, each once.
    pub backends: Vec<BackendAddr>,
    /// What it carries.
    pub protocol: Protocol,
    /// What it is doing.
    pub activity: Activity,
    /// Since it was accepted.
    pub age: Duration,
    /// Since a byte or a request last moved on it, where that is known.
    pub idle: Option<Duration>,
    /// Requests under way; `None`: it has not begun to take any.
    pub requests: Option<usize>,
    /// Bytes that reached backends; of requests their bodies.
    pub up: u64,
    /// Bytes that reached the client; of answers their bodies.
    pub down: u64,
    /// The version of TLS that it was agreed on with the client here.
    pub tls: Option<&'static str>,
    /// The name that the client asked for by TLS.
    pub server_name: Option<Box<str>>,
    /// The client's identity, by its certificate.
    pub identity: Option<Box<str>>,
}

/// What a connection is doing. Of several requests the one that is furthest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Its PROXY header or its TLS handshake is not over.
    Handshake,
    /// It is over, and the client still reads its end.
    Closing,
    /// No request is under way.
    Idle,
    /// The client has begun a request, and its head is not whole.
    Reading,
    /// For a limit, for a backend with room, or for a connection to one.
    Waiting,
    /// A backend has the request, and has not begun to answer.
    Answering,
    /// Bytes go both ways, or may.
    Relaying,
}

impl Activity {
    /// As the API says it.
    pub fn label(self) -> &'static str {
        match self {
            Activity::Handshake => "handshake",
            Activity::Closing => "closing",
            Activity::Idle => "idle",
            Activity::Reading => "reading",
            Activity::Waiting => "waiting",
            Activity::Answering => "answering",
            Activity::Relaying => "relaying",
        }
    }
}

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Bytes that are not read.
    Tcp,
    /// Requests of HTTP/1.
    Http1,
    /// Requests of HTTP/2.
    Http2,
}

impl Protocol {
    /// As the API says it.
    pub fn label(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Http1 => "http/1.1",
            Protocol::Http2 => "http/2",
        }
    }
}

/// What a connection is called. Its slot finds it without a look at the others, and the digest
/// tells it from those that had the slot before, also of other workers, nodes and starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionId {
    pub(super) slot: u32,
    digest: u32,
}

/// A text that is not a [`ConnectionId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid connection ID; expected a value such as `1f-8c31d2aa`")]
pub struct ConnectionIdError;

impl ConnectionId {
    /// Of the connection in `slot` that was accepted by `listener` so many microseconds after that had
    /// opened. `salt` is random, and the worker's own.
    pub(super) fn new(salt: u64, slot: u32, listener: ListenAddr, began_us: u64) -> Self {
        let whole = format!("{slot} {} {began_us}", listener.0);
        ConnectionId { slot, digest: stable_hash(salt, whole.as_bytes()) as u32 }
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:08x}", self.slot, self.digest)
    }
}

impl FromStr for ConnectionId {
    type Err = ConnectionIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let hex = |part: &str| match part.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => u32::from_str_radix(part, 16).map_err(|_| ConnectionIdError),
            false => Err(ConnectionIdError),
        };
        let (slot, digest) = text.split_once('-').ok_or(ConnectionIdError)?;
        Ok(ConnectionId { slot: hex(slot)?, digest: hex(digest)? })
    }
}

#[cfg(test)]
impl LiveConnection {
    /// One of TCP, of `client` in `slot`.
    pub(super) fn sample(slot: u32, client: std::net::IpAddr) -> Self {
        let listener = ListenAddr(([127, 0, 0, 1], 80).into());
        LiveConnection {
            id: ConnectionId::new(0, slot, listener, 0),
            rule: "web".into(),
            listener,
            client: ClientAddr((client, 1000).into()),
            backends: Vec::new(),
            protocol: Protocol::Tcp,
            activity: Activity::Relaying,
            age: Duration::ZERO,
            idle: None,
            requests: None,
            up: 0,
            down: 0,
            tls: None,
            server_name: None,
            identity: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_it_is_written_and_nothing_else_is() {
        let listener = ListenAddr("127.0.0.1:80".parse().unwrap());
        let id = ConnectionId::new(1, 31, listener, 5);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!(id.to_string().starts_with("1f-"));
        for other in [
            ConnectionId::new(2, 31, listener, 5),
            ConnectionId::new(1, 31, listener, 6),
            ConnectionId::new(1, 30, listener, 5),
        ] {
            assert_ne!(other, id);
        }
        for wrong in ["", "-", "1f", "1f-", "-1", "+1-1", "1f-123456789", "1-2-3", "x-1"] {
            assert_eq!(wrong.parse::<ConnectionId>(), Err(ConnectionIdError), "{wrong}");
        }
    }
}
