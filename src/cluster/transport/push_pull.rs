//! Push/pull between two nodes: the state of one end of a stream, whichever node opened it.
//!
//! ```text
//!   caller                                   called
//!     │── hello ───────────────────────────────▶│
//!     │◀─────────────────────────────── hello ──│
//!     │── digests of the caller's state ───────▶│   first turn
//!     │◀─ own digests, and records that differ ─│   second
//!     │── records that differ ─────────────────▶│   third
//! ```
//!
//! Gossip quickly reaches almost all nodes. Push/pull reaches the rest, and updates a new node
//! immediately. If the states are equal, the exchange takes two short turns. Records are merged as
//! they are from datagrams, so records received before a stream fails still apply. The design
//! follows memberlist's push/pull (Dadgar 2013) and anti-entropy (Demers et al. 1987).

use std::time::{Duration, Instant};

use aws_lc_rs::hkdf::Prk;

use crate::base::Actor;
use crate::cluster::wire::Reason;
use crate::cluster::wire::stream::{
    Frame, HELLO, MOST_RECORDS, StreamHalf, StreamHello, stream_halves,
};

/// Maximum bytes that one stream carries in each direction.
pub const MOST_STATE: usize = 4 << 20;
/// Time limit for an exchange, after which the stream is closed.
pub const DEADLINE: Duration = Duration::from_secs(10);

/// Id of a stream on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StreamId {
    /// Opened by this node.
    Out(u64),
    /// Opened by a peer.
    In(u64),
}

/// One end of a stream.
#[derive(Debug)]
pub struct PushPullSession {
    own: StreamHello,
    /// The node that was called or, for an incoming stream, the node named in the peer's hello.
    pub peer: Option<Actor>,
    /// Deadline of the exchange.
    pub ends: Instant,
    /// The local half and the peer's half, set once both hellos are known.
    halves: Option<(StreamHalf, StreamHalf)>,
    /// Whether a frame from the peer has been verified, which authenticates the peer.
    pub authentic: bool,
    /// Number of completed turns, counting both sides.
    pub turns: u8,
    buffer: Vec<u8>,
    received: usize,
    sent: usize,
}

impl PushPullSession {
    /// Creates a session with the local hello `own`. `peer` is set for an outgoing stream.
    pub fn new(own: StreamHello, peer: Option<Actor>, now: Instant) -> PushPullSession {
        PushPullSession {
            own,
            peer,
            ends: now + DEADLINE,
            halves: None,
            authentic: false,
            turns: 0,
            buffer: Vec::new(),
            received: 0,
            sent: 0,
        }
    }

    /// Returns the local hello.
    pub fn hello(&self) -> StreamHello {
        self.own
    }

    /// Whether both hellos have been exchanged.
    pub fn established(&self) -> bool {
        self.halves.is_some()
    }

    /// Buffers bytes received from the peer.
    ///
    /// # Errors
    /// The peer has exceeded the size limit.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), Reason> {
        self.received += bytes.len();
        // A peer that is not authenticated needs no more than a hello and one frame.
        let most = if self.authentic { MOST_STATE } else { HELLO + 2 * MOST_RECORDS };
        if self.received > most {
            return Err(Reason::TooLong);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns the peer's hello once it is complete.
    ///
    /// # Errors
    /// The hello is invalid, or comes from a node other than the expected peer.
    pub fn read_hello(&mut self) -> Result<Option<StreamHello>, Reason> {
        let Some(hello) = StreamHello::read(&self.buffer)? else { return Ok(None) };
        if hello.actor == self.own.actor {
            return Err(Reason::Own);
        }
        if self.peer.is_some_and(|peer| peer != hello.actor) {
            return Err(Reason::UnknownSender);
        }
        self.buffer.drain(..HELLO);
        self.peer = Some(hello.actor);
        Ok(Some(hello))
    }

    /// Derives both halves from the local hello `ours` and the peer's hello `theirs`. `root` is the
    /// HKDF root of the key that both name. `called` is true if the peer opened the stream.
    pub fn establish(
        &mut self,
        root: Option<&Prk>,
        label: &str,
        ours: StreamHello,
        theirs: &StreamHello,
        called: bool,
    ) {
        self.own = ours;
        self.halves = Some(if called {
            let [peer, own] = stream_halves(root, label, theirs, &ours);
            (own, peer)
        } else {
            let [own, peer] = stream_halves(root, label, &ours, theirs);
            (own, peer)
        });
    }

    /// Returns the peer's next frame once it is complete.
    ///
    /// # Errors
    /// The frame is invalid or out of sequence.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, Reason> {
        let Some((_, half)) = &mut self.halves else { return Ok(None) };
        let Some((frame, taken)) = half.take(&self.buffer)? else { return Ok(None) };
        self.buffer.drain(..taken);
        self.authentic = true;
        self.turns += u8::from(!frame.more);
        Ok(Some(frame))
    }

    /// Packs the encoded `records` into one turn with as few frames as possible, and returns its
    /// bytes and frame count. Records beyond [`MOST_STATE`] are left to gossip.
    pub fn turn(&mut self, records: &[Vec<u8>]) -> (Vec<u8>, usize) {
        let Some((half, _)) = &mut self.halves else { return (Vec::new(), 0) };
        let (mut out, mut frame, mut frames) = (Vec::new(), Vec::new(), 1);
        for record in records {
            if self.sent + out.len() + frame.len() + record.len() > MOST_STATE - 2 * MOST_RECORDS {
                break;
            }
            if frame.len() + record.len() > MOST_RECORDS {
                half.put(true, &frame, &mut out);
                frame.clear();
                frames += 1;
            }
            frame.extend_from_slice(record);
        }
        half.put(false, &frame, &mut out);
        self.sent += out.len();
        self.turns += 1;
        (out, frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::now;
    use crate::base::{BootId, NodeId};

    fn hello(node: u64) -> StreamHello {
        let actor = Actor { node: NodeId(node), boot: BootId::new(node) };
        StreamHello { key: 0, actor, nonce: [node as u8; 16] }
    }

    /// Returns both ends of a stream after the exchange of hellos.
    fn pair() -> (PushPullSession, PushPullSession) {
        let (one, other) = (hello(1), hello(2));
        let mut caller = PushPullSession::new(one, Some(other.actor), now());
        let mut called = PushPullSession::new(other, None, now());
        called.receive(&one.bytes()).unwrap();
        let received = called.read_hello().unwrap().unwrap();
        called.establish(None, "l", other, &received, true);
        caller.receive(&other.bytes()).unwrap();
        let received = caller.read_hello().unwrap().unwrap();
        caller.establish(None, "l", one, &received, false);
        (caller, called)
    }

    #[test]
    fn a_turn_arrives_whole_however_it_is_cut() {
        let (mut caller, mut called) = pair();
        let records: Vec<Vec<u8>> = (0..40u8).map(|n| vec![n; 1000]).collect();
        let (bytes, frames) = caller.turn(&records);
        assert_eq!(frames, 3);
        let mut received = Vec::new();
        for piece in bytes.chunks(777) {
            called.receive(piece).unwrap();
            while let Some(frame) = called.next_frame().unwrap() {
                received.extend(frame.records);
            }
        }
        assert_eq!(received, records.concat());
        assert_eq!((caller.turns, called.turns), (1, 1));
        assert!(called.authentic && !caller.authentic);
        // Check the opposite direction.
        let (bytes, frames) = called.turn(&[]);
        assert_eq!(frames, 1);
        caller.receive(&bytes).unwrap();
        assert_eq!(caller.next_frame(), Ok(Some(Frame { more: false, records: Vec::new() })));
        assert_eq!(caller.next_frame(), Ok(None));
    }

    #[test]
    fn a_state_is_bounded_on_both_ends() {
        let (mut caller, mut called) = pair();
        let (bytes, _) = caller.turn(&vec![vec![0; 16_000]; 1000]);
        assert!(bytes.len() < MOST_STATE && bytes.len() > MOST_STATE - 100_000, "{}", bytes.len());
        for piece in bytes.chunks(8000) {
            called.receive(piece).unwrap();
            while called.next_frame().unwrap().is_some() {}
        }
        assert_eq!(called.turns, 1);
        assert_eq!(called.receive(&vec![0; 200_000]), Err(Reason::TooLong));
    }

    #[test]
    fn a_peer_that_is_not_authenticated_may_send_little() {
        let mut called = PushPullSession::new(hello(2), None, now());
        called.receive(&hello(1).bytes()).unwrap();
        called.receive(&[0; MOST_RECORDS]).unwrap();
        assert_eq!(called.receive(&[0; 2 * MOST_RECORDS]), Err(Reason::TooLong));
    }

    #[test]
    fn a_hello_of_another_node_than_was_called_or_of_this_node_is_refused() {
        let mut caller = PushPullSession::new(hello(1), Some(hello(2).actor), now());
        caller.receive(&hello(3).bytes()).unwrap();
        assert_eq!(caller.read_hello(), Err(Reason::UnknownSender));
        let mut called = PushPullSession::new(hello(2), None, now());
        called.receive(&hello(2).bytes()).unwrap();
        assert_eq!(called.read_hello(), Err(Reason::Own));
    }
}
