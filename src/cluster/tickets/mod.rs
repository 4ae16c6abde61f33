//! Secrets that encrypt TLS session tickets. Nodes share them so that a client can resume its
//! session on any node.

mod protocol;
mod rotation;

pub(super) use protocol::TicketProtocol;
pub use rotation::{
    LocalRotation, MOST_PER_EPOCH, MakerRank, MergeResult, RandomSource, Rotation, SETTLE, rank,
    system_random,
};
