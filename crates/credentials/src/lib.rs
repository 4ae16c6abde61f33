//! The credential store: API keys and admin tokens that belong to a cluster rather than to its
//! configuration. This crate uses no sockets and no clock.
//!
//! ```text
//! Command ─▶ records ─▶ log entry ─┬─▶ State, which workers and the admin listener read
//!                          ▲       └─▶ database file
//!                          └─ Transfer from a peer
//! ```
//!
//! Records can be applied in any order and more than once, so replicas with the same entries have
//! the same state.

#![forbid(unsafe_code)]

mod command;
mod confirmation;
mod database;
mod entry;
mod file_view;
mod key_store;
mod log;
mod log_file;
mod outcome;
mod record;
mod replica;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod tokens;
mod transfer;
mod withdrawal;

pub use command::{Command, KeyCommand, NewKey, Rejection};
pub use confirmation::Confirmation;
pub use database::DiskError;
pub use entry::{Entry, Heads};
pub use key_store::KeyStore;
pub use log_file::FILE_NAME;
pub use outcome::Outcome;
pub use record::{ClaimValues, Token};
pub use replica::Replica;
pub use snapshot::{Export, Import};
pub use state::State;
pub use tokens::Tokens;
pub use transfer::{Request, Response, Transfer};
pub use withdrawal::Withdrawal;
