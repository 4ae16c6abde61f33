//! Measures response compression with the configured encoder settings: output size, time, and
//! memory in use. Requires glibc for the memory statistics.
//!
//! `cargo bench --bench coding`

use std::time::{Duration, Instant};

use tidegate_http::compression::{ContentEncoding, Encoder};

/// The size of one read by a relay.
const CHUNK_SIZE: usize = 64 * 1024;
const ROUND_DURATION: Duration = Duration::from_millis(300);
const CONCURRENT_ENCODERS: usize = 20;

fn main() {
    let page = std::fs::read("docs/reference/metrics.md").expect("must run in the repository root");
    let large_text = page.repeat(1 + 1_000_000 / page.len());
    let samples = [("JSON", sample_json(20)), ("JSON", sample_json(400)), ("text", page)];
    for encoding in ContentEncoding::ALL {
        for (kind, content) in &samples {
            let (seconds, size) = measure_compression(encoding, content);
            println!(
                "{encoding:4} {kind} of {:7} bytes: compressed to {:4.1}%, {:6.0} us, {:3.0} MB/s",
                content.len(),
                100.0 * size as f64 / content.len() as f64,
                seconds * 1e6,
                content.len() as f64 / seconds / 1e6,
            );
        }
        let [stream_kb, response_kb] = [Some(0), None]
            .map(|expected_length| encoder_memory_kb(encoding, expected_length, &large_text));
        println!(
            "{encoding:4} encoder memory: {response_kb} KB per response, {stream_kb} KB per event stream"
        );
    }
}

/// Returns the seconds needed to compress `content`, and the compressed size in bytes.
fn measure_compression(encoding: ContentEncoding, content: &[u8]) -> (f64, usize) {
    let (mut best, mut size) = (f64::MAX, 0);
    for _ in 0..3 {
        let (started, mut iterations) = (Instant::now(), 0);
        while started.elapsed() < ROUND_DURATION {
            let mut encoder = Encoder::new(encoding, Some(content.len() as u64)).unwrap();
            size = compress(&mut encoder, content);
            iterations += 1;
        }
        best = best.min(started.elapsed().as_secs_f64() / f64::from(iterations));
    }
    (best, size)
}

/// Compresses `content` in chunks, and returns the compressed size in bytes.
fn compress(encoder: &mut Encoder, content: &[u8]) -> usize {
    let mut size = 0;
    let mut chunks = content.chunks(CHUNK_SIZE).peekable();
    while let Some(chunk) = chunks.next() {
        let mut out = Vec::new();
        match chunks.peek() {
            Some(_) => encoder.write(chunk, &mut out).unwrap(),
            None => encoder.finish(chunk, &mut out).unwrap(),
        }
        size += out.len();
    }
    size
}

/// The memory that an encoder retains between two chunks, in KB.
fn encoder_memory_kb(
    encoding: ContentEncoding,
    expected_length: Option<u64>,
    content: &[u8],
) -> usize {
    let before = allocated_bytes();
    let encoders = [(); CONCURRENT_ENCODERS].map(|()| {
        let mut encoder = Encoder::new(encoding, expected_length).unwrap();
        for chunk in content.chunks(CHUNK_SIZE).take(8) {
            encoder.write(chunk, &mut Vec::new()).unwrap();
        }
        encoder.flush(&mut Vec::new()).unwrap();
        encoder
    });
    let retained_kb = allocated_bytes().saturating_sub(before) / CONCURRENT_ENCODERS / 1024;
    drop(encoders);
    retained_kb
}

fn allocated_bytes() -> usize {
    // SAFETY: `mallinfo2` only reads the allocator's counters.
    let counts = unsafe { libc::mallinfo2() };
    counts.uordblks + counts.hblkhd
}

fn sample_json(rows: u32) -> Vec<u8> {
    let row = |id: u32| {
        let (score, name) =
            (id.wrapping_mul(2_654_435_761) % 10_000, id.wrapping_mul(40_503) % 977);
        format!(
            "{{\"id\":{id},\"name\":\"user{name}\",\"email\":\"user{name}@example.com\",\"score\":{score},\"active\":{}}}",
            score % 2 == 0
        )
    };
    format!("[{}]", (0..rows).map(row).collect::<Vec<_>>().join(",")).into_bytes()
}
