//! The settings of a backend.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use tidegate_base::common::Endpoint;
use tidegate_net::tls::OriginatePlan;
use tidegate_proxy::upstream as internal;

/// One configured backend.
#[derive(Clone, Debug, PartialEq)]
pub struct BackendPlan {
    /// An IP address or host name, with a port.
    pub address: Endpoint,
    /// Relative share of the traffic; 0 receives none.
    pub weight: u32,
    /// Used only if no primary backend is usable.
    pub backup: bool,
    /// Overrides the pool's connection limit.
    pub max_connections: Option<NonZeroU32>,
    /// TLS toward the backend; `None` means plaintext.
    pub tls: Option<Arc<OriginatePlan>>,
    /// Reachable only through a TLS route, and not one of the rule's default backends.
    pub routed: bool,
}

impl BackendPlan {
    /// A backend with weight 1, no connection limit and no TLS.
    pub fn new(address: impl Into<Endpoint>) -> Self {
        BackendPlan {
            address: address.into(),
            weight: 1,
            backup: false,
            max_connections: None,
            tls: None,
            routed: false,
        }
    }

    pub(crate) fn to_internal(&self) -> internal::BackendPlan {
        internal::BackendPlan {
            name: None,
            zone: None,
            address: self.address.clone(),
            weight: self.weight,
            backup: self.backup,
            max_connections: self.max_connections,
            tls: self.tls.clone(),
            routed: self.routed,
        }
    }
}

impl From<Endpoint> for BackendPlan {
    fn from(address: Endpoint) -> Self {
        BackendPlan::new(address)
    }
}

impl From<SocketAddr> for BackendPlan {
    fn from(address: SocketAddr) -> Self {
        BackendPlan::new(address)
    }
}
