//! The HTTPS client that `instant-acme` uses to reach the CA.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{AGE, DATE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, request};
use http_body_util::{BodyExt as _, Full, LengthLimitError};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use tidegate_base::common::text::printable;
use tidegate_base::common::{Endpoint, time};
use tidegate_http::client::{self, Connector};
use tidegate_net::Resolver;
use tidegate_net::tls::{OriginatePlan, Originator, Trust};
use tokio::time::timeout;

use super::error::{RequestError, is_bad_nonce, parse_problem};
use crate::order::FailureKind;
use crate::plan::IssuerPlan;

/// Timeout of one request, including the connection setup and the response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response body.
const MAX_BODY: usize = 256 * 1024;
/// A connection is reused for this long after it was opened.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(30);
const MAX_IDLE_CONNECTIONS: usize = 16;
/// Longer `Retry-After` values are reduced to this, the longest window of Let's Encrypt's limits.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 86_400);
/// How often to request renewal information if the CA does not specify it.
const DEFAULT_RENEWAL_INFO_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const CA_HINT: &str = "for a private CA, set `acme.ca` to its root certificate";
const AGENT: &str = concat!("tidegate/", env!("CARGO_PKG_VERSION"), " instant-acme");

tokio::task_local! {
    /// The `Retry-After` of the latest response within [`with_retry_after`].
    static LATEST_RETRY_AFTER: Cell<Option<Duration>>;
}

/// Runs a library call, and also returns the `Retry-After` of its last successful response.
pub(super) async fn with_retry_after<T>(call: impl Future<Output = T>) -> (T, Option<Duration>) {
    let call = async { (call.await, LATEST_RETRY_AFTER.with(Cell::get)) };
    LATEST_RETRY_AFTER.scope(Cell::new(None), call).await
}

/// An HTTP/1.1 client with a small connection pool. Cheap to clone.
#[derive(Clone)]
pub(super) struct Client {
    resolver: Resolver,
    tls: Arc<OriginatePlan>,
    idle: Arc<Mutex<Vec<Connection>>>,
    /// The latest `Date` from the CA in Unix milliseconds, and when it arrived.
    date: Arc<Mutex<Option<(u64, Instant)>>>,
    had_internal_error: Arc<AtomicBool>,
}

struct Connection {
    server: Endpoint,
    opened: Instant,
    sender: client::Sender,
}

impl Client {
    pub(super) fn new(issuer: &IssuerPlan, resolver: &Resolver) -> Client {
        let trust = issuer.ca.clone().map_or(Trust::System, Trust::Roots);
        let tls = Arc::new(OriginatePlan { trust, server_name: None, certificate: None });
        Client {
            resolver: resolver.clone(),
            tls,
            idle: Arc::default(),
            date: Arc::default(),
            had_internal_error: Arc::default(),
        }
    }

    /// The CA's current time in Unix milliseconds, if it has sent `Date`.
    pub(super) fn server_time(&self) -> Option<u64> {
        let (date_ms, received) = (*self.date.lock())?;
        Some(date_ms + (time::now() - received).as_millis() as u64)
    }

    /// Whether a response has had the status 500 since the last call.
    pub(super) fn take_internal_error(&self) -> bool {
        self.had_internal_error.swap(false, Relaxed)
    }

    /// Sends a request to the CA, and adjusts the response to what `instant-acme` expects. Any
    /// status other than 2xx is an error, except for a bad nonce. Also records the CA's time, its
    /// `Retry-After`, and whether it has returned a 500.
    async fn send(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, RequestError> {
        let (mut head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let server = to_origin_form(&mut head)?;
        let exchange = Box::pin(self.exchange(&server, &head, body.to_bytes()));
        let response = timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| {
            unavailable(format!("no response from {server} in {}s", REQUEST_TIMEOUT.as_secs()))
        })??;
        let (mut parts, body) = response.into_parts();
        self.had_internal_error
            .fetch_or(parts.status == StatusCode::INTERNAL_SERVER_ERROR, Relaxed);
        let date_ms = parse_date(&parts.headers);
        // An error may come from a proxy, and a response with `Age` comes from a cache.
        if parts.status.is_success() && !parts.headers.contains_key(AGE) {
            *self.date.lock() = date_ms.map(|date_ms| (date_ms, time::now()));
        }
        let retry_after = parse_retry_after(&parts.headers, date_ms.unwrap_or_else(time::unix_ms));
        // The library retries with the nonce from this response.
        let has_bad_nonce = parts.status == StatusCode::BAD_REQUEST
            && parse_problem(&body).as_ref().is_some_and(is_bad_nonce);
        if !parts.status.is_success() && !has_bad_nonce {
            return Err(RequestError::from_response(parts.status, retry_after, &body));
        }
        let _ = LATEST_RETRY_AFTER.try_with(|latest| latest.set(retry_after));
        // The library panics on a huge `Retry-After`, and rejects renewal information without one.
        let default = (head.method == Method::GET).then_some(DEFAULT_RENEWAL_INFO_INTERVAL);
        match retry_after.or(default) {
            Some(delay) => parts.headers.insert(RETRY_AFTER, delay.as_secs().into()),
            None => parts.headers.remove(RETRY_AFTER),
        };
        // The library requires 200 from newNonce, which RFC 8555 only recommends.
        if head.method == Method::HEAD && parts.status.is_success() {
            parts.status = StatusCode::OK;
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }

    async fn exchange(
        &self,
        server: &Endpoint,
        head: &request::Parts,
        body: Bytes,
    ) -> Result<Response<Bytes>, RequestError> {
        let request = || Request::from_parts(head.clone(), Full::new(body.clone()));
        // The CA may have closed an idle connection. Sending a request twice is safe, because the
        // CA accepts each nonce only once.
        if let Some(mut connection) = self.take_idle(server)
            && connection.sender.ready().await.is_ok()
            && let Ok(response) = connection.sender.send_request(request()).await
        {
            return self.read_body(connection, response).await;
        }
        let mut connection = self.open(server).await?;
        let response = connection.sender.send_request(request()).await;
        let response =
            response.map_err(|error| unavailable(format!("no response from {server}: {error}")))?;
        self.read_body(connection, response).await
    }

    /// Reads the body of `response`, and then returns `connection` to the idle pool if there is
    /// room.
    async fn read_body(
        &self,
        connection: Connection,
        response: Response<hyper::body::Incoming>,
    ) -> Result<Response<Bytes>, RequestError> {
        let (parts, body) = response.into_parts();
        let server = &connection.server;
        let body = match client::read_body(body, MAX_BODY).await {
            Ok(body) => body,
            // The status of an oversized error page is still meaningful.
            Err(_) if !parts.status.is_success() => {
                return Ok(Response::from_parts(parts, Bytes::new()));
            }
            Err(error) if error.is::<LengthLimitError>() => {
                let message = format!("the response from {server} exceeds {} KiB", MAX_BODY / 1024);
                return Err(RequestError::new(FailureKind::Rejected, message));
            }
            Err(error) => {
                return Err(unavailable(format!("truncated response from {server}: {error}")));
            }
        };
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(connection);
        }
        Ok(Response::from_parts(parts, body))
    }

    /// Takes the most recently used idle connection to `server`. Also drops all idle connections
    /// that are closed or too old.
    fn take_idle(&self, server: &Endpoint) -> Option<Connection> {
        let (mut idle, now) = (self.idle.lock(), time::now());
        idle.retain(|idle| now < idle.opened + MAX_CONNECTION_AGE && !idle.sender.is_closed());
        let index = idle.iter().rposition(|idle| idle.server == *server)?;
        Some(idle.remove(index))
    }

    async fn open(&self, server: &Endpoint) -> Result<Connection, RequestError> {
        let tls = Originator::new(&self.tls, server);
        let stream = Connector::new(server, Some(&tls))
            .connect(&self.resolver)
            .await
            .map_err(|error| unavailable(error.with_ca_hint(CA_HINT)))?;
        let (sender, driver) = client::open(stream, None)
            .await
            .map_err(|error| unavailable(format!("cannot connect to {server}: {error}")))?;
        // The task ends when `sender` is dropped. The timeout closes a connection that stays idle.
        tokio::spawn(timeout(MAX_CONNECTION_AGE + REQUEST_TIMEOUT, driver));
        Ok(Connection { server: server.clone(), opened: time::now(), sender })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move { client.send(request).await.map_err(|e| Error::Other(Box::new(e))) })
    }
}

fn unavailable(message: String) -> RequestError {
    RequestError::new(FailureKind::Unavailable, message)
}

/// Moves the URL's authority to the `Host` header, and returns the server to connect to.
fn to_origin_form(head: &mut request::Parts) -> Result<Endpoint, RequestError> {
    let url = std::mem::take(&mut head.uri);
    let invalid = || {
        let message = format!("`{}` is not an HTTPS URL", printable(&url.to_string(), 200));
        RequestError::new(FailureKind::Rejected, message)
    };
    if url.scheme_str() != Some("https") {
        return Err(invalid());
    }
    let authority = url.authority().ok_or_else(invalid)?;
    let server = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443));
    head.uri = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    head.headers.insert(HOST, HeaderValue::from_str(authority.as_str()).map_err(|_| invalid())?);
    head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
    server.parse().map_err(|_| invalid())
}

/// Returns the `Date` header in Unix milliseconds, or `None` if it is missing or invalid.
fn parse_date(headers: &HeaderMap) -> Option<u64> {
    let date = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    time::of_rfc3339(&humantime::format_rfc3339(date).to_string())
}

/// Parses `Retry-After` as seconds or as an HTTP date (RFC 9110, section 10.2.3).
fn parse_retry_after(headers: &HeaderMap, now_ms: u64) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let delay = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        value.parse().map_or(MAX_RETRY_AFTER, Duration::from_secs)
    } else {
        let now = httpdate::parse_http_date(&time::http_date(now_ms)).ok()?;
        httpdate::parse_http_date(value).ok()?.duration_since(now).unwrap_or_default()
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_is_bounded() {
        let now_ms = time::of_rfc3339("2026-12-01T00:00:00Z").unwrap();
        for (value, expected) in [
            ("120", Some(120)),
            ("Tue, 01 Dec 2026 00:01:00 GMT", Some(60)),
            ("Mon, 30 Nov 2026 00:00:00 GMT", Some(0)),
            ("18446744073709551615", Some(604_800)),
            ("99999999999999999999999", Some(604_800)),
            ("-1", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(value))]);
            let delay = parse_retry_after(&headers, now_ms);
            assert_eq!(delay.map(|delay| delay.as_secs()), expected, "{value}");
        }
    }

    #[test]
    fn only_https_urls_are_requested() {
        let head = |url| Request::get(url).body(()).unwrap().into_parts().0;
        let mut request = head("https://[::1]/dir?x");
        assert_eq!(to_origin_form(&mut request).unwrap().to_string(), "[::1]:443");
        assert_eq!(request.uri, "/dir?x");
        assert_eq!(request.headers[HOST], "[::1]");
        for url in ["http://ca.test/order", "/order"] {
            let error = to_origin_form(&mut head(url)).unwrap_err();
            assert_eq!(error.to_string(), format!("`{url}` is not an HTTPS URL"));
        }
    }
}
