//! API keys: a table of SHA-256 hashes with their users, claims and expiry times.
//!
//! A key is long and random, so a fast hash without a salt protects it. It is cheap enough
//! to compute for every request, so keys are not cached. A verified key yields
//! [`Claims`](super::jwt::Claims), and is authorized like a JWT.

mod blocks;
mod columns;
pub mod edit;
mod error;
pub mod expiry;
mod hash;
mod index;
mod listed;
mod marks;
mod parser;
mod revocations;
mod status;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub use blocks::MAX_BYTES;
pub use columns::{is_misleading_claim, is_reserved_column};
pub use error::{InvalidLine, LineError};
pub use hash::{KEY_PREFIX, KeyHash, KeyId, generate_secret};
pub use listed::ListedCredential;
pub use marks::Mark;
pub use parser::InvalidFile;
pub use revocations::{MarkSet, Revocations};
pub(super) use status::marks_inactive;
pub use status::parse_flag;
pub use store::ApiKeys;
pub use table::{KeyTable, KeyTables, TableKey};
