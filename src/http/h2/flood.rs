//! Protection against floods of HTTP/2 frames that cause work without making progress.
//!
//! Legitimate window updates, pings and resets are proportional to requests and responses. Such
//! frames are charged to a [`FrameBudget`], which is refilled by responses and over time. The `h2`
//! crate itself limits CONTINUATION frames, empty DATA frames and HPACK expansion.

use std::time::{Duration, Instant};

use super::PREFACE;

/// Size of a frame header.
const FRAME_HEADER_LEN: usize = 9;
/// Size of the error code in RST_STREAM.
const ERROR_CODE_LEN: usize = 4;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const PROTOCOL_ERROR: u32 = 1;

/// DATA frames below this size are charged. gRPC messages and WebSocket frames are not smaller.
const MIN_FREE_DATA_LEN: u32 = 5;
/// SETTINGS is expensive, because it can change the window of every stream.
const SETTINGS_COST: u32 = 10;
/// Cost of a request that the proxy resets.
const RESET_COST: u32 = 2;
/// Credit per response frame, covering stream and connection window updates and RTT pings.
const FRAME_CREDIT: u32 = 8;
const BYTES_PER_CREDIT: u32 = 1024;

/// The header of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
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

impl FrameHeader {
    /// Decodes a 9-byte frame header. If `is_reset`, the last 4 bytes of `head` are the error code
    /// of an RST_STREAM frame.
    fn parse(head: &[u8; FRAME_HEADER_LEN + ERROR_CODE_LEN], is_reset: bool) -> FrameHeader {
        let &[high, middle, low, kind, flags, a, b, c, d, ref code @ ..] = head;
        FrameHeader {
            length: u32::from_be_bytes([0, high, middle, low]),
            kind,
            flags,
            stream: u32::from_be_bytes([a & 0x7f, b, c, d]),
            reset: is_reset.then(|| u32::from_be_bytes(*code)),
        }
    }

    /// Infers from an outgoing frame why the `h2` crate rejected a request without passing it on:
    /// a final HEADERS frame means oversized headers, and a PROTOCOL_ERROR reset a malformed request.
    /// The result is meaningless for a stream that the proxy accepted.
    pub fn rejection(self) -> Option<StreamRejection> {
        match self.kind {
            HEADERS if self.flags & END_STREAM != 0 => Some(StreamRejection::HeadTooLarge),
            _ => (self.reset == Some(PROTOCOL_ERROR)).then_some(StreamRejection::Malformed),
        }
    }

    /// The amount that a frame from the client costs its flood protection budget. HEADERS frames are
    /// free, and so are DATA frames unless they are tiny and do not end the stream.
    pub fn cost(self) -> u32 {
        match self.kind {
            DATA => u32::from(self.length < MIN_FREE_DATA_LEN && self.flags & END_STREAM == 0),
            HEADERS => 0,
            SETTINGS => SETTINGS_COST,
            _ => 1,
        }
    }

    /// How a frame sent to the client changes the client's flood protection budget. Response frames
    /// earn credit, and resets cost some.
    pub fn budget_change(self) -> BudgetChange {
        match self.kind {
            HEADERS => BudgetChange::Credit(FRAME_CREDIT),
            DATA => BudgetChange::Credit(FRAME_CREDIT + self.length / BYTES_PER_CREDIT),
            RST_STREAM => BudgetChange::Debit(RESET_COST),
            _ => BudgetChange::Credit(0),
        }
    }
}

/// The effect of an outgoing frame on a [`FrameBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetChange {
    /// Useful work was done, which earns this credit.
    Credit(u32),
    /// The client caused wasted work, which costs this amount.
    Debit(u32),
}

/// Extracts frame headers from a byte stream.
#[derive(Debug)]
pub struct FrameHeaderReader {
    head: [u8; FRAME_HEADER_LEN + ERROR_CODE_LEN],
    filled: usize,
    /// Bytes to skip before the next frame header.
    to_skip: usize,
}

impl FrameHeaderReader {
    /// A reader for client data, which starts with the connection preface.
    pub fn for_client() -> Self {
        FrameHeaderReader { to_skip: PREFACE.len(), ..Self::for_server() }
    }

    /// A reader for server data.
    pub fn for_server() -> Self {
        FrameHeaderReader { head: [0; FRAME_HEADER_LEN + ERROR_CODE_LEN], filled: 0, to_skip: 0 }
    }

    /// Calls `on_header` for each frame header in `bytes`, which must continue the previous input.
    pub fn read(&mut self, mut bytes: &[u8], mut on_header: impl FnMut(FrameHeader)) {
        loop {
            let skipped = self.to_skip.min(bytes.len());
            self.to_skip -= skipped;
            bytes = &bytes[skipped..];
            if bytes.is_empty() {
                return;
            }
            let copied = (self.needed_len() - self.filled).min(bytes.len());
            self.head[self.filled..][..copied].copy_from_slice(&bytes[..copied]);
            self.filled += copied;
            bytes = &bytes[copied..];
            if self.filled == self.needed_len() {
                let head = FrameHeader::parse(&self.head, self.filled > FRAME_HEADER_LEN);
                self.to_skip = head.length as usize - (self.filled - FRAME_HEADER_LEN);
                self.filled = 0;
                on_header(head);
            }
        }
    }

    /// Bytes to collect of the current frame: its header, plus the error code for RST_STREAM.
    fn needed_len(&self) -> usize {
        let is_reset = self.filled >= FRAME_HEADER_LEN
            && self.head.starts_with(&[0, 0, ERROR_CODE_LEN as u8, RST_STREAM]);
        if is_reset { FRAME_HEADER_LEN + ERROR_CODE_LEN } else { FRAME_HEADER_LEN }
    }
}

/// A client's remaining budget for unproductive frames.
#[derive(Clone, Copy, Debug)]
pub struct FrameBudget {
    remaining: u32,
    /// The time of the last time-based refill.
    last_refill: Instant,
}

impl FrameBudget {
    /// Enough for a browser that cancels hundreds of requests at the same time.
    const CAPACITY: u32 = 1000;
    const REFILL_PER_SECOND: u128 = 100;

    /// Creates a full budget.
    pub fn new(now: Instant) -> Self {
        FrameBudget { remaining: Self::CAPACITY, last_refill: now }
    }

    /// Credits `amount` for useful work.
    pub fn credit(&mut self, amount: u32) {
        self.remaining = self.remaining.saturating_add(amount).min(Self::CAPACITY);
    }

    /// Deducts `amount` and returns whether the budget covered it. The clock is read only when the
    /// budget runs out.
    pub fn try_spend(&mut self, amount: u32, now: impl FnOnce() -> Instant) -> bool {
        if self.remaining < amount {
            let now = now();
            let elapsed =
                now.saturating_duration_since(self.last_refill).min(Duration::from_secs(60));
            let refill = elapsed.as_millis() * Self::REFILL_PER_SECOND / 1000;
            self.credit(refill as u32);
            self.last_refill = now;
        }
        let enough = self.remaining >= amount;
        self.remaining = self.remaining.saturating_sub(amount);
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
        frame.resize(FRAME_HEADER_LEN + length as usize, 0xff);
        frame
    }

    /// The frame headers found in a client's byte stream that arrives in these `reads`.
    fn read_headers(reads: &[&[u8]]) -> Vec<FrameHeader> {
        let (mut reader, mut headers) = (FrameHeaderReader::for_client(), Vec::new());
        reads.iter().for_each(|read| reader.read(read, |head| headers.push(head)));
        headers
    }

    proptest! {
        #[test]
        fn frame_headers_are_independent_of_read_boundaries(
            frames in prop::collection::vec((0..12_u8, any::<u8>(), prop_oneof![Just(4), 0..300_u32]), 1..20),
            cuts in prop::collection::vec(0..4000_usize, 0..10),
        ) {
            let mut bytes = PREFACE.to_vec();
            frames.iter().for_each(|(kind, flags, length)| bytes.extend(frame(*kind, *flags, *length)));
            let expected: Vec<_> = frames
                .iter()
                .map(|&(kind, flags, length)| {
                    let reset = (kind == RST_STREAM && length == 4).then_some(u32::MAX);
                    FrameHeader { length, kind, flags, stream: 1, reset }
                })
                .collect();
            let mut cuts: Vec<_> = cuts.iter().map(|cut| cut % bytes.len()).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let reads: Vec<_> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
            prop_assert_eq!(read_headers(&reads), expected);
        }
    }

    #[test]
    fn only_unproductive_frames_are_charged() {
        let head =
            |kind, flags, length| FrameHeader { length, kind, flags, stream: 1, reset: None };
        let cost = |kind, flags, length| head(kind, flags, length).cost();
        assert_eq!([cost(DATA, 0, 5), cost(DATA, END_STREAM, 0), cost(HEADERS, 0, 40)], [0; 3]);
        // A tiny DATA, PRIORITY, RST_STREAM, PING, WINDOW_UPDATE, CONTINUATION, and an unknown one.
        for (kind, length) in [(DATA, 4), (2, 5), (3, 4), (6, 8), (8, 4), (9, 0), (0xfa, 0)] {
            assert_eq!(cost(kind, 0, length), 1, "{kind}");
        }
        assert_eq!(cost(SETTINGS, 0, 0), SETTINGS_COST);
        let change = |kind, length| head(kind, 0, length).budget_change();
        // Covers the window updates and ping of a client that reacts to every frame.
        assert!(matches!(change(DATA, 1), BudgetChange::Credit(3..)));
        assert_eq!(change(RST_STREAM, 4), BudgetChange::Debit(RESET_COST));
    }

    #[test]
    fn budget_refills_with_work_and_time() {
        let start = Instant::now();
        let at = |ms| move || start + Duration::from_millis(ms);
        let mut budget = FrameBudget::new(start);
        assert!(
            (0..FrameBudget::CAPACITY)
                .all(|_| budget.try_spend(1, || unreachable!("the clock must not be read")))
        );
        assert!(!budget.try_spend(1, at(5)));
        budget.credit(3);
        assert!(budget.try_spend(3, at(5)) && !budget.try_spend(1, at(5)));
        // Occasional pings never exhaust the budget.
        assert!((1..10_000).all(|second| budget.try_spend(1, at(second * 1000))));
        let mut budget = FrameBudget::new(start);
        budget.credit(u32::MAX);
        assert!(budget.try_spend(FrameBudget::CAPACITY, at(0)) && !budget.try_spend(1, at(0)));
    }
}
