//! Replicates a sequence of revisions of one secret payload, such as a configuration bundle. This
//! module treats the payload as opaque bytes.
//!
//! ```text
//! coordinator ── reserve, validate, activate, verify, commit ──▶ replica on every node
//! proposer    ── prepare, accept, learn ──────────────────────▶ acceptor on every voter
//! replica     ── status, fetch ───────────────────────────────▶ any peer, periodically
//! ```
//!
//! A [`quorum`] decides which revision is committed. Revisions also have a total order, and every
//! node adopts the highest committed revision that it learns of. [`Coordinator`] and [`Replica`] do
//! no I/O and read no clock. The [`channel`] carries their messages, and the [`Store`] persists the
//! result.

pub mod channel;
mod coordinator;
mod history;
pub mod join;
pub mod message;
pub mod quorum;
mod replica;
mod store;
mod stored_acceptor;

pub use coordinator::{Coordinator, Failure, Mode, Phase, Progress, Step};
pub use history::{Author, Digest, History, MAX_REVISIONS, RECENT_REVISIONS, Revision, RevisionId};
pub use message::{Objection, PeerStatus, Request, Response};
pub use replica::{LEASE, Replica};
pub use store::{Store, StoreError};
pub use stored_acceptor::StoredAcceptor;
