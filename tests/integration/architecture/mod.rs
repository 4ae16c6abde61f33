//! Enforces the rules of `docs/architecture.md` by reading the manifests and the source code.

mod cycles;
mod layers;
mod layout;
mod log_targets;
mod reasons;
mod restricted_calls;
mod source;
mod topics;
