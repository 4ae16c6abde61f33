//! The node's side of sign-in sessions: their keys, their refreshes and their sign-outs.
//! `docs/internals/sessions.md` explains the design.
//!
//! ```text
//! request ─▶ Refresher ── claim, finish ──▶ Owners ──▶ the Store of up to three nodes
//!                └── refresh ──▶ provider
//! ```

mod breaker;
mod ledger;
mod owners;
mod refresher;
pub(crate) mod saved;
mod secret;
mod service;
mod sign_outs;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use self::secret::{StandaloneSecret, install_keys};
pub(crate) use self::service::{SessionService, open_channel};
