//! The forwarded form of a chunked body does not depend on how the input is split. A minimal
//! decoder and hyper read the same content from it.

use tidegate_http::h1::chunked::{ChunkedBody, ChunkedError, Output};
use tidegate_http::message::field_name::Role;

use super::hyper_peer;

/// The result of filtering a body.
#[derive(Debug, Default, PartialEq)]
struct FilterOutput {
    sent: Vec<u8>,
    consumed: usize,
    content_length: usize,
    ended: bool,
}

/// Filters `bytes` as a chunked body. The result must not depend on how the input is split, and
/// must match both a reference decoder and hyper.
pub fn fuzz(bytes: &[u8]) {
    let [chunks, content] = [Output::Chunks, Output::Content].map(|output| {
        let unsplit = filter(output, [bytes]);
        for length in [1, 2, 3, 7, 100] {
            assert_eq!(filter(output, bytes.chunks(length)), unsplit, "in pieces of {length}");
        }
        for cut in (1..bytes.len()).step_by(1 + bytes.len() / 128) {
            let (front, back) = bytes.split_at(cut);
            assert_eq!(filter(output, [front, back]), unsplit, "cut at {cut}");
        }
        unsplit
    });
    let (Ok(chunks), Ok(content)) = (&chunks, &content) else {
        assert_eq!(chunks, content);
        return;
    };
    assert_eq!((chunks.consumed, chunks.ended), (content.consumed, content.ended));
    assert_eq!(
        (chunks.content_length, content.content_length),
        (content.sent.len(), content.sent.len())
    );
    assert!(chunks.ended || chunks.consumed == bytes.len());
    assert_eq!(decode(&chunks.sent), (content.sent.clone(), chunks.ended));

    if bytes.iter().filter(|byte| **byte == b':').count() > 100 {
        // hyper limits the number of trailer fields, while tidegate limits only their size.
        return;
    }
    let head = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    for body in [&bytes[..chunks.consumed], &chunks.sent] {
        let hyper_result = hyper_peer::request(&[head, body].concat()).expect("the head is valid");
        assert_eq!((&hyper_result.content, hyper_result.ended), (&content.sent, chunks.ended));
    }
}

/// Filters the pieces in order, up to the end of the body.
fn filter<'b>(
    output: Output,
    pieces: impl IntoIterator<Item = &'b [u8]>,
) -> Result<FilterOutput, ChunkedError> {
    let (mut body, mut total) = (ChunkedBody::new(output), FilterOutput::default());
    for piece in pieces {
        let mut buffer = piece.to_vec();
        let progress = body.filter(&mut buffer)?;
        assert!(progress.forward <= progress.consumed && progress.consumed <= piece.len());
        assert_eq!(
            buffer[progress.consumed..],
            piece[progress.consumed..],
            "bytes after the body are untouched"
        );
        total.sent.extend_from_slice(&buffer[..progress.forward]);
        total.consumed += progress.consumed;
        total.content_length += progress.content;
        if progress.ended {
            total.ended = true;
            total.sent.extend_from_slice(body.trailers());
            break;
        }
        assert!(body.trailers().is_empty(), "trailers appear only at the end");
    }
    Ok(total)
}

/// Decodes a body without chunk extensions. Also returns whether it ends exactly at the last byte.
fn decode(mut body: &[u8]) -> (Vec<u8>, bool) {
    let mut content = Vec::new();
    while let Some(line) = take_line(&mut body) {
        assert!(line.bytes().all(|byte| byte.is_ascii_hexdigit()), "{line:?} is not a chunk size");
        let size = usize::from_str_radix(&line, 16).unwrap();
        if size == 0 {
            return (content, check_trailers(body));
        }
        let (data, rest) = body.split_at(size.min(body.len()));
        content.extend_from_slice(data);
        body = rest;
        if body.len() >= 2 {
            assert_eq!(take_line(&mut body).as_deref(), Some(""), "chunk data matches its size");
        }
    }
    (content, false)
}

/// Checks that only end-to-end trailers remain. Returns whether the section is complete.
fn check_trailers(mut rest: &[u8]) -> bool {
    while let Some(line) = take_line(&mut rest) {
        let Some((name, _)) = line.split_once(':') else {
            assert!(line.is_empty() && rest.is_empty(), "{line:?} before {rest:?}");
            return true;
        };
        // Backends may treat trailers as headers, which would bypass the header checks.
        assert_eq!(Role::of(name), Role::EndToEnd, "{name} was forwarded");
    }
    false
}

fn take_line(bytes: &mut &[u8]) -> Option<String> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let line = String::from_utf8_lossy(&bytes[..end]).into_owned();
    *bytes = &bytes[end + 2..];
    Some(line)
}
