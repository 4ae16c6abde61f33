//! Resolves the seeds, and queries whether they have rules or credentials.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_base::common::{Endpoint, NodeId, NodeName};
use tidegate_cluster::Cluster;
use tidegate_cluster::replication::channel::{Channel, Error};
use tidegate_cluster::replication::{Request, Response};
use tidegate_credentials::Heads;
use tidegate_net::{Family, ResolveError, Resolved, Resolver};

use super::seed_reports::{Need, Report, SeedList};
use crate::peers::peer_calls::{PeerQuery, call_member, parse_envelope};
use crate::services::credentials::MISSING_SETTING;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's gossip addresses, which determine the seeds that it can reach.
#[derive(Clone, Copy)]
pub(super) struct LocalAddresses {
    pub(super) bind: SocketAddr,
    pub(super) advertised: SocketAddr,
}

/// One query to a seed. It does not keep the node alive.
pub(super) struct SeedQuery {
    pub(super) need: Need,
    /// The channel of the service that has the needed state.
    pub(super) channel: Arc<Channel>,
    pub(super) cluster: Weak<Cluster>,
    pub(super) local: NodeId,
    pub(super) sync_address: SocketAddr,
    /// The seed's name, if it is a running member.
    pub(super) member: Option<NodeName>,
}

pub(super) async fn resolve(
    resolver: &Resolver,
    peers: &[Endpoint],
    local: LocalAddresses,
) -> SeedList {
    let lookups = Vec::from_iter(peers.iter().map(|peer| resolver.resolve(&peer.host)));
    let mut seeds = SeedList::default();
    for (peer, result) in peers.iter().zip(join_all(lookups).await) {
        local.add_seed(&mut seeds, peer, result);
    }
    seeds
}

impl LocalAddresses {
    fn add_seed(
        self,
        seeds: &mut SeedList,
        peer: &Endpoint,
        lookup: Result<Resolved, ResolveError>,
    ) {
        let resolved = match lookup {
            Ok(resolved) => resolved,
            Err(ResolveError::NoAddress(_)) => return,
            Err(_) => return seeds.unresolved.push(peer.to_string()),
        };
        let is_ipv4 = self.uses_ipv4(&resolved.addresses);
        if resolved.unanswered == Some(if is_ipv4 { Family::V4 } else { Family::V6 }) {
            seeds.unresolved.push(peer.to_string());
        }
        // Many hosts resolve their own name to a loopback address.
        let allows_loopback = peer.literal().is_some() || self.advertised.ip().is_loopback();
        for ip in resolved.addresses {
            let seed = SocketAddr::new(ip, peer.port);
            if ip.is_ipv4() == is_ipv4
                && seed != self.advertised
                && (allows_loopback || !ip.is_loopback())
            {
                seeds.addresses.insert(seed);
            }
        }
    }

    /// Selects the family for a name with these `addresses`. The IPv6 wildcard serves both families.
    fn uses_ipv4(self, addresses: &[IpAddr]) -> bool {
        if self.bind.is_ipv4() || !self.bind.ip().is_unspecified() {
            return self.bind.is_ipv4();
        }
        let preferred = self.advertised.is_ipv4();
        if addresses.iter().any(|ip| ip.is_ipv4() == preferred) { preferred } else { !preferred }
    }
}

impl SeedQuery {
    pub(super) async fn send(self) -> Report {
        let result = match self.need {
            Need::Rules => Box::pin(self.query_rules()).await,
            Need::Credentials => Box::pin(self.query_credentials()).await,
        };
        match result {
            Ok(report) => report,
            Err(error) if error.is_unknown_key() => Report::Rejected,
            // A seed without shared configuration fails the handshake, but so does a busy one.
            Err(Error::Handshake(_)) if self.need == Need::Rules => {
                Box::pin(self.query_support()).await
            }
            Err(_) => Report::Silent,
        }
    }

    async fn query_rules(&self) -> Result<Report, Error> {
        let request = self.channel.request::<Response>(
            self.sync_address,
            &Request::Status,
            &[],
            RESPONSE_TIMEOUT,
        );
        Ok(match request.await?.0 {
            Response::Status(status) if status.head.is_some() => Report::HasState,
            Response::Status(_) => Report::Empty,
            _ => Report::Silent,
        })
    }

    async fn query_credentials(&self) -> Result<Report, Error> {
        let pull = tidegate_credentials::Request::Pull(Heads::default());
        let pull = serde_json::to_vec(&pull).unwrap_or_default();
        let request =
            self.channel.request::<()>(self.sync_address, &self.local, &pull, RESPONSE_TIMEOUT);
        let ((), payload) = request.await?;
        Ok(
            match serde_json::from_slice::<Result<tidegate_credentials::Response, String>>(&payload)
            {
                Ok(Ok(response)) if response.heads.count() > 0 => Report::HasState,
                Ok(Ok(_)) => Report::Empty,
                Ok(Err(error)) if error.starts_with(MISSING_SETTING) => Report::Empty,
                Ok(Err(_)) | Err(_) => Report::Silent,
            },
        )
    }

    /// A member counts as empty if a peer call shows that it does not use shared configuration.
    async fn query_support(&self) -> Report {
        let (Some(name), Some(cluster)) = (&self.member, self.cluster.upgrade()) else {
            return Report::Silent;
        };
        let response = call_member(&cluster, name, &PeerQuery::SharedConfig).await;
        match response.and_then(|response| parse_envelope(&response.result.ok()?).ok()) {
            Some(false) => Report::Empty,
            Some(true) | None => Report::Silent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(bind: &str, lookup: Result<&[&str], ResolveError>) -> Vec<String> {
        let local = LocalAddresses {
            bind: bind.parse().unwrap(),
            advertised: "10.0.0.1:9".parse().unwrap(),
        };
        let lookup = lookup.map(|ips| Resolved {
            addresses: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
            valid_for: Duration::MAX,
            unanswered: None,
            is_container: false,
        });
        let mut seeds = SeedList::default();
        local.add_seed(&mut seeds, &"lb.test:9".parse().unwrap(), lookup);
        seeds.addresses.iter().map(ToString::to_string).chain(seeds.unresolved).collect()
    }

    #[test]
    fn name_counts_as_its_other_addresses_of_the_bound_family() {
        let ips = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "127.0.1.1", "fd00::2"];
        assert_eq!(seeds("0.0.0.0:9", Ok(&ips)), ["10.0.0.2:9", "10.0.0.3:9"]);
        assert_eq!(seeds("[::]:9", Ok(&ips)), ["10.0.0.2:9", "10.0.0.3:9"]);
        assert_eq!(seeds("[fd00::1]:9", Ok(&ips)), ["[fd00::2]:9"]);
        assert_eq!(seeds("[::]:9", Ok(&["fd00::2"])), ["[fd00::2]:9"]);
    }

    #[test]
    fn only_a_name_that_does_not_exist_is_ignored() {
        assert!(seeds("0.0.0.0:9", Err(ResolveError::NoAddress("lb.test".into()))).is_empty());
        let failure = ResolveError::Failed { name: "lb.test".into(), error: "timeout".into() };
        assert_eq!(seeds("0.0.0.0:9", Err(failure)), ["lb.test:9"]);
    }
}
