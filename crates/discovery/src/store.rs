//! The lists in `state_dir` and in an upgrade. The field names are a stored format.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tidegate_base::common::Service;
use tidegate_config::plan::DiscoveryApi;
use tidegate_proxy::upstream::Instance;

use crate::filter::AddressFilter;
use crate::hosts::HostAddresses;
use crate::listing::Listing;
use crate::tracker::KnownList;

/// The instances of one service, with the time at which the API last confirmed them.
#[derive(Serialize, Deserialize)]
pub struct SavedList {
    pub(crate) id: String,
    confirmed_ms: u64,
    instances: Arc<[Instance]>,
    #[serde(default, skip_serializing_if = "HostAddresses::is_empty")]
    hosts: HostAddresses,
}

/// The ID under which the list of `service` is saved. It includes the server and the datacenter, so
/// that a node never starts with the list of another environment.
pub(crate) fn list_id(service: &Service, api: Option<&DiscoveryApi>) -> String {
    let id = match api.and_then(|api| api.server.as_ref()) {
        Some(server) => format!("{service} {}{}", server.origin(), server.target),
        None => service.to_string(),
    };
    match api.and_then(|api| api.datacenter.as_ref()) {
        Some(datacenter) => format!("{id} {datacenter}"),
        None => id,
    }
}

impl SavedList {
    pub(crate) fn new(id: String, list: &KnownList, now: Instant, unix_ms: u64) -> SavedList {
        let confirmed_ms = unix_ms.saturating_sub(list.age(now).as_millis() as u64);
        SavedList {
            id,
            confirmed_ms,
            instances: Arc::clone(&list.instances),
            hosts: list.hosts.clone(),
        }
    }

    /// Converts the saved list to a usable one, keeping its age. It is filtered again, because the
    /// node's listeners may have changed.
    pub(crate) fn restore(&self, filter: &AddressFilter, now: Instant, unix_ms: u64) -> KnownList {
        let mut instances = self.instances.to_vec();
        instances.sort_by_key(|instance| instance.address);
        instances.dedup_by_key(|instance| instance.address);
        KnownList {
            instances: filter
                .apply(&[].into(), Listing { instances, ..Listing::default() })
                .instances
                .into(),
            hosts: self.hosts.clone(),
            added: now,
            age_when_added: Duration::from_millis(unix_ms.saturating_sub(self.confirmed_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn list_keeps_its_format_and_its_age() {
        let text = r#"{"id":"a","confirmed_ms":1000,"instances":[{"address":"192.0.2.1:80","weight":2,"zone":"z","draining":true}]}"#;
        let (saved, now) = (serde_json::from_str::<SavedList>(text).unwrap(), time::now());
        let list = saved.restore(&AddressFilter::default(), now, 5000);
        assert_eq!(list.age(now), Duration::from_secs(4));
        assert_eq!(
            serde_json::to_string(&SavedList::new(saved.id, &list, now, 5000)).unwrap(),
            text
        );
    }

    #[test]
    fn list_keeps_the_addresses_of_hostnames() {
        let text = r#"{"id":"a","confirmed_ms":0,"instances":[],"hosts":{"a.test":["192.0.2.1"]}}"#;
        let (saved, now) = (serde_json::from_str::<SavedList>(text).unwrap(), time::now());
        let list = saved.restore(&AddressFilter::default(), now, 0);
        assert_eq!(serde_json::to_string(&SavedList::new(saved.id, &list, now, 0)).unwrap(), text);
    }
}
