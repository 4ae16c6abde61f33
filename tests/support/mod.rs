//! Shared by the tests of the proxy and of whole nodes: a proxy without a node, scripted backends,
//! clients.

#![allow(dead_code, reason = "every test binary uses its own part")]

pub(crate) mod backend;
pub(crate) mod ports;
pub(crate) mod proxy;
pub(crate) mod tls;

use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Timeout for any expected event. It is generous to allow for a busy host.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Waits until `reached` is true. Panics with `what` after [`SOON`].
pub(crate) async fn until(what: &str, mut reached: impl FnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !reached() {
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reads to the end in large pieces, with a pause after each.
pub(crate) async fn read_slowly(from: &mut (impl AsyncRead + Unpin), pause: Duration) -> Vec<u8> {
    let (mut got, mut buf) = (Vec::new(), vec![0; 512 * 1024]);
    loop {
        match from.read(&mut buf).await.unwrap() {
            0 => return got,
            n => got.extend_from_slice(&buf[..n]),
        }
        tokio::time::sleep(pause).await;
    }
}

/// Sends `count` bytes to an echo server while reading them back, closes, and asserts that they
/// match.
pub(crate) async fn round_trip(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    count: usize,
    seed: u64,
) {
    let sent = bytes(count, seed);
    let (mut read, mut write) = tokio::io::split(stream);
    let writing = tokio::spawn({
        let sent = sent.clone();
        async move {
            write.write_all(&sent).await.unwrap();
            write.shutdown().await.unwrap();
        }
    });
    let mut got = Vec::with_capacity(count);
    read.read_to_end(&mut got).await.unwrap();
    writing.await.unwrap();
    assert!(got == sent, "{} bytes of {count} came back, or were changed", got.len());
}

/// Pseudorandom bytes, so that lost, duplicated or reordered data is detected.
pub(crate) fn bytes(n: usize, seed: u64) -> Vec<u8> {
    let mut x = seed | 1;
    let mut bytes = Vec::with_capacity(n + 8);
    while bytes.len() < n {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        bytes.extend_from_slice(&x.to_le_bytes());
    }
    bytes.truncate(n);
    bytes
}
