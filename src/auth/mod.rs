//! Users and their passwords: what a client shows, what a file holds, and whether the two agree. No
//! socket, no thread, no clock.
//!
//! ```text
//!   Authorization: Basic … ─ credentials ─▶ known already? ── yes ─▶ good
//!                                              └ no ─▶ users ─ hash ─▶ verify, up to seconds of a core
//! ```

pub mod credentials;
pub mod known;
pub mod md5_crypt;
pub mod password_hash;
mod sha_crypt;
pub mod users;

pub use credentials::Credentials;
pub use known::{CredentialsTag, KnownCredentials, TagKey};
pub use password_hash::PasswordHash;
pub use users::{UserFault, Users};
