//! Cluster-wide rate limits. An owner and a backup track the usage of each key. Optimistic limits
//! report to them in the background, and exact limits reserve each token before they admit a
//! request. Leased limits do the former within a lease, and the latter beyond it.

mod announcement;
pub(crate) mod bf16;
mod claim;
mod links;
pub mod newcomers;
pub(crate) mod owner_client;
pub mod owner_link;
pub mod owner_table;
pub mod owners;
pub mod reporters;
pub mod requests;
mod reservations;
mod reset_log;
mod round_trip;
mod supply;
pub mod sync;
pub mod usage_file;
pub mod usage_store;

use tidegate_base::common::{KeyHash, LimitId};

/// One key of one limit.
type LimitedKey = (LimitId, KeyHash);
