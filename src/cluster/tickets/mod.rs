//! Secrets that encrypt TLS session tickets. Nodes share them so that a client can resume its
//! session on any node.

mod protocol;
mod rotation;

pub(super) use protocol::TicketProtocol;
pub use rotation::{
    LocalRotation, MAX_SECRETS_PER_EPOCH, GeneratorRank, MergeResult, RandomSource, Rotation, PROPAGATION_DELAY, rank,
    system_random,
};
