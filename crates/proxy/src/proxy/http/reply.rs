//! The responses that a filter or a route can give instead of forwarding a request.

use std::sync::Arc;

use crate::http::header_list::HeaderList;
use crate::proxy::outcome::{Reason, Side};

use super::error::{ProxyError, RequestReason};

/// A response that does not come from the route's backends.
#[derive(Debug)]
pub(super) enum Reply {
    /// An error page, or a gRPC status.
    Error(ProxyError),
    Redirect {
        status: u16,
        location: Box<[u8]>,
    },
    Fixed(Arc<FixedResponse>),
    /// The key authorization of an http-01 challenge.
    AcmeChallenge(Box<str>),
    /// The response of another service, such as the auth service.
    Relayed(Box<BufferedResponse>),
}

/// A response whose content is known when the configuration is loaded.
#[derive(Debug)]
pub(super) struct FixedResponse {
    pub(super) status: u16,
    pub(super) content_type: String,
    pub(super) body: Vec<u8>,
}

/// A complete response in memory.
#[derive(Debug)]
pub(super) struct BufferedResponse {
    /// The response status, and the reason and side for the access log.
    pub(super) cause: ProxyError,
    pub(super) reason_phrase: String,
    pub(super) fields: HeaderList,
    /// `None` if the headers indicate that no body follows.
    pub(super) body: Option<Vec<u8>>,
    /// The response is a sign-in redirect that replaced the 401 for a request with `Authorization`.
    pub(super) hides_failed_login: bool,
}

impl Reply {
    /// The status, the reason and the side for the access log.
    pub(super) fn outcome(&self) -> (u16, RequestReason, Side) {
        match self {
            Reply::Error(error) => (error.status, error.reason, error.side),
            Reply::Redirect { status, .. } => (*status, RequestReason::Redirect, Side::Proxy),
            Reply::Fixed(fixed) => (fixed.status, Reason::Ok.into(), Side::Proxy),
            Reply::AcmeChallenge(_) => (200, RequestReason::AcmeChallenge, Side::Proxy),
            Reply::Relayed(relayed) => Reply::Error(relayed.cause).outcome(),
        }
    }
}

impl From<ProxyError> for Reply {
    fn from(error: ProxyError) -> Self {
        Reply::Error(error)
    }
}
