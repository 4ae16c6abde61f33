//! Parses the same bytes with hyper, acting as the backend or as the client. Parsers that disagree
//! about the end of a message allow request smuggling.
//!
//! The connections use in-memory buffers and are polled manually, without a runtime or sockets.
//! hyper gets the field limit of tidegate, because its default has no allowance for proxy headers.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::{Future, pending};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use hyper::body::{Body, Incoming};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper::service::service_fn;
use hyper::{Request, Response};
use tidegate_http::message::{Framing, MAX_TOTAL_FIELDS};

/// A message as hyper reads it.
#[derive(Debug)]
pub struct ParsedMessage {
    /// The path and the query of a request.
    pub target: String,
    /// The body framing.
    pub framing: Framing,
    /// The part of the body received so far.
    pub content: Vec<u8>,
    /// Whether the body is complete.
    pub ended: bool,
}

/// Parses a request and the available body. Returns `None` if hyper rejects the head or needs more
/// input.
pub fn request(bytes: &[u8]) -> Option<ParsedMessage> {
    let received = RefCell::new(None);
    let service = service_fn(|request: Request<Incoming>| {
        received.replace(Some(request));
        pending::<Result<Response<String>, Infallible>>()
    });
    let io = MemoryIo { incoming: bytes, readable: true };
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.max_headers(MAX_TOTAL_FIELDS);
    let mut server = pin!(builder.serve_connection(io, service));
    _ = poll(server.as_mut());
    let (head, body) = received.take()?.into_parts();
    let target = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    let framing = declared_framing(&body).unwrap_or(Framing::Chunked);
    let (content, ended) = drain(server, body);
    Some(ParsedMessage { target, framing, content, ended })
}

/// Parses the head of a final response to `method`. hyper does not expose interim responses.
pub fn response(head: &[u8], method: &str) -> Option<ParsedMessage> {
    // This is an empty body if chunked, and content if the body is delimited by connection close.
    const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
    let bytes = [head, LAST_CHUNK].concat();
    let io = MemoryIo { incoming: &bytes, readable: false };
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder.max_headers(MAX_TOTAL_FIELDS);
    // A proxy must accept these spaces (RFC 9112, section 5.1).
    builder.allow_spaces_after_header_name_in_responses(true);
    let Poll::Ready(Ok((mut sender, client))) = poll(pin!(builder.handshake(io))) else {
        panic!("the handshake did not complete immediately");
    };
    let request = Request::builder().method(method).uri("/").body(String::new()).ok()?;
    let (mut client, mut response) = (pin!(client), pin!(sender.send_request(request)));
    // The client writes before it reads, so several polls are needed.
    let response = (0..3).find_map(|_| match (poll(client.as_mut()), poll(response.as_mut())) {
        (_, Poll::Ready(response)) => Some(response),
        (Poll::Ready(_), _) => panic!("the connection ended before the response"),
        _ => None,
    });
    let response = response?.ok()?;
    let body = response.into_body();
    let declared = declared_framing(&body);
    let (content, ended) = drain(client, body);
    let framing = declared.unwrap_or(match content == LAST_CHUNK {
        true => Framing::UntilClose,
        false => Framing::Chunked,
    });
    Some(ParsedMessage { target: String::new(), framing, content, ended })
}

/// The framing of a body whose length is known from the headers, otherwise `None`.
fn declared_framing(body: &Incoming) -> Option<Framing> {
    body.size_hint().exact().map(|length| match length {
        0 => Framing::None,
        length => Framing::Length(length),
    })
}

/// Returns the available content of `body`, and whether it is complete.
fn drain(mut connection: Pin<&mut impl Future>, body: Incoming) -> (Vec<u8>, bool) {
    let (mut content, mut body) = (Vec::new(), pin!(body));
    let mut stalled = false;
    loop {
        match body.as_mut().poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(frame))) => {
                stalled = false;
                content.extend(frame.into_data().unwrap_or_default());
            }
            Poll::Ready(end) => return (content, end.is_none()),
            Poll::Pending if stalled => return (content, false),
            Poll::Pending => {
                stalled = true;
                if poll(connection.as_mut()).is_ready() {
                    return (content, false);
                }
            }
        }
    }
}

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// A connection that delivers `incoming` and nothing else. Writes are discarded.
struct MemoryIo<'b> {
    incoming: &'b [u8],
    /// Whether `incoming` is readable yet. A response is readable only after the request was sent.
    readable: bool,
}

impl Read for MemoryIo<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.readable || self.incoming.is_empty() {
            return Poll::Pending;
        }
        let (chunk, rest) = self.incoming.split_at(self.incoming.len().min(buffer.remaining()));
        buffer.put_slice(chunk);
        self.incoming = rest;
        Poll::Ready(Ok(()))
    }
}

impl Write for MemoryIo<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.readable = true;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
