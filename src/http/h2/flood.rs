//! Protection against floods of HTTP/2 frames that cause work without making progress.
//!
//! Legitimate window updates, pings and resets are proportional to requests and responses. Such
//! frames are charged to an [`Allowance`], which is refilled by responses and over time. The `h2`
//! crate itself limits CONTINUATION frames, empty DATA frames and HPACK expansion.

use std::time::{Duration, Instant};

use super::PREFACE;

/// Size of a frame header.
const HEAD: usize = 9;
/// Size of the error code in RST_STREAM.
const CODE: usize = 4;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const PROTOCOL_ERROR: u32 = 1;

/// DATA frames below this size are charged. gRPC messages and WebSocket frames are not smaller.
const TINY: u32 = 5;
/// SETTINGS is expensive, because it can change the window of every stream.
const SETTINGS_COST: u32 = 10;
/// Cost of a request that the proxy resets.
const REFUSAL_COST: u32 = 2;
/// Credit per response frame, covering stream and connection window updates and RTT pings.
const EARNED: u32 = 8;
const BYTES_PER_EARNED: u32 = 1024;

/// The header of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    /// The payload length in bytes.
    pub length: u32,
    /// The frame type.
    pub kind: u8,
    /// The flags, whose meaning depends on the type.
    pub flags: u8,
    /// The stream ID, or 0 for the connection.
    pub stream: u32,
    /// The error code, if the frame is RST_STREAM.
    pub reset: Option<u32>,
}

/// Why the `h2` crate rejected a request without passing it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRejection {
    /// The headers exceed `SETTINGS_MAX_HEADER_LIST_SIZE`.
    HeadTooLarge,
    /// The request violates the protocol.
    Malformed,
}

impl FrameHead {
    fn read(head: &[u8; HEAD + CODE], is_reset: bool) -> FrameHead {
        let &[high, middle, low, kind, flags, a, b, c, d, ref code @ ..] = head;
        FrameHead {
            length: u32::from_be_bytes([0, high, middle, low]),
            kind,
            flags,
            stream: u32::from_be_bytes([a & 0x7f, b, c, d]),
            reset: is_reset.then(|| u32::from_be_bytes(*code)),
        }
    }

    /// Why this frame ends a request, assuming that the `h2` crate rejected the request itself.
    pub fn rejection(self) -> Option<StreamRejection> {
        match self.kind {
            HEADERS if self.flags & END_STREAM != 0 => Some(StreamRejection::HeadTooLarge),
            _ => (self.reset == Some(PROTOCOL_ERROR)).then_some(StreamRejection::Malformed),
        }
    }

    /// The cost of a frame from the client. Frames that make progress, or are bounded by such
    /// frames, are free.
    pub fn cost(self) -> u32 {
        match self.kind {
            DATA => u32::from(self.length < TINY && self.flags & END_STREAM == 0),
            HEADERS => 0,
            SETTINGS => SETTINGS_COST,
            _ => 1,
        }
    }

    /// How a frame sent to the client changes its allowance.
    pub fn answer(self) -> Answer {
        match self.kind {
            HEADERS => Answer::Earns(EARNED),
            DATA => Answer::Earns(EARNED + self.length / BYTES_PER_EARNED),
            RST_STREAM => Answer::Costs(REFUSAL_COST),
            _ => Answer::Earns(0),
        }
    }
}

/// See [`FrameHead::answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Useful work was done, which earns this credit.
    Earns(u32),
    /// The client caused wasted work, which costs this amount.
    Costs(u32),
}

/// Extracts frame headers from a byte stream.
#[derive(Debug)]
pub struct FrameHeads {
    head: [u8; HEAD + CODE],
    filled: usize,
    /// Bytes to skip before the next frame header.
    skipped: usize,
}

impl FrameHeads {
    /// A reader for client data, which starts with the connection preface.
    pub fn of_client() -> Self {
        FrameHeads { skipped: PREFACE.len(), ..Self::of_server() }
    }

    /// A reader for server data.
    pub fn of_server() -> Self {
        FrameHeads { head: [0; HEAD + CODE], filled: 0, skipped: 0 }
    }

    /// Calls `take` for each frame header in `bytes`, which must continue the previous input.
    pub fn read(&mut self, mut bytes: &[u8], mut take: impl FnMut(FrameHead)) {
        loop {
            let skipped = self.skipped.min(bytes.len());
            self.skipped -= skipped;
            bytes = &bytes[skipped..];
            if bytes.is_empty() {
                return;
            }
            let taken = (self.wanted() - self.filled).min(bytes.len());
            self.head[self.filled..][..taken].copy_from_slice(&bytes[..taken]);
            self.filled += taken;
            bytes = &bytes[taken..];
            if self.filled == self.wanted() {
                let head = FrameHead::read(&self.head, self.filled > HEAD);
                self.skipped = head.length as usize - (self.filled - HEAD);
                self.filled = 0;
                take(head);
            }
        }
    }

    /// Bytes to collect of the current frame: its header, plus the error code for RST_STREAM.
    fn wanted(&self) -> usize {
        let is_reset =
            self.filled >= HEAD && self.head.starts_with(&[0, 0, CODE as u8, RST_STREAM]);
        if is_reset { HEAD + CODE } else { HEAD }
    }
}

/// A client's remaining budget for unproductive frames.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    left: u32,
    /// The time of the last time-based refill.
    filled: Instant,
}

impl Allowance {
    /// Enough for a browser that cancels hundreds of requests at the same time.
    const MOST: u32 = 1000;
    const PER_SECOND: u128 = 100;

    /// Creates a full allowance.
    pub fn new(now: Instant) -> Self {
        Allowance { left: Self::MOST, filled: now }
    }

    /// Credits `amount` for useful work.
    pub fn earn(&mut self, amount: u32) {
        self.left = self.left.saturating_add(amount).min(Self::MOST);
    }

    /// Deducts `amount` and returns whether the allowance covered it. The clock is read only when
    /// the allowance runs out.
    pub fn spend(&mut self, amount: u32, now: impl FnOnce() -> Instant) -> bool {
        if self.left < amount {
            let now = now();
            let passed = now.saturating_duration_since(self.filled).min(Duration::from_secs(60));
            let filled = passed.as_millis() * Self::PER_SECOND / 1000;
            self.earn(filled as u32);
            self.filled = now;
        }
        let enough = self.left >= amount;
        self.left = self.left.saturating_sub(amount);
        enough
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(kind: u8, flags: u8, length: u32) -> Vec<u8> {
        let [_, high, middle, low] = length.to_be_bytes();
        let mut frame = vec![high, middle, low, kind, flags, 0, 0, 0, 1];
        frame.resize(HEAD + length as usize, 0xff);
        frame
    }

    fn heads(reads: &[&[u8]]) -> Vec<FrameHead> {
        let (mut reader, mut heads) = (FrameHeads::of_client(), Vec::new());
        reads.iter().for_each(|read| reader.read(read, |head| heads.push(head)));
        heads
    }

    proptest! {
        #[test]
        fn frames_are_seen_however_they_come(
            frames in prop::collection::vec((0..12_u8, any::<u8>(), prop_oneof![Just(4), 0..300_u32]), 1..20),
            cuts in prop::collection::vec(0..4000_usize, 0..10),
        ) {
            let mut bytes = PREFACE.to_vec();
            frames.iter().for_each(|(kind, flags, length)| bytes.extend(frame(*kind, *flags, *length)));
            let expected: Vec<_> = frames
                .iter()
                .map(|&(kind, flags, length)| {
                    let reset = (kind == RST_STREAM && length == 4).then_some(u32::MAX);
                    FrameHead { length, kind, flags, stream: 1, reset }
                })
                .collect();
            let mut cuts: Vec<_> = cuts.iter().map(|cut| cut % bytes.len()).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let reads: Vec<_> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
            prop_assert_eq!(heads(&reads), expected);
        }
    }

    #[test]
    fn only_frames_that_bring_nothing_cost() {
        let head = |kind, flags, length| FrameHead { length, kind, flags, stream: 1, reset: None };
        let cost = |kind, flags, length| head(kind, flags, length).cost();
        assert_eq!([cost(DATA, 0, 5), cost(DATA, END_STREAM, 0), cost(HEADERS, 0, 40)], [0; 3]);
        // A tiny DATA, PRIORITY, RST_STREAM, PING, WINDOW_UPDATE, CONTINUATION, and an unknown one.
        for (kind, length) in [(DATA, 4), (2, 5), (3, 4), (6, 8), (8, 4), (9, 0), (0xfa, 0)] {
            assert_eq!(cost(kind, 0, length), 1, "{kind}");
        }
        assert_eq!(cost(SETTINGS, 0, 0), SETTINGS_COST);
        let answer = |kind, length| head(kind, 0, length).answer();
        // Covers the window updates and ping of a client that reacts to every frame.
        assert!(matches!(answer(DATA, 1), Answer::Earns(3..)));
        assert_eq!(answer(RST_STREAM, 4), Answer::Costs(REFUSAL_COST));
    }

    #[test]
    fn an_allowance_goes_with_work_and_with_time() {
        let began = Instant::now();
        let at = |ms| move || began + Duration::from_millis(ms);
        let mut allowance = Allowance::new(began);
        assert!(
            (0..Allowance::MOST).all(|_| allowance.spend(1, || unreachable!("asks for the time")))
        );
        assert!(!allowance.spend(1, at(5)));
        allowance.earn(3);
        assert!(allowance.spend(3, at(5)) && !allowance.spend(1, at(5)));
        // Occasional pings never exhaust the allowance.
        assert!((1..10_000).all(|second| allowance.spend(1, at(second * 1000))));
        let mut allowance = Allowance::new(began);
        allowance.earn(u32::MAX);
        assert!(allowance.spend(Allowance::MOST, at(0)) && !allowance.spend(1, at(0)));
    }
}
