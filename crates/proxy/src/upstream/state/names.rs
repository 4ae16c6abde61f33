//! The names by which all nodes recognize the backends of an `active_standby` pool.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use tidegate_base::common::{BackendSocket, Endpoint, Host};
use tidegate_base::health::active::{BackendName, Choice, NameId};

use super::PoolState;
use crate::upstream::sources::lists::Sources;

impl PoolState {
    /// Records the name of each address. Call this after every change of the backends.
    pub(in crate::upstream) fn update_names(&mut self) {
        let mut pairs = Vec::new();
        for listed in &self.listed {
            pairs.extend(named_addresses(&self.sources, &listed.plan.address));
        }
        // Two services can list the same instance.
        let mut seen = HashSet::new();
        pairs.retain(|pair| seen.insert(*pair));
        self.names.clear();
        for (name, address) in pairs {
            let Some(entry) = self.find(&BackendSocket::Tcp(address)) else { continue };
            let (id, is_loopback) = (entry.backend.id, address.ip().is_loopback());
            self.names.push(BackendName { name, id, is_loopback });
        }
    }

    /// The names that identify a backend, because they have one address. The name of `choice` also
    /// keeps its chosen address while it has others, as in a gradual move to a new address.
    pub(in crate::upstream) fn unique_names(&self, choice: Option<Choice>) -> Vec<BackendName> {
        let mut address_counts = HashMap::<NameId, usize>::new();
        for entry in &self.names {
            *address_counts.entry(entry.name).or_default() += 1;
        }
        let chosen = choice.map(|choice| (choice.name, choice.backend));
        let is_unique = |entry: &BackendName| {
            address_counts[&entry.name] == 1 || chosen == Some((Some(entry.name), entry.id))
        };
        self.names.iter().copied().filter(is_unique).collect()
    }
}

/// The addresses of the listed `backend`, each with its host name, SRV target or instance.
fn named_addresses(sources: &Sources, backend: &Endpoint) -> Vec<(NameId, SocketAddr)> {
    let mut pairs = Vec::new();
    if let Host::Name(host) = &backend.host {
        let name = host_id(host, backend.port);
        pairs.extend(sources.addresses(backend).into_iter().map(|address| (name, address)));
    }
    for record in sources.srv_records(backend) {
        let name = host_id(&record.target, record.port);
        pairs.extend(record.addresses.iter().map(|ip| (name, SocketAddr::new(*ip, record.port))));
    }
    for instance in sources.instances(backend) {
        pairs.extend(instance.name.map(|name| (name, instance.address)));
    }
    pairs
}

fn host_id(host: &str, port: u16) -> NameId {
    NameId::new(&format!("{}:{port}", host.trim_end_matches('.').to_ascii_lowercase()))
}
