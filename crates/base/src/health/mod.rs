//! Backend health: turns check and request results into verdicts, and verdicts into the set of
//! usable backends. The logic is pure: it takes `now` and uses no sockets.
//!
//! ```text
//!                     ┌────────────── HealthTracker ──────────────┐
//! checks ─────────────┼→ RiseFall → local verdict ─┐              │
//! peers' votes ───────┼────────────────────────────┴→ join ───────┼→ CombinedVerdict ─┐
//! cluster members ────┼→ CheckSharing ─→ whether to check at all  │                   │
//! connect failures ───┴→ check immediately ───────────────────────┘                   │
//! connect failures ───→ Ejection ─────────────────────────────────────────────────────┼→ Condition
//! requests, peers ────→ Circuit ──────────────────────────────────────────────────────┤      │
//! slow start, doubt ──→ percent of the weight ────────────────────────────────────────┘      ↓
//!                                                                           select → Selection
//! ```

pub mod active;
mod backups;
mod breaker;
mod check_sharing;
mod checker_rank;
mod checker_zones;
mod circuit;
mod circuit_table;
mod datagram;
mod dialogue;
mod ejection;
mod error_rate;
pub mod failover;
mod peers;
mod plan;
mod rise_fall;
mod role;
mod selection;
mod slow_start;
mod tracker;
mod verdicts;
mod votes;

pub use backups::BackupPolicy;
pub use breaker::{AnswerFault, BreakerPlan};
pub use check_sharing::{ALL_BELOW, CheckDuty, CheckSharing};
pub use checker_rank::CHECKERS;
pub use checker_zones::CheckerZones;
pub use circuit::{Circuit, CircuitState, Stance};
pub use circuit_table::{CircuitTable, SharedCircuit};
pub use datagram::DatagramCheck;
pub use dialogue::{
    Dialogue, Finding, MysqlLogin, Step, dialogue, grpc_health_request, read_grpc_health, shown,
};
pub use dialogue::{MysqlTlsUpgrade, read_patroni_status, role_dialogue};
pub use ejection::{Ejection, may_eject, most_out};
pub use error_rate::{ErrorRate, RequestTotals};
pub use peers::{CombinedVerdict, NoVotes, VoteSource, join};
pub use plan::{CheckKind, CheckPlan, OutlierPlan, Password};
pub use rise_fall::RiseFall;
pub use role::{Role, RoleReport, ServerRole};
pub use selection::{Condition, Eligibility, Selection, select};
pub use slow_start::SlowStart;
pub use tracker::{CheckEffect, HealthTracker, Transition, VoteEffect};
pub use verdicts::{CheckResult, HealthReport, LocalVerdicts, OwnVerdict, Verdict};
pub use votes::{Vote, majority};
