//! HTTP/2 parsing: client frame headers, which must not depend on how the input is split, and the
//! conversion of an HTTP/1 response for an HTTP/2 client.

use tidegate::http::h2::PREFACE;
use tidegate::http::h2::encode::HeadBuilder;
use tidegate::http::h2::flood::{FrameHead, FrameHeads};
use tidegate::http::head::{FieldSpace, HeadLimits};
use tidegate::http::response::parse_response;
use tidegate::http::sink::{FieldSink as _, HeadSink as _};

/// The input is used both as client data and as backend data.
pub fn take(bytes: &[u8]) {
    let whole = heads(&[bytes]);
    let (first, rest) = bytes.split_at(bytes.len() / 3);
    assert_eq!(heads(&[first, rest]), whole);
    assert_eq!(heads(&bytes.chunks(1).collect::<Vec<_>>()), whole);
    let before_last = whole.iter().rev().skip(1).map(|head| 9 + head.length as usize);
    assert!(whole.is_empty() || PREFACE.len() + before_last.sum::<usize>() + 9 <= bytes.len());
    convert_response(bytes);
}

fn heads(reads: &[&[u8]]) -> Vec<FrameHead> {
    let (mut reader, mut heads) = (FrameHeads::of_client(), Vec::new());
    reads.iter().for_each(|read| reader.read(read, |head| heads.push(head)));
    heads
}

fn convert_response(bytes: &[u8]) {
    let mut space = FieldSpace::new();
    let Ok(Some(head)) = parse_response(bytes, &mut space, &HeadLimits::default(), "GET") else {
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
