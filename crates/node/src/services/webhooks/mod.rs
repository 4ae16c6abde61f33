//! Reports the dashboard's problems to the webhooks of `notify:`.
//!
//! ```text
//! overview ─▶ tracker ─▶ ledger ─▶ delivery ─▶ receiver
//!                          ↕
//!                        peers
//! ```
//!
//! The nodes that have a webhook elect one sender. The other nodes copy the sender's ledger of
//! reported problems and queued messages, so that any of them can take over.

mod channel;
mod delivery;
mod election;
mod ledger;
mod lifecycle;
mod message;
mod minority;
mod notifier;
mod observation;
mod sync;
#[cfg(test)]
mod tests;
mod tracker;

pub(crate) use notifier::{Notifier, report_problems};
