//! Runs the credential store on a node. `docs/internals/credentials.md` describes the protocol.

mod access_warnings;
mod catch_up;
mod commands;
mod freshness;
mod lifecycle;
mod peers;
mod rule_warnings;
mod service;
mod snapshot;
mod source_switch;
mod store;
mod transfer_error;
mod uses;

pub(crate) use service::CredentialService;
pub(crate) use store::CredentialStore;
pub(crate) use transfer_error::TransferError;
pub(crate) use uses::{StoreLimit, key_sources, limits_of_store, uses_store};

const LOG_TARGET: &str = "tidegate::node::credentials";
