use std::future::poll_fn;
use std::io::Read as _;

use proptest::prelude::*;
use tidegate_http::compression::{ContentEncoding, Encoder};
use tidegate_http::h1::chunked::{ChunkedBody, Output};
use tidegate_http::message::Framing;
use tidegate_http::message::body::BodyFilter;
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_net::MaybeTlsStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::http::filter::Compressor;

async fn connected_pair() -> (TcpStream, MessageStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    peer.set_nodelay(true).unwrap();
    (peer, MaybeTlsStream::from(listener.accept().await.unwrap().0).into())
}

/// The result and the output of a transfer.
struct TransferOutcome {
    result: Result<(), BodyError>,
    output: Vec<u8>,
    /// The bytes that were left on the source.
    leftover: Vec<u8>,
}

/// Relays the body `input` between two socket pairs, converting its framing and optionally
/// compressing it. The body arrives in pieces that end at `split_points`, and the first piece
/// arrives with the head.
async fn transfer(
    (input_framing, output_framing): (Framing, Framing),
    compresses: bool,
    input: &[u8],
    split_points: &[usize],
) -> TransferOutcome {
    let ((mut sender, mut source), (mut receiver, mut sink)) =
        (connected_pair().await, connected_pair().await);
    let (mut used, first) = (0, split_points.first().copied().unwrap_or(0));
    let start = BodyStart::Http1 { bytes: &input[..first], used: &mut used };
    let keeps_chunks = output_framing == Framing::Chunked && !compresses;
    let rules = BodyRules { keeps_chunks, ..BodyRules::default() };
    let mut reader = BodyReader::new(input_framing, &start, rules).unwrap();
    let gzip = || {
        let encoder = Encoder::new(ContentEncoding::Gzip, None).unwrap();
        Box::new(Compressor::new(
            encoder,
            tidegate_base::common::memory::MemoryAccount::default().charge(0),
        ))
    };
    let filter = compresses.then(|| gzip() as Box<dyn BodyFilter>);
    let mut writer = BodyWriter::new(&sink, output_framing, Some(&mut reader), filter);
    let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
    let head = OutgoingHead::for_stream(&sink);
    let started =
        reader.read_start(cx, start, |cx, frame| writer.start(cx, &mut sink, head, Some(frame)));
    started.unwrap().unwrap();

    let send = async {
        let mut start = first;
        for end in split_points.iter().copied().chain([input.len()]) {
            sender.write_all(&input[std::mem::replace(&mut start, end)..end]).await.unwrap();
            tokio::task::yield_now().await;
        }
        sender.shutdown().await.unwrap();
    };
    let mut pump = Pump::new([None; 3]);
    let pumped = poll_fn(|cx| pump.poll(cx, (&mut source, &mut reader), (&mut sink, &mut writer)));
    let (result, ()) = tokio::join!(pumped, send);
    drop(sink);
    let (mut output, mut leftover) = (Vec::new(), input[used..first].to_vec());
    receiver.read_to_end(&mut output).await.unwrap();
    let (source, read_ahead) = source.into_connection().unwrap();
    leftover.extend(read_ahead);
    source.into_socket().read_to_end(&mut leftover).await.unwrap();
    TransferOutcome { result, output, leftover }
}

fn gunzip(compressed: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut content = Vec::new();
    flate2::read::GzDecoder::new(compressed).read_to_end(&mut content).map(|_| content)
}

/// The content and the trailers of a complete chunked body.
fn dechunk(mut bytes: Vec<u8>) -> (Vec<u8>, String) {
    let mut body = ChunkedBody::new(Output::ContentAndTrailers);
    let decoded = body.filter(&mut bytes).unwrap();
    assert!(decoded.ended && decoded.consumed == bytes.len(), "{decoded:?}");
    bytes.truncate(decoded.forward);
    (bytes, String::from_utf8(body.trailers().to_vec()).unwrap())
}

const WITH_TRAILERS: &[u8] =
    b"5\r\nhello\r\n0\r\nServer-Timing: a\r\nDigest: b\r\nContent-MD5: c\r\nx-b: d\r\n\r\nnext";

#[tokio::test]
async fn chunked_body_passes_unchanged_and_keeps_next_message() {
    for split in 0..=WITH_TRAILERS.len() {
        let outcome =
            transfer((Framing::Chunked, Framing::Chunked), false, WITH_TRAILERS, &[split]).await;
        assert_eq!(outcome.result, Ok(()));
        assert_eq!([outcome.output, b"next".to_vec()].concat(), WITH_TRAILERS, "cut at {split}");
        assert_eq!(outcome.leftover, b"next");
    }
}

#[tokio::test]
async fn compression_keeps_trailers_except_digests() {
    let outcome = transfer((Framing::Chunked, Framing::Chunked), true, WITH_TRAILERS, &[]).await;
    let (compressed, trailers) = dechunk(outcome.output);
    assert_eq!(gunzip(&compressed).unwrap(), b"hello");
    assert_eq!(trailers, "Server-Timing: a\r\nx-b: d\r\n\r\n");
    let outcome = transfer((Framing::Chunked, Framing::UntilClose), true, WITH_TRAILERS, &[]).await;
    assert_eq!(
        gunzip(&outcome.output).unwrap(),
        b"hello",
        "HTTP/1.0 has neither chunks nor trailers"
    );
}

#[tokio::test]
async fn truncated_body_does_not_look_complete() {
    for (input_framing, input) in
        [(Framing::Length(10), &b"hello"[..]), (Framing::Chunked, b"5\r\nhello\r\n")]
    {
        for compresses in [false, true] {
            let outcome = transfer((input_framing, Framing::Chunked), compresses, input, &[]).await;
            assert_eq!(outcome.result, Err(BodyError::Read));
            assert!(!outcome.output.ends_with(b"0\r\n\r\n"), "{:?}", outcome.output);
        }
        assert!(
            gunzip(&transfer((input_framing, Framing::UntilClose), true, input, &[]).await.output)
                .is_err()
        );
    }
}

#[tokio::test]
async fn discarding_body_keeps_next_message() {
    for (framing, input, expected) in [
        (Framing::Length(5), &b"hellonext"[..], Ok(())),
        (Framing::Chunked, WITH_TRAILERS, Ok(())),
        (Framing::Length(10), b"half", Err(BodyError::Read)),
    ] {
        let (mut sender, mut source) = connected_pair().await;
        sender.write_all(input).await.unwrap();
        sender.shutdown().await.unwrap();
        let start = BodyStart::Http1 { bytes: &[], used: &mut 0 };
        let mut reader = BodyReader::new(framing, &start, BodyRules::default()).unwrap();
        assert_eq!(poll_fn(|cx| reader.poll_discard(cx, &mut source)).await, expected);
        let next = poll_fn(|cx| source.poll_head(cx, |_, bytes| (bytes.len(), bytes.to_vec())));
        assert_eq!(next.await.unwrap(), expected.ok().map(|()| b"next".to_vec()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// A body survives any combination of input framing, output framing, compression and read
    /// boundaries, and the next message on the source stays unread.
    #[test]
    fn content_is_preserved_for_any_framing_and_split(
        content in prop::collection::vec(prop::sample::select(b"ab \r\n0".to_vec()), 1..6000),
        chunk_size in 1..2000_usize,
        mut split_points in prop::collection::vec(0..7000_usize, 0..8),
        source in 0..3,
        is_chunked in any::<bool>(),
        compresses in any::<bool>(),
    ) {
        let output_framing = if is_chunked { Framing::Chunked } else { Framing::UntilClose };
        let (input_framing, mut input) = match source {
            0 => (Framing::Length(content.len() as u64), content.clone()),
            1 => (Framing::UntilClose, content.clone()),
            _ => {
                let encode = |chunk: &[u8]| {
                    [format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat()
                };
                let chunks = content.chunks(chunk_size).chain([&[][..]]);
                (Framing::Chunked, chunks.flat_map(encode).collect())
            }
        };
        let next: &[u8] = if input_framing == Framing::UntilClose { b"" } else { b"HTTP/1.1 200 OK\r\n" };
        input.extend(next);
        split_points.iter_mut().for_each(|split| *split = (*split).min(input.len()));
        split_points.sort_unstable();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let outcome = runtime.block_on(transfer((input_framing, output_framing), compresses, &input, &split_points));
        prop_assert_eq!((outcome.result, &outcome.leftover[..]), (Ok(()), next));
        let output = if is_chunked { dechunk(outcome.output).0 } else { outcome.output };
        let output = if compresses { gunzip(&output).unwrap() } else { output };
        prop_assert!(output == content);
    }
}
