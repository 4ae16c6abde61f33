//! The forwarded form of a chunked body does not depend on how the input is split. A minimal
//! decoder and hyper read the same content from it.

use tidegate::http::chunked::{ChunkedBody, ChunkedError, Output};
use tidegate::http::field_name::Role;

use super::hyper_peer;

/// The result of filtering a body.
#[derive(Debug, Default, PartialEq)]
struct Passed {
    sent: Vec<u8>,
    used: usize,
    content: usize,
    ended: bool,
}

/// The input is the bytes after a message head.
pub fn take(bytes: &[u8]) {
    let [chunks, content] = [Output::Chunks, Output::Content].map(|output| {
        let whole = filter(output, [bytes]);
        for length in [1, 2, 3, 7, 100] {
            assert_eq!(filter(output, bytes.chunks(length)), whole, "in pieces of {length}");
        }
        for cut in (1..bytes.len()).step_by(1 + bytes.len() / 128) {
            let (front, back) = bytes.split_at(cut);
            assert_eq!(filter(output, [front, back]), whole, "cut at {cut}");
        }
        whole
    });
    let (Ok(chunks), Ok(content)) = (&chunks, &content) else {
        assert_eq!(chunks, content);
        return;
    };
    assert_eq!((chunks.used, chunks.ended), (content.used, content.ended));
    assert_eq!((chunks.content, content.content), (content.sent.len(), content.sent.len()));
    assert!(chunks.ended || chunks.used == bytes.len());
    assert_eq!(decode(&chunks.sent), (content.sent.clone(), chunks.ended));

    if bytes.iter().filter(|byte| **byte == b':').count() > 100 {
        // hyper limits the number of trailer fields, while tidegate limits only their size.
        return;
    }
    let head = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    for body in [&bytes[..chunks.used], &chunks.sent] {
        let theirs = hyper_peer::request(&[head, body].concat()).expect("a good head");
        assert_eq!((&theirs.content, theirs.ended), (&content.sent, chunks.ended));
    }
}

/// Filters the pieces in order, up to the end of the body.
fn filter<'b>(
    output: Output,
    pieces: impl IntoIterator<Item = &'b [u8]>,
) -> Result<Passed, ChunkedError> {
    let (mut body, mut passed) = (ChunkedBody::new(output), Passed::default());
    for piece in pieces {
        let mut buffer = piece.to_vec();
        let done = body.filter(&mut buffer)?;
        assert!(done.forward <= done.used && done.used <= piece.len());
        assert_eq!(buffer[done.used..], piece[done.used..], "what follows the body stays");
        passed.sent.extend_from_slice(&buffer[..done.forward]);
        passed.used += done.used;
        passed.content += done.content;
        if done.ended {
            passed.ended = true;
            passed.sent.extend_from_slice(body.trailers());
            break;
        }
        assert!(body.trailers().is_empty(), "they come last");
    }
    Ok(passed)
}

/// Decodes a body without chunk extensions. Also returns whether it ends exactly at the last byte.
fn decode(mut body: &[u8]) -> (Vec<u8>, bool) {
    let mut content = Vec::new();
    while let Some(line) = take_line(&mut body) {
        assert!(line.bytes().all(|byte| byte.is_ascii_hexdigit()), "{line:?} is no size");
        let size = usize::from_str_radix(&line, 16).unwrap();
        if size == 0 {
            return (content, trailers_end(body));
        }
        let (data, rest) = body.split_at(size.min(body.len()));
        content.extend_from_slice(data);
        body = rest;
        if body.len() >= 2 {
            assert_eq!(take_line(&mut body).as_deref(), Some(""), "a chunk ends with its size");
        }
    }
    (content, false)
}

fn trailers_end(mut rest: &[u8]) -> bool {
    while let Some(line) = take_line(&mut rest) {
        let Some((name, _)) = line.split_once(':') else {
            assert!(line.is_empty() && rest.is_empty(), "{line:?} before {rest:?}");
            return true;
        };
        // Backends may treat trailers as headers, which would bypass the header checks.
        assert_eq!(Role::of(name), Role::EndToEnd, "{name} passes");
    }
    false
}

fn take_line(bytes: &mut &[u8]) -> Option<String> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let line = String::from_utf8_lossy(&bytes[..end]).into_owned();
    *bytes = &bytes[end + 2..];
    Some(line)
}
