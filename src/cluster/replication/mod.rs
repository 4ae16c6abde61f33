//! Replicates a sequence of revisions of one secret payload, such as a configuration bundle. This
//! module treats the payload as opaque bytes.
//!
//! ```text
//! coordinator ── reserve, validate, activate, verify, commit ──▶ replica on every node
//! replica     ── status, fetch ───────────────────────────────▶ any peer, periodically
//! ```
//!
//! There is no consensus. Revisions have a total order, and every node adopts the highest committed
//! revision that it learns of. [`Coordinator`] and [`Replica`] do no I/O and read no clock. The
//! [`channel`] carries their messages, and the [`Store`] persists the result.

pub mod channel;
mod coordinator;
mod history;
pub mod message;
mod replica;
mod store;

pub use coordinator::{Coordinator, Failure, Mode, Phase, Progress, Step};
pub use history::{Digest, History, MAX_REVISIONS, Revision, RevisionId};
pub use message::{Objection, PeerStatus, Request, Response};
pub use replica::{LEASE, Replica};
pub use store::{Store, StoreError};
