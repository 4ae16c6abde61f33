//! Push/pull with a complete gossip machine. It uses plaintext, because encryption would reject
//! every mutation at the first frame.
//!
//! An input selects the initiator (even: the member, odd: the machine), followed by the pieces that
//! the member sends:
//!
//! ```text
//!   | caller 1 | how 1 | length 2 | bytes …   | how 1 | length 2 | bytes …
//! ```
//!
//! The bytes are sent raw, or as the records of a valid frame in the middle or at the end of a
//! turn.
//!
//! Invariants: a stream ends within its deadline, the machine sends no more than the maximum state
//! size, and a rejected stream is closed.

use std::time::Duration;

use tidegate::cluster::machine::{Input, Output, StreamEvent};
use tidegate::cluster::transport::push_pull::{DEADLINE, MOST_STATE, StreamId};
use tidegate::cluster::wire::stream::{MOST_RECORDS, StreamHalf, StreamHello, stream_halves};

use super::datagram::{OWN, PEER, World, address};

/// The framing of a piece, selected by its first byte.
pub mod how {
    /// Raw bytes.
    pub const RAW: u8 = 0;
    /// As records of a frame that is not a turn's last.
    pub const MORE: u8 = 1;
    /// As records of a turn's last frame.
    pub const LAST: u8 = 2;
    /// The number of framing values.
    pub const ALL: u8 = 3;
}

/// Encodes one piece of an input.
pub fn piece(how: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("no more than a frame").to_be_bytes();
    [&[how], &length[..], bytes].concat()
}

/// The input is a push/pull exchange.
pub fn take(input: &[u8]) {
    completes(input);
}

/// Runs a push/pull exchange, and returns whether it completed.
pub fn completes(input: &[u8]) -> bool {
    let Some((caller, mut rest)) = input.split_first() else { return false };
    let Some(mut member) = Member::connect(caller % 2 == 0) else { return false };
    while let Some((head, more)) = rest.split_at_checked(3) {
        let length = usize::from(u16::from_be_bytes([head[1], head[2]])).min(more.len());
        let (bytes, more) = more.split_at(length);
        rest = more;
        member.send(head[0] % how::ALL, bytes);
    }
    // The stream must end regardless of the input.
    member.world.pass(DEADLINE + Duration::from_secs(1));
    member.receive();
    assert!(member.closed, "a stream without end");
    let counts = member.world.machine.metrics().push_pulls;
    counts.called + counts.answered > 0
}

/// The member's end of a stream.
struct Member {
    world: World,
    stream: StreamId,
    /// The half that the member writes, once both hellos were sent.
    half: Option<StreamHalf>,
    /// Bytes that the machine wrote.
    received: usize,
    closed: bool,
}

const HELLO: StreamHello = StreamHello { key: 0, actor: PEER, nonce: [9; 16] };

impl Member {
    /// Connects and exchanges hellos.
    fn connect(called: bool) -> Option<Member> {
        let mut world = World::new();
        let stream = if called {
            let event = StreamEvent::Accepted { from: address(PEER) };
            let stream = StreamId::In(1);
            world.machine.handle(world.now, Input::Stream { stream, event });
            stream
        } else {
            // The machine connects as soon as it has a peer.
            world.call()?
        };
        let mut member = Member { world, stream, half: None, received: 0, closed: false };
        if called {
            member.event(StreamEvent::Bytes(&HELLO.bytes()));
            let theirs = StreamHello::read(&member.receive()).ok()??;
            let [half, _] = stream_halves(None, "default", &HELLO, &theirs);
            member.half = Some(half);
        } else {
            member.event(StreamEvent::Connected);
            let theirs = StreamHello::read(&member.receive()).ok()??;
            assert_eq!(theirs.actor, OWN);
            let [_, half] = stream_halves(None, "default", &theirs, &HELLO);
            member.half = Some(half);
            member.event(StreamEvent::Bytes(&HELLO.bytes()));
            member.receive();
        }
        Some(member)
    }

    fn send(&mut self, how: u8, bytes: &[u8]) {
        let mut framed = Vec::new();
        match (&mut self.half, how) {
            (Some(half), how::MORE | how::LAST) => {
                let records = &bytes[..bytes.len().min(MOST_RECORDS)];
                half.put(how == how::MORE, records, &mut framed);
            }
            _ => framed.extend_from_slice(bytes),
        }
        self.event(StreamEvent::Bytes(&framed));
        self.receive();
    }

    fn event(&mut self, event: StreamEvent<'_>) {
        let stream = self.stream;
        self.world.machine.handle(self.world.now, Input::Stream { stream, event });
    }

    /// Returns the bytes that the machine wrote since the last call.
    fn receive(&mut self) -> Vec<u8> {
        let mut written = Vec::new();
        for output in self.world.take_outputs() {
            match output {
                Output::Write { stream, bytes } if stream == self.stream => {
                    assert!(!self.closed, "it writes after its end");
                    written.extend_from_slice(&bytes);
                }
                Output::Close { stream, .. } if stream == self.stream => self.closed = true,
                _ => {}
            }
        }
        self.received += written.len();
        assert!(self.received <= MOST_STATE, "{} bytes sent", self.received);
        written
    }
}
