//! Tests UDP and TCP connectivity to and from each peer, and measures clock skew, on request.
//!
//! ```text
//!   this node ╌╌ ping ╌╌╌╌╌▶ peer        UDP to the peer, which replies
//!   this node ── query ────▶ peer        TCP to the peer (`PeerQuery::Hearing`)
//!   this node ◀╌╌╌╌╌ ping ╌╌ peer        UDP from the peer, even if the first ping was lost
//!   this node ◀── query ──── peer        TCP from the peer, to compare clocks (`PeerQuery::Time`)
//!   this node ◀── report ─── peer        when the peer last received a datagram
//! ```

use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidegate_admin::api_types::{AbsentPeerLink, PeerLink, PeerLinks};
use tidegate_base::common::{NodeId, NodeName, time};
use tidegate_cluster::calls::MAX_QUERIED_PEERS;
use tidegate_cluster::{AbsentPeer, CallError, Cluster, resolve_seeds};
use tidegate_net::Resolver;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::peers::peer_calls::{PeerError, PeerQuery, Reply, Target};
use crate::state::NodeHandles;

/// Time allowed for a peer's callback. It must be shorter than the caller's timeout.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(1200);
/// Each ping is sent several times, because datagrams can be lost.
const PING_COUNT: usize = 3;
const PING_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for ping replies, enough for an intercontinental round trip.
const PING_REPLY_TIMEOUT: Duration = Duration::from_millis(400);
/// A datagram received this many seconds before the query counts as the ping, because the TCP call
/// may have been slow.
const MAX_PING_AGE_S: f64 = 2.0;

/// Runs both sides of a connectivity test.
pub(crate) struct Connectivity {
    node: Arc<NodeHandles>,
    resolver: Resolver,
}

/// A peer's report on its connectivity with the querying node. The field names are a wire format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ConnectivityReport {
    /// Seconds since the last datagram from the querying node, if any.
    heard_s: Option<f64>,
    /// How far the querying node's clock is ahead, in milliseconds.
    ahead_ms: Option<i64>,
    /// Why the callback failed.
    fault: Option<String>,
    /// Whether the peer sent its own ping, for which it must know the querying node.
    pinged: bool,
}

impl Connectivity {
    pub(crate) fn new(node: Arc<NodeHandles>, resolver: Resolver) -> Self {
        Connectivity { node, resolver }
    }

    /// Responds to a connectivity test from the peer with this ID and name. Pings that peer over
    /// UDP and queries its clock over TCP. The report has the age of the peer's last datagram
    /// (`heard_s`), its clock skew and any TCP error.
    pub(crate) async fn probe_caller(&self, id: &str, name: &str) -> ConnectivityReport {
        let Some(cluster) = &self.node.cluster else { return ConnectivityReport::default() };
        let contacts = cluster.contacts();
        let caller = contacts.iter().find(|contact| contact.node.to_string() == id);
        let (name, started) = (NodeName::from(name), time::unix_ms());
        let callback = async {
            let callback = self.node.peers.call_one::<u64>(&name, &PeerQuery::Time);
            (timeout(CALLBACK_TIMEOUT, callback).await, started.midpoint(time::unix_ms()))
        };
        let pinging = async {
            if let Some(caller) = caller {
                ping(cluster, Some(caller.node)).await;
            }
            // A large cluster publishes its contacts promptly only after a ping.
            let contacts = cluster.contacts();
            let contact = contacts.iter().find(|contact| contact.node.to_string() == id)?;
            contact.last_received.map(seconds_since)
        };
        let ((response, midpoint_ms), heard_s) = tokio::join!(callback, pinging);
        let (ahead_ms, callback_error) = match response {
            Ok(Ok(caller_ms)) => (Some(caller_ms.cast_signed() - midpoint_ms.cast_signed()), None),
            Ok(Err(PeerError::NotAMember)) => {
                (None, Some("does not list this node as a member".to_owned()))
            }
            Ok(Err(error @ PeerError::NoResponse(_))) => (None, transport_error(&error)),
            Ok(Err(error)) => (None, Some(error.to_string())),
            Err(_) => (None, Some(format!("did not respond within {CALLBACK_TIMEOUT:?}"))),
        };
        ConnectivityReport { heard_s, ahead_ms, fault: callback_error, pinged: caller.is_some() }
    }

    /// Tests UDP and TCP connectivity to and from every peer, and measures clock skew. Pings all
    /// active peers, then requests each peer's report of what it received. Peers that are not
    /// active members only get a TCP connect.
    pub(super) async fn probe_peers(&self) -> PeerLinks {
        let Some(cluster) = &self.node.cluster else { return PeerLinks::default() };
        let members = cluster.members();
        let Some(local) = members.iter().find(|member| member.is_local) else {
            return PeerLinks::default();
        };
        let query =
            PeerQuery::Hearing { id: local.node_id.to_string(), name: local.name.to_string() };
        let started = time::now();
        ping(cluster, None).await;
        tokio::time::sleep(PING_REPLY_TIMEOUT).await;
        let mut absent = cluster.absent_peers();
        if let Some(plan) = &self.node.config.boot_plan.cluster {
            for seed in absent.iter_mut().filter(|peer| !peer.failed) {
                seed.sync_address = plan.presumed_sync_address(seed.address);
            }
        }
        let absent = absent.into_iter().take(MAX_QUERIED_PEERS).map(probe_absent_peer);
        let (responses, mut absent, required) = tokio::join!(
            self.node.peers.call::<ConnectivityReport>(Target::All, &query),
            join_all(absent),
            self.required_seeds(cluster)
        );
        for link in &mut absent {
            link.required = required.contains(&link.address);
        }
        tokio::time::sleep(PING_REPLY_TIMEOUT).await;
        let contacts = cluster.contacts().into_iter();
        let last_received: HashMap<NodeId, _> =
            contacts.map(|peer| (peer.node, peer.last_received)).collect();
        let mut peers = Vec::new();
        for Reply { node, result: response } in responses {
            let member = members.iter().find(|member| member.name == node && !member.is_local);
            let received_at = member.and_then(|member| *last_received.get(&member.node_id)?);
            let received_from_peer = received_at.is_some_and(|received_at| received_at >= started);
            let (mut reached, reached_back) =
                reachability(response.as_ref().ok(), received_from_peer);
            if received_from_peer
                && matches!(response, Err(PeerError::NoResponse(CallError::ClosedByPeer)))
            {
                // The peer is alive but has declared this node failed, so it receives nothing from
                // it.
                reached = Some(false);
            }
            let mut link = PeerLink {
                node: node.to_string(),
                address: member.map(|member| member.address.to_string()).unwrap_or_default(),
                heard_s: received_at.map(seconds_since),
                reached,
                reached_back,
                ..PeerLink::default()
            };
            match response {
                Ok(report) => {
                    link.asked = true;
                    link.hears_s = report.heard_s;
                    // The peer reports how far this node's clock is ahead of its own.
                    link.clock_ahead_ms = report.ahead_ms.map(|ahead_ms| -ahead_ms);
                    link.fault_back = report.fault;
                }
                Err(error) => match transport_error(&error) {
                    Some(cause) => link.fault = Some(cause),
                    None => link.unasked = Some(error.to_string()),
                },
            }
            peers.push(link);
        }
        PeerLinks { peers, absent }
    }

    /// Resolves each entry of `cluster.peers`, and returns the addresses of the entries whose
    /// addresses are all absent. An entry that reaches a member at any address is left out.
    async fn required_seeds(&self, cluster: &Cluster) -> HashSet<String> {
        let Some(plan) = &self.node.config.boot_plan.cluster else { return HashSet::new() };
        let mut lookups = Vec::new();
        for entry in plan.peers.chunks(1) {
            lookups.push(resolve_seeds(&self.resolver, entry, CALLBACK_TIMEOUT));
        }
        let mut entries = join_all(lookups).await;
        let absent: HashSet<SocketAddr> =
            cluster.absent_peers().iter().map(|p| p.address).collect();
        entries.retain(|entry| entry.addresses.iter().all(|address| absent.contains(address)));
        entries.iter().flat_map(|entry| &entry.addresses).map(ToString::to_string).collect()
    }
}

/// Probes a peer that is not an active member with a TCP connect. No request is sent, because the
/// peer would not respond to a non-member.
async fn probe_absent_peer(peer: AbsentPeer) -> AbsentPeerLink {
    let connect_result = timeout(CALLBACK_TIMEOUT, TcpStream::connect(peer.sync_address)).await;
    let (connect_error, refused, hangs) = match connect_result {
        Ok(Ok(stream)) => (None, false, is_hung(stream).await),
        Ok(Err(error)) => {
            (Some(error.to_string()), error.kind() == ErrorKind::ConnectionRefused, false)
        }
        Err(_) => (Some(format!("timed out after {CALLBACK_TIMEOUT:?}")), false, false),
    };
    AbsentPeerLink {
        node: peer.name.to_string(),
        address: peer.address.to_string(),
        failed: peer.failed,
        heard_s: peer.last_received.map(seconds_since),
        rejected: peer.rejection,
        fault: connect_error,
        refused,
        hangs,
        required: false,
    }
}

/// Whether the peer fails to close `stream` after EOF, which means that the kernel accepted the
/// connection but the process is hung.
async fn is_hung(mut stream: TcpStream) -> bool {
    let wait_for_close = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    timeout(CALLBACK_TIMEOUT, wait_for_close).await.is_err()
}

/// Describes `error` if it is a transport failure. Returns `None` if the peer itself declined.
fn transport_error(error: &PeerError) -> Option<String> {
    use CallError::{AddressUnknown, Failed, TimedOut};
    matches!(error, PeerError::NoResponse(TimedOut | AddressUnknown | Failed(_)))
        .then(|| error.to_string())
}

/// Returns whether datagrams reached the peer and whether its datagrams reached this node. Each
/// value is `None` if unknown.
fn reachability(
    report: Option<&ConnectivityReport>,
    received_from_peer: bool,
) -> (Option<bool>, Option<bool>) {
    let reached_peer =
        report.map(|report| report.heard_s.is_some_and(|age_s| age_s < MAX_PING_AGE_S));
    // The peer has sent something if it received the ping or sent its own.
    let peer_sent = reached_peer == Some(true) || report.is_some_and(|report| report.pinged);
    (reached_peer, (received_from_peer || peer_sent).then_some(received_from_peer))
}

/// Pings one peer, or all of them.
async fn ping(cluster: &Cluster, to: Option<NodeId>) {
    for _ in 0..PING_COUNT {
        cluster.ping_peers(to);
        tokio::time::sleep(PING_INTERVAL).await;
    }
}

fn seconds_since(instant: Instant) -> f64 {
    time::now().saturating_duration_since(instant).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has the peer's report (seconds since it received a datagram, whether it sent a
    /// ping), whether this node received a datagram, and the expected (outbound, inbound) result.
    #[test]
    fn reachability_is_reported_only_when_known() {
        let report = |heard_s, pinged| ConnectivityReport {
            heard_s,
            pinged,
            ..ConnectivityReport::default()
        };
        for (report, received_from_peer, expected) in [
            (Some(report(Some(0.4), true)), true, (Some(true), Some(true))),
            (Some(report(Some(0.4), true)), false, (Some(true), Some(false))),
            (Some(report(Some(5.0), true)), true, (Some(false), Some(true))),
            (Some(report(None, true)), false, (Some(false), Some(false))),
            // A peer that does not know this node sends no ping of its own.
            (Some(report(Some(0.4), false)), false, (Some(true), Some(false))),
            (Some(report(Some(5.0), false)), false, (Some(false), None)),
            (None, false, (None, None)),
            (None, true, (None, Some(true))),
        ] {
            assert_eq!(
                reachability(report.as_ref(), received_from_peer),
                expected,
                "{report:?}, {received_from_peer}"
            );
        }
    }
}
