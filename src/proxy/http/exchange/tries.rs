//! What was tried for a request, where a failed try may lead to another one.

use std::net::SocketAddr;
use std::time::Instant;

use crate::net::MessageStream;
use crate::upstream::{Lease, PrivateScope, Reached};

use super::super::record::Moved;

/// A connection to a backend that is to get a request, or has got it.
pub(super) struct Conversation {
    pub(super) backend: MessageStream,
    pub(super) lease: Lease,
    /// The connection has served another request.
    pub(super) reused: bool,
    /// When the backend was chosen.
    pub(super) began: Instant,
    /// When it was reached.
    pub(super) reached: Instant,
    /// Bytes of the request that it has got.
    pub(super) sent: usize,
    /// What of the bodies was counted.
    pub(super) counted: Moved,
    /// It has got all of it.
    pub(super) whole: bool,
    /// Its answer has come, and is unread.
    pub(super) answered: bool,
}

impl From<Reached> for Conversation {
    fn from(Reached { stream, lease, reused, at, connect, .. }: Reached) -> Self {
        Conversation {
            backend: stream,
            lease,
            reused,
            began: at.checked_sub(connect).unwrap_or(at),
            reached: at,
            sent: 0,
            counted: Moved::default(),
            whole: false,
            answered: false,
        }
    }
}

/// The attempts of one request. Without retries, only `private` is used.
#[derive(Default)]
pub(in crate::proxy::http) struct Tries {
    pub(super) made: u32,
    /// Another one may follow a failure of the present one, whatever a backend has done.
    pub(super) open: bool,
    /// None follows: what is left is to pass on what backends have said.
    pub(super) over: bool,
    /// A part of the request is gone, so that it cannot be sent again.
    pub(super) lost: bool,
    /// Backends that are not to be chosen again, for they have failed.
    pub(super) tried: Vec<SocketAddr>,
    /// Those of them that have asked to be left alone for a while.
    pub(super) busy: Vec<SocketAddr>,
    /// Pauses that were made.
    pub(super) pauses: u32,
    /// Connections whose answer is unread while another backend is asked: that of the last backend
    /// that gave one, and above it that of one which is slow.
    pub(super) parked: Vec<Conversation>,
    /// Why the answer of an earlier try is passed on in place of the last one's.
    pub(super) reason: Option<&'static str>,
    /// Set if the request must not use connections that other clients share.
    pub(super) private: Option<Box<PrivateScope>>,
}

impl Tries {
    /// Whether a backend that was asked may still answer.
    pub(super) fn awaits_slow(&self) -> bool {
        self.parked.last().is_some_and(|parked| !parked.answered)
    }

    /// Has all backends tried again, but for those that are busy. `false`: there is no other.
    pub(super) fn start_over(&mut self) -> bool {
        let others = self.tried.len() > self.busy.len();
        self.tried.clone_from(&self.busy);
        others
    }
}
