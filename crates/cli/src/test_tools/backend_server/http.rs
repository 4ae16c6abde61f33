//! The test backend's HTTP/1.1 server, with controllable response size, status and delay.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Semaphore;

use super::request_dump::{as_json, as_text, wants_json};
use super::{Stream, greeting};

/// Upper limit for `/delay/TIME`.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The number of requests for `/work/TIME` that are served concurrently.
const WORKERS: usize = 4;
/// Filler for the response to `/bytes/N`.
static ZEROS: [u8; 64 * 1024] = [b'0'; 64 * 1024];

/// Handles the requests of one backend.
pub(super) struct HttpResponder {
    name: String,
    greeting: Bytes,
    name_header: HeaderValue,
    failing: AtomicBool,
    workers: Semaphore,
}

impl HttpResponder {
    pub(super) fn new(name: &str) -> Self {
        HttpResponder {
            name: name.to_owned(),
            greeting: greeting(name).into(),
            // A name that is not a valid header value still appears in the body.
            name_header: HeaderValue::from_str(name).unwrap_or(HeaderValue::from_static("?")),
            failing: AtomicBool::new(false),
            workers: Semaphore::new(WORKERS),
        }
    }

    pub(super) async fn serve(self: Arc<Self>, stream: impl Stream) {
        let service = service_fn(|request| {
            let responder = Arc::clone(&self);
            async move { Ok::<_, Infallible>(responder.handle_request(request).await) }
        });
        let mut builder = http1::Builder::new();
        // Never time out idle connections; the proxy in front decides when to close them.
        builder.timer(TokioTimer::new()).header_read_timeout(None).half_close(true);
        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
    }

    /// Responds according to the first path segment, such as `/healthz` or `/delay/TIME`. A request
    /// for an unknown path gets a dump of its request line and headers.
    async fn handle_request(&self, request: Request<Incoming>) -> Response<ResponseBody> {
        let (request, mut body) = request.into_parts();
        // An unread body would prevent connection reuse.
        while let Some(Ok(_)) = body.frame().await {}
        let json = wants_json(&request.headers);
        let name_body = || {
            if json {
                ResponseBody::json(as_json(&self.name, &request))
            } else {
                ResponseBody::text(self.greeting.clone())
            }
        };
        let path = request.uri.path();
        let mut parts = path.trim_start_matches('/').splitn(2, '/');
        let (endpoint, argument) = (parts.next().unwrap_or_default(), parts.next());
        let number = argument.and_then(|text| text.parse::<u64>().ok());
        let requested_delay = argument.and_then(parse_delay);
        let max_age = if endpoint == "max-age" { number } else { None };
        let (status, body) = match (endpoint, argument, number, requested_delay) {
            ("", None, ..) => (StatusCode::OK, name_body()),
            ("healthz", None, ..) if self.failing.load(Ordering::Relaxed) => {
                (StatusCode::SERVICE_UNAVAILABLE, ResponseBody::text("failing\n"))
            }
            ("healthz", None, ..) => (StatusCode::OK, ResponseBody::text("ok\n")),
            ("fail", None, ..) => {
                let was_failing = self.failing.fetch_xor(true, Ordering::Relaxed);
                let message = if was_failing { "healthy again\n" } else { "failing from now on\n" };
                (StatusCode::OK, ResponseBody::text(message))
            }
            ("bytes", _, Some(length), _) => (StatusCode::OK, ResponseBody::zeros(length)),
            ("delay" | "work", _, _, Some(requested_delay)) => {
                let _worker =
                    if endpoint == "work" { self.workers.acquire().await.ok() } else { None };
                tokio::time::sleep(requested_delay.min(MAX_DELAY)).await;
                (StatusCode::OK, name_body())
            }
            // The body never repeats the request, because caches share it between clients.
            _ if max_age.is_some() => (StatusCode::OK, ResponseBody::text(self.greeting.clone())),
            // A 1xx response is not final, so the client would wait forever.
            ("status", _, Some(code @ 200..=599), _) => {
                (StatusCode::from_u16(code as u16).unwrap_or_default(), name_body())
            }
            ("healthz" | "fail" | "bytes" | "delay" | "status", ..) => {
                let usage = "try /healthz, /fail, /bytes/N, /delay/200ms, /status/200..599\n";
                (StatusCode::NOT_FOUND, ResponseBody::text(usage))
            }
            _ if json => (StatusCode::OK, name_body()),
            _ => {
                let dump = [&self.greeting[..], as_text(&request).as_bytes()].concat();
                (StatusCode::OK, ResponseBody::text(dump))
            }
        };
        let content_type = HeaderValue::from_static(body.content_type);
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
            .headers_mut()
            .insert(HeaderName::from_static("x-backend"), self.name_header.clone());
        if let Some(seconds) = max_age
            && let Ok(directive) = HeaderValue::from_str(&format!("max-age={seconds}"))
        {
            response.headers_mut().insert(CACHE_CONTROL, directive);
        }
        response
    }
}

/// Parses a duration such as `200ms`, or a bare number of milliseconds.
fn parse_delay(text: &str) -> Option<Duration> {
    let ms = text.parse().map(Duration::from_millis);
    ms.ok().or_else(|| humantime::parse_duration(text).ok())
}

/// A response body: `text`, followed by `zeros` filler bytes that are streamed.
struct ResponseBody {
    content_type: &'static str,
    text: Bytes,
    zeros: u64,
}

impl ResponseBody {
    const TEXT_PLAIN: &str = "text/plain; charset=utf-8";

    fn text(text: impl Into<Bytes>) -> Self {
        ResponseBody { content_type: ResponseBody::TEXT_PLAIN, text: text.into(), zeros: 0 }
    }

    fn json(text: String) -> Self {
        ResponseBody { content_type: "application/json", text: text.into(), zeros: 0 }
    }

    fn zeros(length: u64) -> Self {
        ResponseBody { content_type: ResponseBody::TEXT_PLAIN, text: Bytes::new(), zeros: length }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    /// Yields the text as one frame, followed by the filler bytes in chunks of a static buffer.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if !self.text.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.text)))));
        }
        if self.zeros == 0 {
            return Poll::Ready(None);
        }
        let length = self.zeros.min(ZEROS.len() as u64);
        self.zeros -= length;
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(&ZEROS[..length as usize])))))
    }

    fn is_end_stream(&self) -> bool {
        self.text.is_empty() && self.zeros == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.zeros.saturating_add(self.text.len() as u64))
    }
}
