//! Pool settings that are kept apart from the plan types, because those are released structs that
//! cannot get new fields.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::Endpoint;
use crate::health::{BackupPolicy, CheckPlan};
use crate::net::tls::OriginatePlan;

/// The settings of a pool beyond its `PoolPlan`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PoolSettings {
    /// How backups are used.
    pub backup_policy: BackupPolicy,
    /// Whether health checks use TLS.
    pub check_tls: CheckTls,
    /// The backends that have their own health check port.
    pub check_ports: HashMap<Endpoint, u16>,
}

/// Whether health checks use TLS.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum CheckTls {
    /// As client traffic does, except that a separate check port gets plaintext.
    #[default]
    Inherited,
    /// Never.
    Disabled,
    /// Always, with these settings.
    Enabled(Arc<OriginatePlan>),
}

impl PoolSettings {
    /// The separate port on which `backend` is checked, if any. A Unix socket has none.
    pub(super) fn check_port(&self, check: &CheckPlan, backend: &Endpoint) -> Option<u16> {
        let port = self.check_ports.get(backend).copied().or(check.port);
        port.filter(|_| backend.unix_path().is_none())
    }
}
