//! The interface between pools and service discovery.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::Service;
use tidegate_base::health::active::NameId;
use tokio::sync::watch;

/// Watches the services that pools list as backends.
pub trait Discovery: Send + Sync {
    /// Subscribes to `service`. The watch can end when its last receiver is dropped.
    ///
    /// The pool calls this with its lock held, so it must not block or call the pool.
    fn subscribe(&self, service: &Service) -> watch::Receiver<ServiceState>;
}

/// The latest knowledge about a service. The default means that the first response is pending.
/// Other versions read the serialized form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceState {
    /// The complete list, sorted by address. With `None`, a pool keeps the instances that it has.
    pub instances: Option<Arc<[Instance]>>,
    /// The addresses that the provider's health checks exclude from the list.
    pub failed: Arc<BTreeSet<SocketAddr>>,
    /// The API lists nothing, perhaps because it has just restarted. The previous instances receive
    /// traffic only if no other backend or group can.
    pub is_unlisted: bool,
    /// Why the list is missing or may be outdated.
    pub error: Option<String>,
}

/// One address of a service. Other versions read the serialized form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The address that receives traffic.
    pub address: SocketAddr,
    /// Identifies the instance across changes of its address, if the registry names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NameId>,
    /// Relative share of the traffic; 0 receives none.
    pub weight: u32,
    /// The zone in which the instance runs, if known.
    pub zone: Option<Arc<str>>,
    /// The instance keeps its connections and sticky clients, but receives no new ones.
    pub draining: bool,
}
