//! HTTP/2 parsing: client frame headers, which must not depend on how the input is split, and the
//! conversion of an HTTP/1 response for an HTTP/2 client.

use tidegate::http::h2::PREFACE;
use tidegate::http::h2::encode::HeadBuilder;
use tidegate::http::h2::flood::{FrameHeader, FrameHeaderReader};
use tidegate::http::head::{FieldStorage, HeadLimits};
use tidegate::http::response::parse_response;
use tidegate::http::sink::{FieldSink as _, HeadSink as _};

/// Checks that the frame headers in `bytes` do not depend on how reads are split, then converts
/// `bytes` as an HTTP/1 response.
pub fn fuzz(bytes: &[u8]) {
    let unsplit = read_frame_headers(&[bytes]);
    let (first, rest) = bytes.split_at(bytes.len() / 3);
    assert_eq!(read_frame_headers(&[first, rest]), unsplit);
    assert_eq!(read_frame_headers(&bytes.chunks(1).collect::<Vec<_>>()), unsplit);
    let before_last = unsplit.iter().rev().skip(1).map(|head| 9 + head.length as usize);
    assert!(unsplit.is_empty() || PREFACE.len() + before_last.sum::<usize>() + 9 <= bytes.len());
    convert_response(bytes);
}

fn read_frame_headers(reads: &[&[u8]]) -> Vec<FrameHeader> {
    let (mut reader, mut headers) = (FrameHeaderReader::for_client(), Vec::new());
    reads.iter().for_each(|read| reader.read(read, |head| headers.push(head)));
    headers
}

/// Converts an HTTP/1 response head to HTTP/2, and checks that no hop-by-hop header remains.
fn convert_response(bytes: &[u8]) {
    let mut storage = FieldStorage::new();
    let Ok(Some(head)) = parse_response(bytes, &mut storage, &HeadLimits::default(), "GET") else {
        return;
    };
    let mut builder = HeadBuilder::default();
    builder.start_response(head.status, head.reason);
    builder.add_all(head.fields.iter().copied());
    let response = builder.into_response().expect("every parsed status is valid");
    assert_ne!(response.status(), 101);
    for name in ["connection", "transfer-encoding", "upgrade", "keep-alive", "proxy-connection"] {
        assert!(!response.headers().contains_key(name), "{name}");
    }
}
