//! Measures response compression with the configured encoder settings: output size, time, and
//! memory in use. Requires glibc for the memory statistics.
//!
//! `cargo bench --bench coding`

use std::time::{Duration, Instant};

use tidegate::http::compression::{Coding, Encoder};

/// The size of one read by a relay.
const PIECE: usize = 64 * 1024;
const ROUND: Duration = Duration::from_millis(300);
const UNDER_WAY: usize = 20;

fn main() {
    let page = std::fs::read("docs/reference.md").expect("it runs where the sources are");
    let long = page.repeat(1 + 1_000_000 / page.len());
    let samples = [("JSON", json(20)), ("JSON", json(400)), ("text", page)];
    for coding in Coding::ALL {
        for (kind, content) in &samples {
            let (time, size) = time(coding, content);
            println!(
                "{coding:4} {kind} of {:7} bytes: to {:4.1} %, {:6.0} us, {:3.0} MB/s",
                content.len(),
                100.0 * size as f64 / content.len() as f64,
                time * 1e6,
                content.len() as f64 / time / 1e6,
            );
        }
        let [streams, answers] = [Some(0), None].map(|worth| memory(coding, worth, &long));
        println!("{coding:4} under way: {answers} KB, a stream of events {streams} KB");
    }
}

/// Returns the seconds needed to compress `content`, and the compressed size in bytes.
fn time(coding: Coding, content: &[u8]) -> (f64, usize) {
    let (mut best, mut size) = (f64::MAX, 0);
    for _ in 0..3 {
        let (began, mut done) = (Instant::now(), 0);
        while began.elapsed() < ROUND {
            let mut encoder = Encoder::new(coding, Some(content.len() as u64)).unwrap();
            size = code(&mut encoder, content);
            done += 1;
        }
        best = best.min(began.elapsed().as_secs_f64() / f64::from(done));
    }
    (best, size)
}

fn code(encoder: &mut Encoder, content: &[u8]) -> usize {
    let mut size = 0;
    let mut pieces = content.chunks(PIECE).peekable();
    while let Some(piece) = pieces.next() {
        let mut out = Vec::new();
        match pieces.peek() {
            Some(_) => encoder.write(piece, &mut out).unwrap(),
            None => encoder.finish(piece, &mut out).unwrap(),
        }
        size += out.len();
    }
    size
}

/// The memory that an encoder retains between two chunks, in KB.
fn memory(coding: Coding, worth: Option<u64>, content: &[u8]) -> usize {
    let before = allocated();
    let encoders = [(); UNDER_WAY].map(|()| {
        let mut encoder = Encoder::new(coding, worth).unwrap();
        for piece in content.chunks(PIECE).take(8) {
            encoder.write(piece, &mut Vec::new()).unwrap();
        }
        encoder.flush(&mut Vec::new()).unwrap();
        encoder
    });
    let held = allocated().saturating_sub(before) / UNDER_WAY / 1024;
    drop(encoders);
    held
}

fn allocated() -> usize {
    // SAFETY: it only reads the allocator's counts.
    let counts = unsafe { libc::mallinfo2() };
    counts.uordblks + counts.hblkhd
}

fn json(rows: u32) -> Vec<u8> {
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
