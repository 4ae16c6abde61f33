//! Push/pull with a complete gossip machine. It uses plaintext, because encryption would reject
//! every mutation at the first frame.
//!
//! An input selects the initiator (even: the member, odd: the machine), followed by the pieces that
//! the member sends:
//!
//! ```text
//!   | initiator 1 | mode 1 | length 2 | bytes …   | mode 1 | length 2 | bytes …
//! ```
//!
//! The bytes are sent raw, or as the records of a valid frame in the middle or at the end of a
//! turn.
//!
//! Invariants: a stream ends within its deadline, the machine sends no more than the maximum state
//! size, and a rejected stream is closed.

use std::time::Duration;

use tidegate_cluster::machine::{Input, Output, StreamEvent};
use tidegate_cluster::transport::push_pull::{EXCHANGE_TIMEOUT, MAX_STREAM_BYTES, StreamId};
use tidegate_cluster::wire::stream::{MAX_FRAME_PAYLOAD, StreamHalf, StreamHello, stream_halves};

use super::datagram::{Harness, LOCAL, PEER, address};

/// The framing of a piece, selected by its first byte.
pub mod framing {
    /// Raw bytes.
    pub const RAW: u8 = 0;
    /// As records of a frame that is not a turn's last.
    pub const MORE: u8 = 1;
    /// As records of a turn's last frame.
    pub const LAST: u8 = 2;
    /// The number of framing values.
    pub const COUNT: u8 = 3;
}

/// Encodes one piece of an input.
pub fn encode_piece(mode: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("the length fits in 16 bits").to_be_bytes();
    [&[mode], &length[..], bytes].concat()
}

/// Runs `input` as a push/pull state exchange between a peer and the gossip machine.
pub fn fuzz(input: &[u8]) {
    run_exchange(input);
}

/// Runs a push/pull state exchange, and returns whether it completed. The first byte of `input`
/// selects the initiator. The rest is pieces (see `encode_piece`) that the peer sends.
pub fn run_exchange(input: &[u8]) -> bool {
    let Some((initiator, mut rest)) = input.split_first() else { return false };
    let Some(mut member) = Member::connect(initiator % 2 == 0) else { return false };
    while let Some((head, more)) = rest.split_at_checked(3) {
        let length = usize::from(u16::from_be_bytes([head[1], head[2]])).min(more.len());
        let (bytes, more) = more.split_at(length);
        rest = more;
        member.send(head[0] % framing::COUNT, bytes);
    }
    // The stream must end regardless of the input.
    member.harness.advance(EXCHANGE_TIMEOUT + Duration::from_secs(1));
    member.receive();
    assert!(member.closed, "the stream is still open after its deadline");
    let counts = member.harness.machine.metrics().push_pulls;
    counts.outgoing_completed + counts.incoming_completed > 0
}

/// The member's end of a stream.
struct Member {
    harness: Harness,
    stream: StreamId,
    /// The half that the member writes, once both hellos were sent.
    write_half: Option<StreamHalf>,
    /// Bytes that the machine wrote.
    received_bytes: usize,
    closed: bool,
}

const HELLO: StreamHello = StreamHello { key_id: 0, actor: PEER, nonce: [9; 16] };

impl Member {
    /// Opens a stream between this peer and a new gossip machine, and exchanges stream hellos.
    fn connect(member_initiates: bool) -> Option<Member> {
        let mut harness = Harness::new();
        let stream = if member_initiates {
            let event = StreamEvent::Accepted { from: address(PEER) };
            let stream = StreamId::In(1);
            harness.machine.handle(harness.now, Input::Stream { stream, event });
            stream
        } else {
            // The machine connects as soon as it has a peer.
            harness.wait_for_connect()?
        };
        let mut member =
            Member { harness, stream, write_half: None, received_bytes: 0, closed: false };
        if member_initiates {
            member.deliver_event(StreamEvent::Bytes(&HELLO.encode()));
            let machine_hello = StreamHello::decode(&member.receive()).ok()??;
            let [half, _] = stream_halves(None, "default", &HELLO, &machine_hello);
            member.write_half = Some(half);
        } else {
            member.deliver_event(StreamEvent::Connected);
            let machine_hello = StreamHello::decode(&member.receive()).ok()??;
            assert_eq!(machine_hello.actor, LOCAL);
            let [_, half] = stream_halves(None, "default", &machine_hello, &HELLO);
            member.write_half = Some(half);
            member.deliver_event(StreamEvent::Bytes(&HELLO.encode()));
            member.receive();
        }
        Some(member)
    }

    /// Sends `bytes` to the machine, raw or framed as `mode` selects, and consumes the reply.
    fn send(&mut self, mode: u8, bytes: &[u8]) {
        let mut framed = Vec::new();
        match (&mut self.write_half, mode) {
            (Some(half), framing::MORE | framing::LAST) => {
                let records = &bytes[..bytes.len().min(MAX_FRAME_PAYLOAD)];
                half.encode_frame(mode == framing::MORE, records, &mut framed);
            }
            _ => framed.extend_from_slice(bytes),
        }
        self.deliver_event(StreamEvent::Bytes(&framed));
        self.receive();
    }

    fn deliver_event(&mut self, deliver_event: StreamEvent<'_>) {
        let stream = self.stream;
        self.harness
            .machine
            .handle(self.harness.now, Input::Stream { stream, event: deliver_event });
    }

    /// Returns the bytes that the machine wrote since the last call.
    fn receive(&mut self) -> Vec<u8> {
        let mut written = Vec::new();
        for output in self.harness.take_stream_outputs() {
            match output {
                Output::Write { stream, bytes } if stream == self.stream => {
                    assert!(!self.closed, "write after close");
                    written.extend_from_slice(&bytes);
                }
                Output::Close { stream, .. } if stream == self.stream => self.closed = true,
                _ => {}
            }
        }
        self.received_bytes += written.len();
        assert!(self.received_bytes <= MAX_STREAM_BYTES, "{} bytes sent", self.received_bytes);
        written
    }
}
