//! Moves the active backend of each `active_standby` pool.
//!
//! ```text
//! local checks ───┬─▶ decide ─▶ override row ─▶ pools of all nodes and of their old processes
//! peers' reports ─┘
//! ```
//!
//! A node queries its peers only while it is impaired or new, or one of its pools is fenced,
//! unconfirmed or unsettled.
//! The gossiped health votes would not suffice, because they contain neither the roles nor the choice
//! that they refer to.

mod conditions;
mod confirmation;
mod lifecycle;
mod multiple_primaries;
mod reports;
mod rounds;
pub(crate) mod store;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tidegate_base::common::RuleName;
use tidegate_base::health::active::Choice;
use tidegate_cluster::overrides::Overrides;

use self::conditions::Conditions;
use self::reports::PeerReports;
use super::attendance::Attendance;
use super::readiness::Readiness;
use crate::overrides::pools::PoolOverrides;
use crate::state::NodeHandles;

/// The handles that [`ActiveBackends`] uses.
pub(crate) struct ActiveBackendDeps {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) readiness: Arc<Readiness>,
}

/// Takes part in the cluster's choice of active backends.
pub(crate) struct ActiveBackends {
    deps: ActiveBackendDeps,
    /// The choices at the last request for a write.
    last_saved: Mutex<HashMap<RuleName, Choice>>,
    reports: Mutex<PeerReports>,
    /// The pools whose choice cannot move.
    blocked: Mutex<Conditions>,
    /// The pools whose active backend a peer serves, while this node cannot.
    cut_off: Mutex<Conditions>,
    /// The pools with several writable servers.
    multiple_primaries: Mutex<Conditions>,
    /// Whether peers may have replaced the choices that this node has loaded from its disk.
    awaits_confirmation: AtomicBool,
    /// Whether this node started without choices, and has since met only peers that await a
    /// confirmation. Such a node cannot know whether the cluster has failed over.
    lacks_history: AtomicBool,
}

impl ActiveBackends {
    pub(crate) fn new(deps: ActiveBackendDeps) -> Self {
        let (reports, blocked, cut_off, multiple_primaries, awaits_confirmation) =
            Default::default();
        ActiveBackends {
            deps,
            last_saved: Mutex::default(),
            reports,
            blocked,
            cut_off,
            multiple_primaries,
            awaits_confirmation,
            lacks_history: AtomicBool::new(false),
        }
    }
}
