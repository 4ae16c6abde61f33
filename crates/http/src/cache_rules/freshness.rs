//! Decides whether a stored response can be sent without contacting a backend.

use std::time::Duration;

use super::directives::Directives;

/// How long a response may be reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// The age up to which the response is fresh. Zero means that every use needs a validation.
    pub lifetime: Duration,
    /// The response's `Age` header. Its current age adds the time since the request was sent
    /// (RFC 9111, section 4.2.3). `Date` plays no part, so the backend's clock may be wrong.
    pub reported_age: Duration,
    /// How long after its lifetime the response may be sent while it is being revalidated.
    pub stale_while_revalidate: Duration,
    /// How long after its lifetime the response may be sent in place of an error.
    pub stale_if_error: Duration,
    /// Whether a client may ask for the response after its lifetime, with `max-stale`.
    pub allows_max_stale: bool,
    /// The backend has marked the response as the same for all clients, whatever their credentials.
    pub allows_credentials: bool,
    /// The response has a directive that RFC 9111 requires for requests with `Authorization`.
    pub allows_authorization: bool,
    /// The lifetime is the route's `default_ttl`, which counts from the arrival of the response.
    pub is_default: bool,
    /// The backend has not allowed sharing, either with `public` or with a lifetime of its own.
    pub may_be_personal: bool,
}

/// What a stored response can be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usability {
    /// It can be sent.
    Fresh,
    /// The response is stale, but the client accepts that.
    AcceptedStale,
    /// The response can be sent while it is revalidated in the background.
    WhileRevalidating,
    /// It can be sent only if the backend fails.
    OnError,
    /// The response must be revalidated first.
    Expired,
}

impl Freshness {
    /// Evaluates a response of this `age` for a request with these directives.
    #[inline]
    pub fn usability(&self, age: Duration, request: &Directives) -> Usability {
        let is_rejected = request.no_cache
            || request.max_age.is_some_and(|max_age| age >= max_age)
            || request.min_fresh.is_some_and(|min_fresh| age + min_fresh > self.lifetime);
        let is_within = |window: Duration| age < self.lifetime + window;
        if !is_rejected {
            if age < self.lifetime {
                return Usability::Fresh;
            }
            if is_within(self.stale_while_revalidate) {
                return Usability::WhileRevalidating;
            }
            if self.allows_max_stale && request.max_stale.is_some_and(is_within) {
                return Usability::AcceptedStale;
            }
        }
        if is_within(self.stale_if_error) { Usability::OnError } else { Usability::Expired }
    }

    /// Whether the response could serve more than the request that fetched it. The time that the
    /// fetch took is disregarded, because the requests that waited for it are just as old.
    pub fn is_reusable(&self) -> bool {
        self.reported_age < self.lifetime + self.stale_while_revalidate
    }

    /// The remaining lifetime at this `age`, in whole seconds. It is negative for a stale response.
    pub fn ttl_seconds(&self, age: Duration) -> i64 {
        let seconds = self.lifetime.as_secs() as i64 - age.as_secs() as i64;
        if age < self.lifetime { seconds } else { seconds.min(-1) }
    }
}

/// Whether `stale-if-error` covers a response with this status (RFC 5861, section 4).
pub fn is_error_status(status: u16) -> bool {
    matches!(status, 500 | 502 | 503 | 504)
}
