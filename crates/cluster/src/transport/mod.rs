//! Transport of records between nodes: keys, peer sessions, replay protection, budgets and
//! push/pull streams.

pub mod budget;
pub(crate) mod datagrams;
pub(crate) mod encryptor;
pub mod keyring;
pub mod peer_sessions;
pub mod pending_sends;
pub mod public_ip;
pub mod push_pull;
pub mod replay;
pub mod streams;
