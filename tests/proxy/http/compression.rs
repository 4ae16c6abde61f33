//! Response compression, verified with each content encoding's own library.

use std::io::Read;
use std::num::NonZeroU64;
use std::sync::Arc;

use tidegate::http::chunked::{ChunkedBody, Output};
use tidegate::http::compression::CompressionPlan;
use tidegate::proxy::AccessLogFormat;
use tidegate::proxy::http_plan::{Group, HeaderEdits, RouteAction, RouteMatch, RoutePlan};
use tidegate::traffic::{BandwidthPlan, Rates};

use super::counts::logged;
use super::limits::fixed;
use super::*;
use crate::support::tls::{self, Authority};

fn compressing(backends: &[SocketAddr]) -> RulePlan {
    let mut plan = http_plan(backends);
    let http = plan.http.as_mut().unwrap();
    http.options.compression = Some(Arc::new(CompressionPlan::default()));
    plan
}

fn text(length: usize) -> String {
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

/// Decodes as much of `coded` as has arrived.
fn decoded(coding: &str, coded: &[u8]) -> String {
    let mut content = Vec::new();
    // Truncated input yields an error after all decodable bytes.
    let _ = match coding {
        "gzip" => flate2::read::GzDecoder::new(coded).read_to_end(&mut content),
        "br" => brotli::Decompressor::new(coded, 4096).read_to_end(&mut content),
        "zstd" => zstd::Decoder::new(coded).unwrap().read_to_end(&mut content),
        _ => Read::read_to_end(&mut &*coded, &mut content),
    };
    String::from_utf8(content).unwrap()
}

/// A partially read response.
struct Answer {
    head: String,
    /// `None` if the body is delimited by connection close or by `Content-Length`.
    chunks: Option<ChunkedBody>,
    coded: Vec<u8>,
    ended: bool,
}

impl Answer {
    async fn of<S: AsyncRead + AsyncWrite + Unpin>(client: &mut Client<S>) -> Answer {
        let head = client.head().await;
        let chunked = head.contains("Transfer-Encoding: chunked\r\n");
        let chunks = chunked.then(|| ChunkedBody::new(Output::Content));
        Answer { head, chunks, coded: Vec::new(), ended: false }
    }

    fn field(&self, name: &str) -> &str {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(own, _)| own.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    fn content(&self) -> String {
        decoded(self.field("content-encoding"), &self.coded)
    }

    /// Reads until `is_enough` returns true or the body ends.
    async fn read<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        client: &mut Client<S>,
        is_enough: impl Fn(&Answer) -> bool,
    ) {
        let reading = async {
            while !self.ended && !is_enough(self) {
                let mut bytes = vec![0; 64 * 1024];
                let read = client.0.read(&mut bytes).await.unwrap();
                bytes.truncate(read);
                self.ended = read == 0;
                if let Some(chunks) = &mut self.chunks {
                    let done = chunks.filter(&mut bytes).unwrap();
                    assert!(read > 0, "cut behind {} bytes", self.coded.len());
                    assert_eq!(done.used, read, "something follows the answer");
                    bytes.truncate(done.forward);
                    self.ended = done.ended;
                }
                self.coded.extend(bytes);
                let length = self.field("content-length").parse();
                self.ended |= length.is_ok_and(|length: usize| length == self.coded.len());
            }
        };
        let read = timeout(SOON, reading).await;
        assert!(read.is_ok(), "only {:?} in time", self.content());
    }

    async fn whole<S: AsyncRead + AsyncWrite + Unpin>(client: &mut Client<S>) -> Answer {
        let mut answer = Answer::of(client).await;
        answer.read(client, |_| false).await;
        answer
    }
}

fn get(accept: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: {accept}\r\n\r\n")
}

const CODINGS: [&str; 3] = ["gzip", "br", "zstd"];

#[tokio::test]
async fn every_client_reads_the_same_content_however_the_backend_frames_it() {
    for length in [2000, 1_500_000] {
        let body = text(length);
        let framed = [
            format!("Content-Length: {length}\r\n\r\n{body}"),
            format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n"),
            format!("Connection: close\r\n\r\n{body}"),
        ];
        for framed in framed {
            let answer = format!("HTTP/1.1 200 OK\r\nContent-Type: text/css\r\n{framed}");
            let backend = Backend::answering(move |_| answer.clone()).await;
            let proxy = Proxy::of(compressing(&[backend.address])).await;
            let mut client = Client::of(&proxy).await;
            for coding in CODINGS {
                // Reuse the connection to verify that each response is framed correctly.
                client.send(&get(coding)).await;
                let answer = Answer::whole(&mut client).await;
                assert_eq!(answer.field("content-encoding"), coding, "{}", answer.head);
                assert_eq!(answer.field("vary"), "Accept-Encoding");
                assert!(answer.coded.len() < length / 2);
                assert!(answer.content() == body, "{coding}: {}", answer.head);
            }
            client.send(&get("identity")).await;
            let answer = Answer::whole(&mut client).await;
            assert_eq!(answer.field("content-encoding"), "");
            assert_eq!(answer.field("vary"), "Accept-Encoding");
            assert!(answer.content() == body);
        }
    }
}

/// Needed for server-sent events, progress reports and long generated lists.
#[tokio::test]
async fn what_a_backend_has_sent_reaches_the_client_when_the_backend_pauses() {
    for coding in CODINGS {
        let backend = Played::new().await;
        let proxy = Proxy::of(compressing(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        client.send(&get(coding)).await;
        let mut server = backend.accept().await;
        server.head().await;
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n";
        server.send(&format!("{head}Transfer-Encoding: chunked\r\n\r\n")).await;
        let mut answer = Answer::of(&mut client).await;
        assert_eq!(answer.field("content-encoding"), coding);
        let mut sent = String::new();
        for event in 0..20 {
            let event = format!("data: {event}\n\n");
            server.send(&format!("{:x}\r\n{event}\r\n", event.len())).await;
            sent += &event;
            answer.read(&mut client, |answer| answer.content() == sent).await;
            assert!(!answer.ended);
        }
        server.send("0\r\n\r\n").await;
        answer.read(&mut client, |_| false).await;
        assert_eq!(answer.content(), sent);
    }
}

#[tokio::test]
async fn a_client_of_http_2_gets_a_coded_stream_as_it_comes() {
    let backend = Played::new().await;
    let proxy = Proxy::of(compressing(&[backend.address])).await;
    let (mut requests, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://a/").header("accept-encoding", "gzip, br");
    let (answer, _) = requests.send_request(request.body(()).unwrap(), true).unwrap();
    let mut server = backend.accept().await;
    server.head().await;
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nETag: \"a\"\r\n";
    server.send(&format!("{head}Transfer-Encoding: chunked\r\n\r\n")).await;
    let (head, mut body) = timeout(SOON, answer).await.unwrap().unwrap().into_parts();
    let field = |name: &str| head.headers[name].to_str().unwrap();
    assert_eq!(["content-encoding", "etag"].map(field), ["br", "W/\"a\""]);
    let (mut coded, mut sent) = (Vec::new(), String::new());
    for line in 0..20 {
        let line = format!("<li>{line}</li>\n");
        server.send(&format!("{:x}\r\n{line}\r\n", line.len())).await;
        sent += &line;
        while decoded("br", &coded) != sent {
            let data = timeout(SOON, body.data()).await.expect("it is held back");
            coded.extend(data.expect("an end").unwrap());
        }
    }
    server.send("0\r\nServer-Timing: a\r\n\r\n").await;
    while let Some(data) = timeout(SOON, body.data()).await.unwrap() {
        coded.extend(data.unwrap());
    }
    assert_eq!(decoded("br", &coded), sent);
    assert_eq!(body.trailers().await.unwrap().unwrap()["server-timing"], "a");
}

#[tokio::test]
async fn a_coded_answer_that_was_cut_short_does_not_look_whole() {
    for coding in CODINGS {
        for framing in ["Content-Length: 9000", "Transfer-Encoding: chunked"] {
            let answer = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n{framing}\r\nConnection: close\r\n\r\n7d0\r\n{}",
                text(2000)
            );
            let backend = Backend::answering(move |_| answer.clone()).await;
            let proxy = Proxy::of(compressing(&[backend.address])).await;
            for version in ["1.1", "1.0"] {
                let mut client = Client::of(&proxy).await;
                client.send(&get(coding).replace("HTTP/1.1", &format!("HTTP/{version}"))).await;
                let mut answer = Vec::new();
                let read = timeout(SOON, client.0.read_to_end(&mut answer)).await.unwrap();
                let is_open = version == "1.1" && !answer.ends_with(b"0\r\n\r\n");
                assert!(read.is_err() || is_open, "{coding}, {framing}, {version}");
            }
        }
    }
}

#[tokio::test]
async fn a_client_of_http_1_0_reads_until_the_end_of_the_connection() {
    let body = text(3000);
    let answer = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::answering(move |_| answer.clone()).await;
    let proxy = Proxy::of(compressing(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\nAccept-Encoding: gzip\r\n\r\n").await;
    let answer = Answer::whole(&mut client).await;
    let said = ["transfer-encoding", "content-length", "connection"].map(|name| answer.field(name));
    assert_eq!(said, ["", "", "close"], "{}", answer.head);
    assert!(answer.content() == body);
}

/// Responses without a body, and an interim response.
#[tokio::test]
async fn answers_without_a_body_are_told_right_and_the_next_one_follows() {
    let body = text(3000);
    let backend = Backend::answering(move |request| {
        let length = format!("Content-Length: {}\r\nContent-Type: text/html", body.len());
        let fields = "ETag: \"v1\"\r\nAccept-Ranges: bytes";
        match request {
            _ if request.starts_with("HEAD ") => {
                format!("HTTP/1.1 200 OK\r\n{fields}\r\n{length}\r\n\r\n")
            }
            _ if request.contains("If-None-Match: W/\"v1\"") => {
                format!("HTTP/1.1 304 Not Modified\r\n{fields}\r\n\r\n")
            }
            _ => format!(
                "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\n{fields}\r\n{length}\r\n\r\n{body}"
            ),
        }
    })
    .await;
    let proxy = Proxy::of(compressing(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(&get("gzip")).await;
    assert!(client.head().await.starts_with("HTTP/1.1 103 "));
    let whole = Answer::whole(&mut client).await;
    let says = |answer: &Answer| {
        ["etag", "vary", "content-encoding", "accept-ranges", "content-length"]
            .map(|name| answer.field(name).to_owned())
    };
    assert_eq!(says(&whole), ["W/\"v1\"", "Accept-Encoding", "gzip", "", ""]);
    client.send(&get("gzip").replace("GET", "HEAD")).await;
    assert_eq!(says(&Answer::of(&mut client).await), says(&whole));
    client.send(&get("gzip\r\nIf-None-Match: W/\"v1\"")).await;
    let known = Answer::of(&mut client).await;
    assert!(known.head.starts_with("HTTP/1.1 304 "), "{}", known.head);
    assert_eq!([known.field("etag"), known.field("vary")], ["W/\"v1\"", "Accept-Encoding"]);
    assert_eq!(backend.connections(), 1);
}

/// Operators often remove `Accept-Encoding` from requests to stop backends from compressing.
#[tokio::test]
async fn what_the_client_takes_counts_and_not_what_its_backend_is_told() {
    let body = text(3000);
    let answer = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::answering(move |request| {
        assert!(!request.contains("Accept-Encoding"), "{request}");
        answer.clone()
    })
    .await;
    let mut plan = compressing(&[backend.address]);
    let group = Group { weight: 1, pool: plan.pool.clone() };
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
        ..fixed()
    }];
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    client.send(&get("br")).await;
    let answer = Answer::whole(&mut client).await;
    assert_eq!(answer.field("content-encoding"), "br");
    assert!(answer.content() == body);
}

#[tokio::test]
async fn a_paced_answer_is_coded_as_well_and_comes_whole_by_tls() {
    let body = text(60_000);
    let answer = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::answering(move |_| answer.clone()).await;
    let authority = Authority::new();
    let pair = authority.pair(&["a"]);
    let download = NonZeroU64::new(400_000);
    let bandwidth =
        BandwidthPlan { client: Rates { download, ..Rates::default() }, ..Default::default() };
    let plan = RulePlan {
        bandwidth,
        tls: Some(tls::terminated(tls::terminate(&[&pair]))),
        ..compressing(&[backend.address])
    };
    let proxy = Proxy::of(plan).await;
    let config = Arc::new(authority.client(rustls::ALL_VERSIONS, None));
    let mut client = Client(tls::connect(&config, proxy.address, "a").await.unwrap());
    for coding in CODINGS {
        client.send(&get(coding)).await;
        let answer = Answer::whole(&mut client).await;
        assert_eq!(answer.field("content-encoding"), coding);
        assert!(answer.content() == body, "{coding}");
    }
}

/// A route's header edits apply to the backend's response. They must not remove the
/// `Content-Encoding` that the proxy adds, or clients cannot decode the body.
#[tokio::test]
async fn a_route_that_edits_the_coding_of_its_backends_leaves_ours_alone() {
    let body = text(3000);
    let answer = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::answering(move |_| answer.clone()).await;
    let name = "Content-Encoding".to_owned();
    for (edits, coded) in [
        (HeaderEdits { remove: vec![name.clone()], ..Default::default() }, true),
        // The route declares the encoding on the backend's behalf, so the proxy does not compress.
        (HeaderEdits { set: vec![(name, "identity".to_owned())], ..Default::default() }, false),
    ] {
        let mut plan = compressing(&[backend.address]);
        let group = Group { weight: 1, pool: plan.pool.clone() };
        let http = plan.http.as_mut().unwrap();
        http.routes = vec![RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![group]),
            response_headers: edits,
            options: http.options.clone(),
            ..fixed()
        }];
        let proxy = Proxy::of(plan).await;
        let mut client = Client::of(&proxy).await;
        client.send(&get("br")).await;
        let answer = Answer::whole(&mut client).await;
        let coding = if coded { "br" } else { "identity" };
        assert_eq!(answer.field("content-encoding"), coding, "{}", answer.head);
        assert_eq!(answer.head.matches("Content-Encoding").count(), 1, "{}", answer.head);
        assert!(answer.content() == body);
    }
}

#[tokio::test]
async fn the_log_tells_how_an_answer_was_coded_and_how_long_it_was_then() {
    let body = text(3000);
    let answer = ok(&body).replace("\r\n\r\n", "\r\nContent-Type: text/html\r\n\r\n");
    let backend = Backend::answering(move |_| answer.clone()).await;
    for (format, said) in [
        (AccessLogFormat::Json, "\"encoding\":\"gzip\"}"),
        (AccessLogFormat::Text, " encoding=gzip"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let proxy = logged(compressing(&[backend.address]), dir.path(), format).await;
        let mut client = Client::of(&proxy).await;
        client.send(&get("gzip")).await;
        let coded = Answer::whole(&mut client).await.coded.len();
        client.send(&get("identity")).await;
        Answer::whole(&mut client).await;
        drop(client);
        proxy.has_ended("ok", 1).await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let [first, second] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
        assert!(first.ends_with(said) && !second.contains("encoding"), "{text}");
        let sent = ["\"bytes_down\":", "bytes_down="];
        let sent = |line: &str, bytes: usize| {
            sent.iter().any(|name| {
                let after = line.split(name).nth(1);
                after.is_some_and(|rest| rest.starts_with(&bytes.to_string()))
            })
        };
        assert!(sent(first, coded) && sent(second, 3000), "{coded} bytes: {text}");
    }
}
