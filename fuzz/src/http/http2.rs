//! HTTP/2: the input of both ends of a connection, whose effect must not depend on how it is split,
//! and the conversion of an HTTP/1 response for an HTTP/2 client.

use std::task::{Context, Poll, Waker};
use std::time::Instant;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_http::grpc::target_hosts;
use tidegate_http::h1::response::parse_response;
use tidegate_http::h2::PREFACE;
use tidegate_http::h2::connection::{Connection, OpenOptions, Role, ServerLimits};
use tidegate_http::h2::encode::HeadBuilder;
use tidegate_http::h2::field_block::{FieldBlock, Pseudo};
use tidegate_http::h2::hpack::{Decoder, Encoder};
use tidegate_http::h2::request::{self, RequestState};
use tidegate_http::message::head::{FieldStorage, HeadLimits};
use tidegate_http::message::sink::{FieldSink as _, HeadSink as _};

/// Passes `bytes` to both ends of a connection, whole and in small reads, then converts `bytes` as an
/// HTTP/1 response.
pub fn fuzz(bytes: &[u8]) {
    let frames = bytes.strip_prefix(PREFACE).unwrap_or(bytes);
    for run in [run_server, run_client] {
        let unsplit = run(frames, usize::MAX);
        assert_eq!(run(frames, 1), unsplit);
        assert_eq!(run(frames, 11), unsplit);
    }
    convert_response(bytes);
}

/// Serves the requests in `frames`. Returns the output, and a description of each request.
fn run_server(frames: &[u8], read_size: usize) -> (Vec<u8>, Vec<String>) {
    let (account, now) = (MemoryAccount::default(), Instant::now());
    let limits = ServerLimits { max_streams: 4, max_header_list: 1024 };
    let mut connection = Connection::server(limits, &account, now);
    connection.receive(PREFACE, now);
    frames.chunks(read_size).for_each(|read| connection.receive(read, now));
    let mut requests = Vec::new();
    while let Some(accepted) = connection.accept(now) {
        check_request(&accepted.head);
        let mut response = HeadBuilder::default();
        response.start_response(200, "");
        let _ = connection.send_response(accepted.stream, &response, false);
        requests.push(format!("{accepted:?} {}", echo(&mut connection, accepted.stream)));
        connection.release(accepted.stream);
    }
    assert!(connection.is_idle() && connection.open_streams() == 0);
    let output = connection.output().to_vec();
    drop(connection);
    assert_eq!(account.used(), 0);
    (output, requests)
}

/// Sends two requests, and reads their responses from `frames`.
fn run_client(frames: &[u8], read_size: usize) -> (Vec<u8>, Vec<String>) {
    let (account, now) = (MemoryAccount::default(), Instant::now());
    let mut connection = Connection::client();
    let mut head = HeadBuilder::default();
    head.start_request("POST", "/", None);
    let ids = [true, false].map(|is_last| {
        let options = OpenOptions { scheme: "http", is_tunnel: false, is_last, account: &account };
        connection.open(&head, options).expect("the connection is new")
    });
    frames.chunks(read_size).for_each(|read| connection.receive(read, now));
    let (cx, mut responses) = (&mut Context::from_waker(Waker::noop()), Vec::new());
    for id in ids {
        while let Poll::Ready(Ok(response)) = connection.poll_response(id, cx) {
            assert!(response.head.is_response());
            responses.push(format!("{response:?}"));
        }
        responses.push(echo(&mut connection, id));
        connection.release(id, false, || now);
    }
    assert_eq!((connection.open_streams(), account.used()), (0, 0));
    (connection.output().to_vec(), responses)
}

/// Sends the received data of a stream back, and describes the results.
fn echo<R: Role>(connection: &mut Connection<R>, id: u32) -> String {
    let (cx, mut data) = (&mut Context::from_waker(Waker::noop()), [0; 256]);
    let read = connection.poll_read(id, cx, &mut data);
    let length = if let Poll::Ready(Ok((length, _))) = read { length } else { 0 };
    let written = connection.poll_write(id, cx, &data[..length], true);
    format!("{read:?} {written:?} {:?}", connection.take_trailers(id))
}

/// Checks that a request that passes validation cannot break out of an HTTP/1 head.
fn check_request(block: &FieldBlock) {
    let hosts = block.pseudo(Pseudo::Authority).and_then(target_hosts).unwrap_or_default();
    let state = RequestState { authority: hosts.first().map(|host| &**host), ..Default::default() };
    let mut fields = Vec::new();
    let Ok(head) = request::read(block, state, &mut fields, &HeadLimits::default()) else { return };
    let words = [head.method, head.path, head.query.unwrap_or_default(), head.host];
    for word in words.into_iter().chain(head.fields.iter().map(|field| field.name)) {
        assert!(word.bytes().all(|byte| byte > b' ' && byte != 0x7f), "{word:?}");
    }
    let mut values = head.fields.iter().flat_map(|field| field.value);
    assert!(!values.any(|byte| matches!(byte, b'\0' | b'\r' | b'\n')));
}

/// Converts an HTTP/1 response head to HTTP/2, and checks that the result is well-formed.
fn convert_response(bytes: &[u8]) {
    let mut storage = FieldStorage::new();
    let Ok(Some(head)) = parse_response(bytes, &mut storage, &HeadLimits::default(), "GET") else {
        return;
    };
    let mut builder = HeadBuilder::default();
    builder.start_response(head.status, head.reason);
    // The proxy writes its own `Content-Length`.
    let fields = head.fields.iter().copied();
    builder.add_all(fields.filter(|field| !field.name.eq_ignore_ascii_case("content-length")));
    let (mut encoder, mut encoded) = (Encoder::default(), Vec::new());
    let mut block = encoder.start_block(&mut encoded);
    builder.emit_response(|name, value| block.field(name, value));
    let decoded = FieldBlock::decode(&mut Decoder::default(), &encoded, usize::MAX);
    assert!(decoded.expect("the block is valid HPACK").is_response());
}
