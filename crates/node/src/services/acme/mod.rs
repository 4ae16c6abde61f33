//! Automatic certificates: connects the ACME records to the CA, the peers, the disk and the
//! listeners. `docs/internals/acme.md` explains the protocol.
//!
//! ```text
//! scheduler ─▶ job ── CA ──┐                 ┌─▶ served certificates and challenges
//!                          ├─▶ Acme::merge ──┼─▶ state_dir
//! peers ─────▶ sync ───────┘                 └─▶ peers
//! ```

mod account;
mod claim;
mod context;
mod diagnosis;
mod job;
mod lifecycle;
mod on_demand;
mod order;
mod persistence;
mod renewal;
mod scheduler;
mod serving;
mod startup;
mod state;
mod sync;
mod txt_values;
mod validations;
mod waiting;

pub(crate) use self::context::AcmeService;
pub(crate) use self::diagnosis::has_valid_certificate;
pub(crate) use self::serving::stored_plans;
pub(crate) use state::{Acme, RenewError};
