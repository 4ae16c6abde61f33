//! Response compression, verified with each content encoding's own library.

use std::io::Read;
use std::num::NonZeroU64;
use std::sync::Arc;

use tidegate_http::compression::CompressionPlan;
use tidegate_http::h1::chunked::{ChunkedBody, Output};
use tidegate_limits::{BandwidthPlan, Rates};
use tidegate_proxy::AccessLogFormat;
use tidegate_proxy::plan::http_plan::{Group, HeaderEdits, RouteAction, RouteMatch, RoutePlan};

use super::limits::fixed_route;
use super::metrics::start_with_access_log;
use super::*;
use crate::support::tls::{self, TestCa};

fn compression_plan(backends: &[SocketAddr]) -> RuleSpec {
    let mut plan = http_plan(backends);
    let http = plan.http.as_mut().unwrap();
    Arc::make_mut(&mut http.options).compression = Some(Arc::new(CompressionPlan::default()));
    plan
}

fn sample_text(length: usize) -> String {
    let mut text = String::new();
    for line in 0.. {
        text += &format!("line {line} of {}\n", line % 17);
        if text.len() >= length {
            break;
        }
    }
    text.truncate(length);
    text
}

/// Decodes as much of `encoded` as has arrived.
fn decode(encoding: &str, encoded: &[u8]) -> String {
    let mut content = Vec::new();
    // Truncated input yields an error after all decodable bytes.
    let _ = match encoding {
        "gzip" => flate2::read::GzDecoder::new(encoded).read_to_end(&mut content),
        "br" => brotli::Decompressor::new(encoded, 4096).read_to_end(&mut content),
        "zstd" => zstd::Decoder::new(encoded).unwrap().read_to_end(&mut content),
        _ => Read::read_to_end(&mut &*encoded, &mut content),
    };
    String::from_utf8(content).unwrap()
}

/// A partially read response.
struct StreamedResponse {
    head: String,
    /// `None` if the body is delimited by connection close or by `Content-Length`.
    chunks: Option<ChunkedBody>,
    encoded: Vec<u8>,
    ended: bool,
}

impl StreamedResponse {
    async fn read_head<S: AsyncRead + AsyncWrite + Unpin>(
        client: &mut Client<S>,
    ) -> StreamedResponse {
        let head = client.read_head().await;
        let chunked = head.contains("Transfer-Encoding: chunked\r\n");
        let chunks = chunked.then(|| ChunkedBody::new(Output::Content));
        StreamedResponse { head, chunks, encoded: Vec::new(), ended: false }
    }

    fn header(&self, name: &str) -> &str {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines
            .find(|(header_name, _)| header_name.eq_ignore_ascii_case(name))
            .map_or("", |(_, value)| value)
    }

    fn decoded_body(&self) -> String {
        decode(self.header("content-encoding"), &self.encoded)
    }

    /// Reads until `is_done` returns true or the body ends.
    async fn read_until<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        client: &mut Client<S>,
        is_done: impl Fn(&StreamedResponse) -> bool,
    ) {
        let reading = async {
            while !self.ended && !is_done(self) {
                let mut bytes = vec![0; 64 * 1024];
                let read = client.0.read(&mut bytes).await.unwrap();
                bytes.truncate(read);
                self.ended = read == 0;
                if let Some(chunks) = &mut self.chunks {
                    let done = chunks.filter(&mut bytes).unwrap();
                    assert!(read > 0, "truncated after {} bytes", self.encoded.len());
                    assert_eq!(done.consumed, read, "extra bytes after the response");
                    bytes.truncate(done.forward);
                    self.ended = done.ended;
                }
                self.encoded.extend(bytes);
                let length = self.header("content-length").parse();
                self.ended |= length.is_ok_and(|length: usize| length == self.encoded.len());
            }
        };
        let read = timeout(TEST_TIMEOUT, reading).await;
        assert!(read.is_ok(), "only {:?} in time", self.decoded_body());
    }

    async fn read_complete<S: AsyncRead + AsyncWrite + Unpin>(
        client: &mut Client<S>,
    ) -> StreamedResponse {
        let mut response = StreamedResponse::read_head(client).await;
        response.read_until(client, |_| false).await;
        response
    }
}

fn get_request(accept: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: {accept}\r\n\r\n")
}

const ENCODINGS: [&str; 3] = ["gzip", "br", "zstd"];

#[tokio::test]
async fn compresses_every_backend_framing() {
    for length in [2000, 1_500_000] {
        let body = sample_text(length);
        let framed = [
            format!("Content-Length: {length}\r\n\r\n{body}"),
            format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n"),
            format!("Connection: close\r\n\r\n{body}"),
        ];
        for framed in framed {
            let response = format!("HTTP/1.1 200 OK\r\nContent-Type: text/css\r\n{framed}");
            let backend = Backend::with_handler(move |_| response.clone()).await;
            let proxy = Proxy::start(compression_plan(&[backend.address])).await;
            let mut client = Client::connect(&proxy).await;
            for encoding in ENCODINGS {
                // Reuse the connection to verify that each response is framed correctly.
                client.send(&get_request(encoding)).await;
                let response = StreamedResponse::read_complete(&mut client).await;
                assert_eq!(response.header("content-encoding"), encoding, "{}", response.head);
                assert_eq!(response.header("vary"), "Accept-Encoding");
                assert!(response.encoded.len() < length / 2);
                assert!(response.decoded_body() == body, "{encoding}: {}", response.head);
            }
            client.send(&get_request("identity")).await;
            let response = StreamedResponse::read_complete(&mut client).await;
            assert_eq!(response.header("content-encoding"), "");
            assert_eq!(response.header("vary"), "Accept-Encoding");
            assert!(response.decoded_body() == body);
        }
    }
}

/// Needed for server-sent events, progress reports and long generated lists.
#[tokio::test]
async fn flushes_compressed_data_when_backend_pauses() {
    for encoding in ENCODINGS {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(compression_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&get_request(encoding)).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n";
        upstream.send(&format!("{head}Transfer-Encoding: chunked\r\n\r\n")).await;
        let mut response = StreamedResponse::read_head(&mut client).await;
        assert_eq!(response.header("content-encoding"), encoding);
        let mut sent = String::new();
        for event in 0..20 {
            let event = format!("data: {event}\n\n");
            upstream.send(&format!("{:x}\r\n{event}\r\n", event.len())).await;
            sent += &event;
            response.read_until(&mut client, |response| response.decoded_body() == sent).await;
            assert!(!response.ended);
        }
        upstream.send("0\r\n\r\n").await;
        response.read_until(&mut client, |_| false).await;
        assert_eq!(response.decoded_body(), sent);
    }
}

#[tokio::test]
async fn streams_compressed_response_to_http2_client() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(compression_plan(&[backend.address])).await;
    let (mut requests, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://a/").header("accept-encoding", "gzip, br");
    let (response, _) = requests.send_request(request.body(()).unwrap(), true).unwrap();
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nETag: \"a\"\r\n";
    upstream.send(&format!("{head}Transfer-Encoding: chunked\r\n\r\n")).await;
    let (head, mut body) = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_parts();
    let header = |name: &str| head.headers[name].to_str().unwrap();
    assert_eq!(["content-encoding", "etag"].map(header), ["br", "W/\"a\""]);
    let (mut encoded, mut sent) = (Vec::new(), String::new());
    for line in 0..20 {
        let line = format!("<li>{line}</li>\n");
        upstream.send(&format!("{:x}\r\n{line}\r\n", line.len())).await;
        sent += &line;
        while decode("br", &encoded) != sent {
            let data = timeout(TEST_TIMEOUT, body.data()).await.expect("data was not flushed");
            encoded.extend(data.expect("unexpected end of body").unwrap());
        }
    }
    upstream.send("0\r\nServer-Timing: a\r\n\r\n").await;
    while let Some(data) = timeout(TEST_TIMEOUT, body.data()).await.unwrap() {
        encoded.extend(data.unwrap());
    }
    assert_eq!(decode("br", &encoded), sent);
    assert_eq!(body.trailers().await.unwrap().unwrap()["server-timing"], "a");
}

#[tokio::test]
async fn truncated_compressed_response_is_detectable() {
    for encoding in ENCODINGS {
        for framing in ["Content-Length: 9000", "Transfer-Encoding: chunked"] {
            let response = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n{framing}\r\nConnection: close\r\n\r\n7d0\r\n{}",
                sample_text(2000)
            );
            let backend = Backend::with_handler(move |_| response.clone()).await;
            let proxy = Proxy::start(compression_plan(&[backend.address])).await;
            for version in ["1.1", "1.0"] {
                let mut client = Client::connect(&proxy).await;
                client
                    .send(&get_request(encoding).replace("HTTP/1.1", &format!("HTTP/{version}")))
                    .await;
                let mut response = Vec::new();
                let read =
                    timeout(TEST_TIMEOUT, client.0.read_to_end(&mut response)).await.unwrap();
                let is_unterminated = version == "1.1" && !response.ends_with(b"0\r\n\r\n");
                assert!(read.is_err() || is_unterminated, "{encoding}, {framing}, {version}");
            }
        }
    }
}

#[tokio::test]
async fn http10_client_gets_close_delimited_response() {
    let body = sample_text(3000);
    let response = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::with_handler(move |_| response.clone()).await;
    let proxy = Proxy::start(compression_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\nAccept-Encoding: gzip\r\n\r\n").await;
    let response = StreamedResponse::read_complete(&mut client).await;
    let framing_headers =
        ["transfer-encoding", "content-length", "connection"].map(|name| response.header(name));
    assert_eq!(framing_headers, ["", "", "close"], "{}", response.head);
    assert!(response.decoded_body() == body);
}

/// Responses without a body, and an interim response.
#[tokio::test]
async fn bodyless_responses_get_matching_headers() {
    let body = sample_text(3000);
    let backend = Backend::with_handler(move |request| {
        let length = format!("Content-Length: {}\r\nContent-Type: text/html", body.len());
        let headers = "ETag: \"v1\"\r\nAccept-Ranges: bytes";
        match request {
            _ if request.starts_with("HEAD ") => {
                format!("HTTP/1.1 200 OK\r\n{headers}\r\n{length}\r\n\r\n")
            }
            _ if request.contains("If-None-Match: W/\"v1\"") => {
                format!("HTTP/1.1 304 Not Modified\r\n{headers}\r\n\r\n")
            }
            _ => format!(
                "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\n{headers}\r\n{length}\r\n\r\n{body}"
            ),
        }
    })
    .await;
    let proxy = Proxy::start(compression_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&get_request("gzip")).await;
    assert!(client.read_head().await.starts_with("HTTP/1.1 103 "));
    let complete = StreamedResponse::read_complete(&mut client).await;
    let key_headers = |response: &StreamedResponse| {
        ["etag", "vary", "content-encoding", "accept-ranges", "content-length"]
            .map(|name| response.header(name).to_owned())
    };
    assert_eq!(key_headers(&complete), ["W/\"v1\"", "Accept-Encoding", "gzip", "", ""]);
    client.send(&get_request("gzip").replace("GET", "HEAD")).await;
    assert_eq!(
        key_headers(&StreamedResponse::read_head(&mut client).await),
        key_headers(&complete)
    );
    client.send(&get_request("gzip\r\nIf-None-Match: W/\"v1\"")).await;
    let not_modified = StreamedResponse::read_head(&mut client).await;
    assert!(not_modified.head.starts_with("HTTP/1.1 304 "), "{}", not_modified.head);
    assert_eq!(
        [not_modified.header("etag"), not_modified.header("vary")],
        ["W/\"v1\"", "Accept-Encoding"]
    );
    assert_eq!(backend.connections(), 1);
}

/// Operators often remove `Accept-Encoding` from requests to stop backends from compressing.
#[tokio::test]
async fn uses_client_accept_encoding_despite_request_edits() {
    let body = sample_text(3000);
    let response = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::with_handler(move |request| {
        assert!(!request.contains("Accept-Encoding"), "{request}");
        response.clone()
    })
    .await;
    let mut plan = compression_plan(&[backend.address]);
    let group = Group { weight: 1, pool: Arc::new(plan.pool.clone()) };
    let http = plan.http.as_mut().unwrap();
    http.routes = vec![RoutePlan {
        name: "own".to_owned(),
        matches: RouteMatch::default(),
        action: RouteAction::Forward(vec![group]),
        request_headers: HeaderEdits {
            remove: vec!["accept-encoding".into()],
            ..Default::default()
        },
        options: http.options.clone(),
        ..fixed_route()
    }];
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    client.send(&get_request("br")).await;
    let response = StreamedResponse::read_complete(&mut client).await;
    assert_eq!(response.header("content-encoding"), "br");
    assert!(response.decoded_body() == body);
}

#[tokio::test]
async fn compresses_bandwidth_limited_response_over_tls() {
    let body = sample_text(60_000);
    let response = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::with_handler(move |_| response.clone()).await;
    let ca = TestCa::new();
    let cert = ca.issue(&["a"]);
    let download = NonZeroU64::new(400_000);
    let bandwidth =
        BandwidthPlan { client: Rates { download, ..Rates::default() }, ..Default::default() };
    let plan = RuleSpec {
        bandwidth,
        tls: Some(tls::terminating_tls(tls::terminate_plan(&[&cert]))),
        ..compression_plan(&[backend.address])
    };
    let proxy = Proxy::start(plan).await;
    let config = Arc::new(ca.client_config(rustls::ALL_VERSIONS, None));
    let mut client = Client(tls::connect(&config, proxy.address, "a").await.unwrap());
    for encoding in ENCODINGS {
        client.send(&get_request(encoding)).await;
        let response = StreamedResponse::read_complete(&mut client).await;
        assert_eq!(response.header("content-encoding"), encoding);
        assert!(response.decoded_body() == body, "{encoding}");
    }
}

/// A route's header edits apply to the backend's response. They must not remove the
/// `Content-Encoding` that the proxy adds, or clients cannot decode the body.
#[tokio::test]
async fn response_header_edits_keep_proxy_content_encoding() {
    let body = sample_text(3000);
    let response = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::with_handler(move |_| response.clone()).await;
    let name = "Content-Encoding".to_owned();
    for (edits, is_compressed) in [
        (HeaderEdits { remove: vec![name.clone()], ..Default::default() }, true),
        // The route declares the encoding on the backend's behalf, so the proxy does not compress.
        (HeaderEdits { set: vec![(name, "identity".to_owned())], ..Default::default() }, false),
    ] {
        let mut plan = compression_plan(&[backend.address]);
        let group = Group { weight: 1, pool: Arc::new(plan.pool.clone()) };
        let http = plan.http.as_mut().unwrap();
        http.routes = vec![RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![group]),
            response_headers: edits,
            options: http.options.clone(),
            ..fixed_route()
        }];
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&get_request("br")).await;
        let response = StreamedResponse::read_complete(&mut client).await;
        let encoding = if is_compressed { "br" } else { "identity" };
        assert_eq!(response.header("content-encoding"), encoding, "{}", response.head);
        assert_eq!(response.head.matches("Content-Encoding").count(), 1, "{}", response.head);
        assert!(response.decoded_body() == body);
    }
}

#[tokio::test]
async fn logs_encoding_and_compressed_size() {
    let body = sample_text(3000);
    let response = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::with_handler(move |_| response.clone()).await;
    for (format, expected) in [
        (AccessLogFormat::Json, "\"encoding\":\"gzip\"}"),
        (AccessLogFormat::Text, " encoding=gzip"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let proxy =
            start_with_access_log(compression_plan(&[backend.address]), dir.path(), format).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&get_request("gzip")).await;
        let encoded_len = StreamedResponse::read_complete(&mut client).await.encoded.len();
        client.send(&get_request("identity")).await;
        StreamedResponse::read_complete(&mut client).await;
        drop(client);
        proxy.wait_for_outcome("ok", 1).await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let [first, second] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
        assert!(first.ends_with(expected) && !second.contains("encoding"), "{text}");
        let field_prefixes = ["\"bytes_down\":", "bytes_down="];
        let logs_size = |line: &str, bytes: usize| {
            field_prefixes.iter().any(|name| {
                let after = line.split(name).nth(1);
                after.is_some_and(|rest| rest.starts_with(&bytes.to_string()))
            })
        };
        assert!(
            logs_size(first, encoded_len) && logs_size(second, 3000),
            "{encoded_len} bytes: {text}"
        );
    }
}

crate::support::http3_gateway::also_over_http3!(flushes_compressed_data_when_backend_pauses);
