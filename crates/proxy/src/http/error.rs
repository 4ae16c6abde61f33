//! How a request fails: the status for the client, the side that caused it, and the reason.

use tidegate_base::auth::jwt::TokenError;
use tidegate_http::h1::chunked::ChunkedError;
use tidegate_http::message::error::HeadError;

use crate::outcome::{Outcome, Reason, Side};
use crate::upstream::CutReason;

/// Why a request got no response from a backend, or an incomplete one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProxyError {
    /// The status of the error response, if one can still be sent.
    pub(super) status: u16,
    pub(super) side: Side,
    pub(super) reason: RequestReason,
    /// The value of `Retry-After`, in seconds.
    pub(super) retry_after: Option<u32>,
    /// A rate limit that counts all clients together rejected the request.
    pub(super) is_rule_wide: bool,
    /// The index of the metered limit that rejected the request.
    pub(super) metered_limit: Option<u8>,
}

impl ProxyError {
    /// The client disconnected. As in nginx, this is logged with status 499.
    pub(super) const CLIENT_GONE: Self =
        Self::new(499, Side::Client, RequestReason::Connection(Reason::ClientGone));

    /// A rate limit closes the connection without a response. As in nginx, this is logged with
    /// status 444.
    pub(super) const DROPPED: Self =
        Self::new(444, Side::Client, RequestReason::Connection(Reason::RateLimited));

    /// No backend has processed the request, but too much of its body was sent to send it again. An
    /// HTTP/2 client gets REFUSED_STREAM instead of the status, so that it can do that itself.
    pub(super) const UNPROCESSED: Self = Self::new(502, Side::Upstream, RequestReason::Unprocessed);

    const fn new(status: u16, side: Side, reason: RequestReason) -> Self {
        ProxyError {
            status,
            side,
            reason,
            retry_after: None,
            is_rule_wide: false,
            metered_limit: None,
        }
    }

    /// An error that the client caused.
    pub(super) fn client(status: u16, reason: impl Into<RequestReason>) -> Self {
        Self::new(status, Side::Client, reason.into())
    }

    /// An error that this node caused.
    pub(super) fn proxy(status: u16, reason: impl Into<RequestReason>) -> Self {
        Self::new(status, Side::Proxy, reason.into())
    }

    /// An error that a backend or an auth service caused.
    pub(super) fn upstream(status: u16, reason: impl Into<RequestReason>) -> Self {
        Self::new(status, Side::Upstream, reason.into())
    }

    /// An error with the reason and the side of `outcome`.
    pub(super) fn from_outcome(status: u16, outcome: Outcome) -> Self {
        Self::new(status, outcome.side, outcome.reason.into())
    }

    pub(super) fn with_retry_after(self, seconds: u32) -> Self {
        ProxyError { retry_after: Some(seconds), ..self }
    }

    pub(super) fn has_reason(&self, reason: Reason) -> bool {
        self.reason == reason.into()
    }

    /// Whether the client ended the request, by disconnecting or with its gRPC deadline.
    pub(super) fn is_cancellation(&self) -> bool {
        self.has_reason(Reason::ClientGone) || self.has_reason(Reason::GrpcTimeout)
    }

    /// Whether the request was aborted because its backend went down or was drained with `--cut`.
    pub(super) fn is_cut(&self) -> bool {
        self.has_reason(Reason::DownCut) || self.has_reason(Reason::DrainCut)
    }

    /// The outcome of a client connection that closes because of this error.
    pub(super) fn outcome(&self) -> Outcome {
        match self.reason {
            RequestReason::Connection(reason) => Outcome::new(reason, self.side),
            _ => Outcome::new(Reason::ClientGone, self.side),
        }
    }
}

impl From<HeadError> for ProxyError {
    fn from(error: HeadError) -> Self {
        ProxyError::client(error.status(), RequestReason::Head(error))
    }
}

impl From<CutReason> for ProxyError {
    /// The client gets no response, so the status is 0.
    fn from(reason: CutReason) -> Self {
        ProxyError::from_outcome(0, reason.into())
    }
}

macro_rules! request_reasons {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)*) => {
        /// Why a request ended: the `reason` of the access log and of error responses.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum RequestReason {
            /// A reason that also applies to connections.
            Connection(Reason),
            /// The head of the request or the response is invalid.
            Head(HeadError),
            /// The chunks or the trailers of the request are invalid.
            Chunked(ChunkedError),
            /// JWT authentication rejected the request.
            Token(TokenError),
            $($(#[$doc])* $name,)*
        }

        impl RequestReason {
            /// The label in logs. Labels never change.
            pub(super) fn label(self) -> &'static str {
                match self {
                    Self::Connection(reason) => reason.label(),
                    Self::Head(error) => error.label(),
                    Self::Chunked(error) => error.label(),
                    Self::Token(error) => error.label(),
                    $(Self::$name => $label,)*
                }
            }
        }

        const LABELS: &[&str] = &[$($label,)*];
    };
}

request_reasons! {
    Redirect = "redirect",
    /// The request fetched the token of an http-01 challenge.
    AcmeChallenge = "acme_challenge",
    HeaderTimeout = "header_timeout",
    /// An HTTP/2 request is malformed, so its stream was reset.
    StreamRefused = "stream_refused",
    BadPath = "bad_path",
    /// A backend could interpret the path as belonging to a route with stricter protection.
    AmbiguousPath = "ambiguous_path",
    /// An entry of `block` matches the request.
    Blocked = "blocked",
    /// The request has conflicting values for the key of a rate limit.
    AmbiguousKey = "ambiguous_key",
    /// The `Access-Control-Request-Method` of a CORS preflight is not a single method.
    BadPreflight = "bad_preflight",
    MethodNotAllowed = "method_not_allowed",
    MaxForwards = "max_forwards",
    Loop = "loop",
    BodyTooLarge = "body_too_large",
    BodyTimeout = "body_timeout",
    /// A reload removed the rule or the route.
    Reloaded = "reloaded",
    AuthRequired = "auth_required",
    AuthFailed = "auth_failed",
    /// Too many passwords are waiting to be verified.
    AuthBusy = "auth_busy",
    /// The auth service denied the request.
    AuthDenied = "auth_refused",
    AuthUnavailable = "auth_unavailable",
    AuthTimeout = "auth_timeout",
    AuthBadResponse = "auth_bad_answer",
    /// The callback of an OIDC sign-in has created a session.
    OidcSignedIn = "oidc_signed_in",
    OidcSignedOut = "oidc_signed_out",
    /// The provider returned an error instead of a code.
    OidcDenied = "oidc_denied",
    OidcInvalidCallback = "oidc_invalid_callback",
    OidcHttpsRequired = "oidc_https_required",
    /// Several sign-ins in a row have not yielded a usable session.
    OidcLoop = "oidc_loop",
    OidcProviderError = "oidc_provider_error",
    OidcUnavailable = "oidc_unavailable",
    /// The backend closed the connection without a response.
    NoResponse = "no_answer",
    /// A backend's GOAWAY excluded the request after its body had left the replay buffer.
    Unprocessed = "unprocessed",
    /// The backend sent data before it received the request.
    UnsolicitedResponse = "unasked_answer",
    FirstByteTimeout = "first_byte_timeout",
    /// The start of the response body is invalid.
    BadResponseChunk = "bad_chunk",
    /// The backend switched to a protocol that the client did not offer.
    UnsolicitedUpgrade = "switch_not_asked_for",
    /// The backend expects this proxy to follow `X-Accel-Redirect`.
    AccelRedirect = "x_accel_redirect",
    /// The backend or the route cannot serve a WebSocket.
    NoWebSocket = "no_websocket",
    BadWebSocketAccept = "bad_websocket_accept",
    WebSocketNotAccepted = "websocket_not_accepted",
    /// The request has `only-if-cached`, and no stored response is usable.
    NotCached = "not_cached",
    /// The client stopped reading a coalesced response, which held up its other clients.
    SlowReader = "slow_reader",
}

/// Every `reason` that the access log can report for a request or a connection. Labels may repeat.
pub fn reason_labels() -> impl Iterator<Item = &'static str> {
    use ChunkedError::{Extension, LineEnd, Size, Trailer, TrailersTooLarge};
    let connections = Reason::ALL.iter().map(|reason| reason.label());
    connections
        .chain(HeadError::ALL.iter().map(|error| error.label()))
        .chain([Size, Extension, LineEnd, Trailer, TrailersTooLarge].map(ChunkedError::label))
        .chain(TokenError::ALL.iter().map(|error| error.label()))
        .chain(LABELS.iter().copied())
}

impl From<Reason> for RequestReason {
    fn from(reason: Reason) -> Self {
        RequestReason::Connection(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_is_documented() {
        let page = tidegate_test_support::pages::read_page("docs/reference/metrics.md");
        for label in LABELS {
            assert!(
                page.contains(&format!("`{label}`")),
                "{label} is not in docs/reference/metrics.md"
            );
        }
    }
}
