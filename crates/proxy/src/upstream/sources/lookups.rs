//! The results of DNS lookups, with which new pools can serve while the name servers are failing.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{Endpoint, Host, time};
use tidegate_net::resolver::SrvRecord;

use super::discovery::{Instance, ServiceState};
use super::lists::Sources;
use crate::upstream::plan::PoolPlan;

/// The last successful lookup of each backend name. Other versions read the serialized form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lookups(BTreeMap<String, Lookup>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Lookup {
    addresses: Vec<SocketAddr>,
    srv_targets: Vec<SrvTarget>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    instances: Vec<Instance>,
    is_container: bool,
    /// When a pool of this process last used the addresses.
    #[serde(skip)]
    exported_at: Option<Instant>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SrvTarget {
    priority: u16,
    target: Arc<str>,
    port: u16,
    weight: u16,
    addresses: Vec<IpAddr>,
}

impl Lookups {
    /// Adds the names that `sources` has resolved.
    pub(in crate::upstream) fn add(&mut self, sources: &Sources) {
        for name in sources.names() {
            let lookup = Lookup {
                addresses: sources.addresses(&name),
                srv_targets: sources.srv_records(&name).iter().map(Into::into).collect(),
                instances: sources.instances(&name).to_vec(),
                is_container: sources.is_container(&name),
                exported_at: Some(time::now()),
            };
            if !lookup.addresses.is_empty()
                || !lookup.srv_targets.is_empty()
                || !lookup.instances.is_empty()
            {
                self.0.insert(name.to_string(), lookup);
            }
        }
    }

    /// When the addresses of `name` were last in use, unless they are from another process.
    pub(in crate::upstream) fn exported_at(&self, name: &Endpoint) -> Option<Instant> {
        self.0.get(&name.to_string())?.exported_at
    }

    /// Gives each name in `sources` that has not been looked up yet its inherited result.
    pub(in crate::upstream) fn fill(&self, sources: &mut Sources, plan: &PoolPlan, now: Instant) {
        if self.0.is_empty() {
            return;
        }
        let pending: Vec<Endpoint> =
            sources.names().into_iter().filter(|name| sources.is_pending(name)).collect();
        for name in pending {
            let Some(lookup) = self.0.get(&name.to_string()) else { continue };
            if name.srv_name().is_some() {
                sources.set_srv(&name, lookup.srv_targets.iter().map(Into::into).collect());
            } else if name.service().is_some() {
                let instances = Some(lookup.instances.as_slice().into());
                sources.set_service(&name, ServiceState { instances, ..ServiceState::default() });
            } else if matches!(name.host, Host::Name(_)) {
                // A rollback can restore a name whose container stopped long ago.
                if lookup.is_container && lookup.is_outdated(plan, now) {
                    continue;
                }
                sources.set_addresses(&name, &lookup.addresses, lookup.is_container);
            }
        }
    }
}

impl Lookup {
    /// Whether the addresses have been out of use for longer than a container name keeps them.
    fn is_outdated(&self, plan: &PoolPlan, now: Instant) -> bool {
        self.exported_at.zip(plan.container_expiry()).is_some_and(|(at, expiry)| now >= at + expiry)
    }
}

impl From<&SrvRecord> for SrvTarget {
    fn from(record: &SrvRecord) -> Self {
        let SrvRecord { priority, target, port, weight, addresses } = record.clone();
        SrvTarget { priority, target, port, weight, addresses }
    }
}

impl From<&SrvTarget> for SrvRecord {
    fn from(record: &SrvTarget) -> Self {
        let SrvTarget { priority, target, port, weight, addresses } = record.clone();
        SrvRecord { priority, target, port, weight, addresses }
    }
}
