//! Sends the requests of the survey over the TLS channels of other services.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_base::common::{Endpoint, NodeId, NodeName};
use tidegate_cluster::replication::channel::{Authentication, Channel, Error};
use tidegate_cluster::{Cluster, ClusterPlan, replication};
use tidegate_credentials::Heads;
use tidegate_net::Resolver;
use tidegate_net::resolver::interface_addresses;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::seed_reports::{Finding, Need, Report, SeedReports};
use super::survey::{Purpose, Request, Response};
use crate::barrier::search::Absence;
use crate::peers::peer_calls::{PeerQuery, Reply, Target};
use crate::peers::seeds::{SeedList, Seeds};
use crate::services::attendance::possible_aliases;
use crate::services::credentials::TransferError;
use crate::state::NodeHandles;

/// Time limit for a lookup that delays the start of the node or the admission of a peer.
const STARTUP_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough for each unresponsive name server to time out.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces `LOOKUP_TIMEOUT` where no wait for state depends on the result.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// In a larger cluster, this many peers stand for all of them.
const MAX_TESTED_PEERS: usize = 16;

/// A request to a silent seed does not keep the node alive.
pub(crate) struct SeedClient {
    pub(crate) node: Weak<NodeHandles>,
    /// The settings with which the node has started.
    pub(crate) plan: ClusterPlan,
    pub(crate) resolver: Resolver,
    pub(crate) key_channel: Option<Arc<Channel>>,
    pub(crate) rules_channel: Option<Arc<Channel>>,
    pub(crate) credentials_channel: Option<Arc<Channel>>,
}

impl SeedClient {
    pub(super) async fn send(self: Arc<Self>, request: Request) -> Response {
        match request {
            Request::TestKnownPeers => {
                let peers = self.known_peers(initial_seeds(&self.resolver, &self.plan).await);
                Response::Tested(self.test_keys(peers).await)
            }
            Request::Test(peers) => Response::Tested(self.test_keys(peers).await),
            Request::Resolve(subject, peers) => {
                let is_waiting = matches!(subject.purpose, Purpose::Wait(_));
                let limit = if is_waiting { LOOKUP_TIMEOUT } else { REFRESH_TIMEOUT };
                let seeds = Seeds::resolve(&self.resolver, &peers, limit).await;
                Response::Resolved(subject, self.other_seeds(&seeds), seeds)
            }
            Request::Query(subject, need, seed) => {
                let (report, awaited) = self.query(need, seed).await;
                Response::Reported(subject, seed, report, awaited)
            }
        }
    }

    /// Queries once whether the `candidates` that `peers` lists have rules. A name without an
    /// address counts as silent, because the name of a stopped container does not exist.
    pub(super) async fn query_rules_among(
        &self,
        peers: &[Endpoint],
        candidates: &[SocketAddr],
    ) -> Finding {
        let resolved = Seeds::resolve(&self.resolver, peers, RESPONSE_TIMEOUT).await;
        let mut addresses = self.other_seeds(&resolved).addresses;
        addresses.retain(|seed| candidates.contains(seed));
        let mut reports = SeedReports::default();
        let unresolved = resolved.missing_names();
        reports.set_seeds(Need::Rules, SeedList { addresses, unresolved }, |_| false);
        let seeds = reports.unreported_seeds();
        let queries = Vec::from_iter(seeds.iter().map(|seed| self.query(Need::Rules, *seed)));
        let results = join_all(queries).await;
        for (seed, (report, _)) in seeds.into_iter().zip(results) {
            reports.record(seed, report);
        }
        reports.finding(Need::Rules)
    }

    fn cluster(&self) -> Option<Arc<Cluster>> {
        self.node.upgrade()?.cluster.clone()
    }

    /// Connects to the seeds and saved peers that are neither members nor forgotten.
    pub(super) async fn check_absent(
        &self,
        is_forgotten: impl Fn(SocketAddr) -> bool,
        is_registered: impl Fn(SocketAddr) -> bool,
    ) -> Absence {
        let Some(plan) = self.node.upgrade().map(|node| node.config.plan()) else {
            return Absence::MayRun;
        };
        let peers = plan.cluster.as_ref().map(|plan| plan.peers.as_slice()).unwrap_or_default();
        let resolved = Seeds::resolve(&self.resolver, peers, RESPONSE_TIMEOUT).await;
        let seeds = self.other_seeds(&resolved);
        let Some((saved, members, local)) =
            self.cluster().map(|c| (c.saved_peers(), c.members(), c.address().0))
        else {
            return Absence::MayRun;
        };
        let (mut absent, host_ips) = (seeds.addresses, interface_addresses().unwrap_or_default());
        absent.extend(&saved);
        let mut running = HashSet::from([local]);
        for member in members.iter().filter(|member| member.state.is_active()) {
            absent.remove(&member.address.0);
            running.insert(member.address.0);
        }
        let aliases = possible_aliases(running, &resolved.addresses(), local);
        absent.retain(|peer| {
            !is_forgotten(*peer) && !reaches_socket(*peer, self.plan.bind, &host_ips)
        });
        let checks = Vec::from_iter(
            absent.iter().map(|peer| refuses(self.plan.presumed_sync_address(*peer))),
        );
        let (refusals, mut open) = (join_all(checks).await, Vec::new());
        for (peer, is_refused) in absent.iter().zip(refusals) {
            if !is_refused {
                open.push(*peer);
            }
        }
        let was_member = |peer: SocketAddr| saved.contains(&peer) || is_registered(peer);
        if !seeds.unresolved.is_empty() || may_include_other_node(&open, aliases, was_member) {
            Absence::MayRun
        } else if saved.iter().any(|peer| absent.contains(peer)) {
            Absence::MayReturn
        } else {
            Absence::Stopped
        }
    }

    fn other_seeds(&self, seeds: &Seeds) -> SeedList {
        let Some(cluster) = self.cluster() else { return SeedList::default() };
        seeds.others(self.plan.bind, cluster.address().0)
    }

    /// Queries whether `seed` has the state for `need`, and for which seeds it is waiting.
    async fn query(&self, need: Need, seed: SocketAddr) -> (Report, Vec<String>) {
        let cluster = self.cluster();
        let Some((local, members)) = cluster.map(|cluster| (cluster.node_id(), cluster.members()))
        else {
            return (Report::Silent, Vec::new());
        };
        let member = members.iter().find(|peer| peer.state.is_active() && peer.address.0 == seed);
        let address =
            member.map_or(self.plan.presumed_sync_address(seed), |peer| peer.sync_address);
        let result = match (need, &self.rules_channel, &self.credentials_channel) {
            (Need::Rules, Some(channel), _) => Box::pin(query_rules(channel, address)).await,
            (Need::Credentials, _, Some(channel)) => {
                Box::pin(query_credentials(channel, address, local)).await
            }
            _ => return (Report::Silent, Vec::new()),
        };
        let report = match (result, member) {
            (Ok(response), _) => return response,
            (Err(error), _) if error.is_unknown_key() => Report::Rejected,
            // A seed without shared configuration fails the handshake, but so does a busy one.
            (Err(Error::Handshake(_)), Some(member)) if need == Need::Rules => {
                Box::pin(self.query_support(&member.name)).await
            }
            (Err(_), _) => Report::Silent,
        };
        (report, Vec::new())
    }

    /// A member counts as empty if a peer call shows that it does not use shared configuration.
    async fn query_support(&self, member: &NodeName) -> Report {
        let Some(node) = self.node.upgrade() else { return Report::Silent };
        match node.peers.call(Target::Peer(member), &PeerQuery::SharedConfig).await[..] {
            [Reply { result: Ok(false), .. }] => Report::Empty,
            _ => Report::Silent,
        }
    }

    /// The push/pull addresses of the `seeds` and of the members that `state_dir` lists.
    fn known_peers(&self, mut seeds: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let local = cluster.address().0;
        // A host name can also resolve to another address family, or to this host's loopback address.
        seeds.retain(|seed| {
            seed.is_ipv4() == local.is_ipv4() && seed.ip().is_loopback() == local.ip().is_loopback()
        });
        let mut peers = cluster.initial_state().known_peers(&seeds);
        // A handshake with this node itself would succeed with any key.
        let host_ips = interface_addresses().unwrap_or_default();
        peers.retain(|peer| *peer != local && !reaches_socket(*peer, self.plan.bind, &host_ips));
        let tested = peers.into_iter().take(MAX_TESTED_PEERS);
        tested.map(|peer| self.plan.presumed_sync_address(peer)).collect()
    }

    async fn test_keys(&self, peers: Vec<SocketAddr>) -> Vec<(SocketAddr, Authentication)> {
        let Some(channel) = &self.key_channel else { return Vec::new() };
        let handshakes = Vec::from_iter(peers.iter().map(|peer| channel.test_keys(*peer)));
        let results = join_all(handshakes).await;
        peers.into_iter().zip(results).collect()
    }
}

/// The current addresses of the seeds with which the node has started.
pub(super) async fn initial_seeds(resolver: &Resolver, plan: &ClusterPlan) -> Vec<SocketAddr> {
    Seeds::resolve(resolver, &plan.peers, STARTUP_LOOKUP_TIMEOUT).await.addresses()
}

async fn query_rules(channel: &Channel, seed: SocketAddr) -> Result<(Report, Vec<String>), Error> {
    use replication::{Request, Response};
    let request = channel.request::<Response>(seed, &Request::Status, &[], RESPONSE_TIMEOUT);
    let (response, payload) = request.await?;
    let report = match response {
        Response::Status(status) if status.head.is_some() => Report::HasState,
        Response::Status(_) => Report::Empty,
        _ => Report::Silent,
    };
    Ok((report, serde_json::from_slice(&payload).unwrap_or_default()))
}

async fn query_credentials(
    channel: &Channel,
    seed: SocketAddr,
    local: NodeId,
) -> Result<(Report, Vec<String>), Error> {
    use tidegate_credentials::Request;
    let pull = serde_json::to_vec(&Request::Pull(Heads::default())).unwrap_or_default();
    let ((), payload) = channel.request::<()>(seed, &local, &pull, RESPONSE_TIMEOUT).await?;
    Ok(match TransferError::parse_response(&payload) {
        Ok(response) if response.heads.count() > 0 => (Report::HasState, Vec::new()),
        Ok(response) => (Report::Empty, response.awaited_seeds),
        Err(TransferError::NoStore(_)) => (Report::Empty, Vec::new()),
        Err(_) => (Report::Silent, Vec::new()),
    })
}

/// Whether the host of `address` is up, and nothing listens there.
async fn refuses(address: SocketAddr) -> bool {
    let result = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// Whether the `open` addresses, which do not refuse connections, may lead to a node that is not a
/// member. An address that never had a member may be one of the `aliases` of the running members.
fn may_include_other_node(
    open: &[SocketAddr],
    aliases: usize,
    was_member: impl Fn(SocketAddr) -> bool,
) -> bool {
    open.len() > aliases || open.iter().copied().any(was_member)
}

/// Whether traffic to `address` arrives at the local socket that is bound to `bind`.
fn reaches_socket(address: SocketAddr, bind: SocketAddr, host_ips: &[IpAddr]) -> bool {
    if bind.ip().is_unspecified() {
        address.port() == bind.port() && host_ips.contains(&address.ip())
    } else {
        address == bind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_of_a_running_member_is_not_another_node() {
        let address = |host: u8| SocketAddr::from(([10, 0, 0, host], 9090));
        let (running, seeds) = ([1, 2].map(address), [11, 12, 13].map(address));
        let aliases = possible_aliases(HashSet::from(running), &seeds, address(1));
        assert!(!may_include_other_node(&seeds[..2], aliases, |_| false));
        assert!(may_include_other_node(&seeds, aliases, |_| false));
        assert!(may_include_other_node(&seeds[..2], aliases, |peer| peer == address(12)));
    }

    #[test]
    fn seed_on_another_local_interface_is_not_a_peer() {
        let host_ips = [[10, 0, 0, 1], [10, 1, 0, 1]].map(IpAddr::from);
        for (seed, bind, is_local) in [
            ("10.1.0.1:9090", "0.0.0.0:9090", true),
            ("10.1.0.1:9091", "0.0.0.0:9090", false),
            ("10.1.0.2:9090", "0.0.0.0:9090", false),
            ("10.1.0.1:9090", "10.0.0.1:9090", false),
            ("10.0.0.1:9090", "10.0.0.1:9090", true),
        ] {
            let result = reaches_socket(seed.parse().unwrap(), bind.parse().unwrap(), &host_ips);
            assert_eq!(result, is_local, "{seed} with {bind}");
        }
    }
}
