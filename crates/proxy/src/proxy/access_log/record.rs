use std::sync::Arc;
use std::time::Duration;

use crate::base::{BackendSocket, ClientAddr, ListenAddr, RuleName};
use crate::http::message::Version;
use crate::proxy::Outcome;
use crate::proxy::http::RequestStrings;

/// A finished session or request.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The end time in Unix milliseconds.
    pub(crate) ended_ms: u64,
    pub(crate) rule: RuleName,
    pub(crate) client: ClientAddr,
    pub(crate) listener: ListenAddr,
    /// The last backend tried, if any.
    pub(crate) backend: Option<BackendSocket>,
    pub(crate) handshake: Duration,
    pub(crate) wait: Duration,
    pub(crate) connect: Duration,
    pub(crate) total: Duration,
    pub(crate) up: u64,
    pub(crate) down: u64,
    /// Number of backends tried.
    pub(crate) attempts: u32,
    pub(crate) outcome: Outcome,
    /// Present for TLS connections and for errors that have details.
    pub(crate) tls: Option<Box<TlsDetails>>,
    /// `None` for a TCP session.
    pub(crate) request: Option<RequestDetails>,
    /// The comma-separated names of the shadow limits that would have rejected the client.
    pub(crate) shadow_limits: Option<Box<str>>,
}

/// The additional fields of an HTTP request.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestDetails {
    pub(crate) strings: RequestStrings,
    /// `None` if no route matched, and empty for the rule's own backends.
    pub(crate) route: Option<Arc<str>>,
    /// The user name. The status shows whether authentication succeeded.
    pub(crate) user: Option<Box<str>>,
    pub(crate) version: Version,
    /// 0 if no response was sent, and 499 if the client disconnected first, as in nginx.
    pub(crate) status: u16,
    /// The final status of a gRPC call.
    pub(crate) grpc_status: Option<&'static str>,
    /// The `reason` label.
    pub(crate) reason: &'static str,
    /// Time from the request headers to the start of the response.
    pub(crate) first_byte: Duration,
    /// The content encoding, if this node compressed the response.
    pub(crate) encoding: Option<&'static str>,
    /// What the cache did, if the request reached it.
    pub(crate) cache: Option<&'static str>,
}

/// The TLS details of a session, and any error text.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsDetails {
    /// The negotiated version; `None` for passthrough or a failed handshake.
    pub(crate) version: Option<&'static str>,
    /// The SNI name.
    pub(crate) server_name: Option<Box<str>>,
    /// The identity from the client certificate.
    pub(crate) identity: Option<Box<str>>,
    /// The `authorization` entry that denied the client, or `default`.
    pub(crate) denied_by: Option<Box<str>>,
    /// The error in the PROXY header, the TLS session or the backend connect.
    pub(crate) error: Option<Box<str>>,
}
