//! Tests UDP and TCP connectivity to and from each peer, and measures clock skew, on request.
//!
//! ```text
//!   this node ╌╌ ping ╌╌╌╌╌▶ peer        UDP to the peer, which replies
//!   this node ── Hearing ──▶ peer        TCP to the peer
//!   this node ◀╌╌╌╌╌ ping ╌╌ peer        UDP from the peer, even if the first ping was lost
//!   this node ◀── Time ───── peer        TCP from the peer, which compares the clocks
//!   this node ◀── reply ──── peer        when the peer last received a datagram
//! ```

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::instance::Node;
use super::peer_calls::{Query, read};
use crate::admin::api_types::{AbsentLink, PeerLink, PeerLinks};
use crate::base::{NodeId, NodeName, time};
use crate::cluster::calls::MOST_ASKED;
use crate::cluster::{AbsentPeer, Cluster, NoAnswer, PeerAnswer};

/// Time allowed for a peer's callback. It must be shorter than the caller's timeout.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(1200);
/// Each ping is sent several times, because datagrams can be lost.
const PINGS: usize = 3;
const PING_PAUSE: Duration = Duration::from_millis(50);
/// Time allowed for ping replies, enough for an intercontinental round trip.
const PING_WAIT: Duration = Duration::from_millis(400);
/// A datagram received this many seconds before the query counts as the ping, because the TCP call
/// may have been slow.
const RECENT_S: f64 = 2.0;

/// A peer's report on its connectivity with the querying node. The field names are a wire format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Hearing {
    /// Seconds since the last datagram from the querying node, if any.
    heard_s: Option<f64>,
    /// How far the querying node's clock is ahead, in milliseconds.
    ahead_ms: Option<i64>,
    /// Why the callback failed.
    fault: Option<String>,
    /// Whether the peer sent its own ping. Older versions do not.
    #[serde(default)]
    pinged: bool,
}

impl Node {
    /// Tests connectivity back to the peer with this ID and name.
    pub(super) async fn hearing(&self, id: &str, name: &str) -> Hearing {
        let Some(cluster) = &self.cluster else { return Hearing::default() };
        let contacts = cluster.contacts();
        let caller = contacts.iter().find(|contact| contact.node.to_string() == id);
        let heard_s = caller.and_then(|caller| caller.heard).map(since);
        let Ok(question) = serde_json::to_vec(&Query::Time) else { return Hearing::default() };
        let (name, started) = (NodeName::from(name), time::unix_ms());
        let calling = async {
            let calling = cluster.call_peers(Some(&name), question);
            let answers = timeout(CALLBACK_TIMEOUT, calling).await;
            (answers, started.midpoint(time::unix_ms()))
        };
        let pinging = async {
            if let Some(caller) = caller {
                ping(cluster, Some(caller.node)).await;
            }
        };
        let ((answers, middle), ()) = tokio::join!(calling, pinging);
        let answer = answers.map(|answers| answers.into_iter().next().map(|one| one.answer));
        let (ahead_ms, fault) = match answer {
            Ok(Some(Ok(answer))) => match read::<u64>(&answer) {
                Ok(theirs) => (Some(theirs.cast_signed() - middle.cast_signed()), None),
                Err(why) => (None, Some(why)),
            },
            Ok(Some(Err(why))) => (None, transport_error(&why)),
            Ok(None) => (None, Some("does not list this node as a member".to_owned())),
            Err(_) => (None, Some(format!("did not respond within {CALLBACK_TIMEOUT:?}"))),
        };
        Hearing { heard_s, ahead_ms, fault, pinged: caller.is_some() }
    }

    /// Tests connectivity with every peer.
    pub(super) async fn peer_links(self: &Arc<Self>) -> PeerLinks {
        let Some(cluster) = &self.cluster else { return PeerLinks::default() };
        let members = cluster.members();
        let Some(own) = members.iter().find(|member| member.own) else {
            return PeerLinks::default();
        };
        let question = Query::Hearing { id: own.node_id.to_string(), name: own.name.to_string() };
        let question = serde_json::to_vec(&question).unwrap_or_default();
        let started = time::now();
        ping(cluster, None).await;
        tokio::time::sleep(PING_WAIT).await;
        let absent = cluster.absent().into_iter().take(MOST_ASKED).map(absent_link);
        let (answers, absent) = tokio::join!(cluster.call_peers(None, question), join_all(absent));
        tokio::time::sleep(PING_WAIT).await;
        let contacts = cluster.contacts().into_iter();
        let heard: HashMap<NodeId, _> = contacts.map(|peer| (peer.node, peer.heard)).collect();
        let link = |PeerAnswer { node, answer }: PeerAnswer| {
            let member = members.iter().find(|member| member.name == node && !member.own);
            let last = member.and_then(|member| *heard.get(&member.node_id)?);
            let back = last.is_some_and(|last| last >= started);
            let answer = answer.map(|answer| read::<Hearing>(&answer));
            let (mut reached, reached_back) =
                reachability(answer.as_ref().ok().and_then(|a| a.as_ref().ok()), back);
            if back && answer.as_ref().is_err_and(NoAnswer::turned_away) {
                // The peer is alive but has declared this node failed, so it receives nothing from
                // it.
                reached = Some(false);
            }
            let link = PeerLink {
                node: node.to_string(),
                address: member.map(|member| member.address.to_string()).unwrap_or_default(),
                heard_s: last.map(since),
                reached,
                reached_back,
                ..PeerLink::default()
            };
            match answer {
                Ok(Ok(hearing)) => PeerLink {
                    asked: true,
                    hears_s: hearing.heard_s,
                    clock_ahead_ms: hearing.ahead_ms.map(|ours| -ours),
                    fault_back: hearing.fault,
                    ..link
                },
                Ok(Err(why)) => PeerLink { unasked: Some(why), ..link },
                Err(why) => match transport_error(&why) {
                    Some(fault) => PeerLink { fault: Some(fault), ..link },
                    None => PeerLink { unasked: Some(why.to_string()), ..link },
                },
            }
        };
        PeerLinks { peers: answers.into_iter().map(link).collect(), absent }
    }
}

/// Probes a peer that is not an active member with a TCP connect. No request is sent, because the
/// peer would not respond to a non-member.
async fn absent_link(peer: AbsentPeer) -> AbsentLink {
    let opened = timeout(CALLBACK_TIMEOUT, TcpStream::connect(peer.sync)).await;
    let (fault, refused, hangs) = match opened {
        Ok(Ok(stream)) => (None, false, hangs(stream).await),
        Ok(Err(why)) => (Some(why.to_string()), why.kind() == ErrorKind::ConnectionRefused, false),
        Err(_) => (Some(format!("timed out after {CALLBACK_TIMEOUT:?}")), false, false),
    };
    AbsentLink {
        node: peer.name.to_string(),
        address: peer.address.to_string(),
        failed: peer.failed,
        heard_s: peer.heard.map(since),
        rejected: peer.rejected,
        fault,
        refused,
        hangs,
    }
}

/// Whether the peer fails to close `stream` after EOF, which means that the kernel accepted the
/// connection but the process is hung.
async fn hangs(mut stream: TcpStream) -> bool {
    let ended = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    timeout(CALLBACK_TIMEOUT, ended).await.is_err()
}

/// Returns `why` if it is a transport failure, and `None` if the peer itself declined.
fn transport_error(why: &NoAnswer) -> Option<String> {
    let of_stream = matches!(why, NoAnswer::TimedOut | NoAnswer::Failed(_)) && !why.turned_away();
    of_stream.then(|| why.to_string())
}

/// Returns whether datagrams reached the peer and came back, or `None` where unknown. `back` is
/// whether any datagram arrived from it.
fn reachability(hearing: Option<&Hearing>, back: bool) -> (Option<bool>, Option<bool>) {
    let there = hearing.map(|hearing| hearing.heard_s.is_some_and(|since| since < RECENT_S));
    // The peer has sent something if it received the ping or sent its own.
    let sent = there == Some(true) || hearing.is_some_and(|hearing| hearing.pinged);
    (there, (back || sent).then_some(back))
}

/// Pings one peer, or all of them.
async fn ping(cluster: &Cluster, to: Option<NodeId>) {
    for _ in 0..PINGS {
        cluster.ping_peers(to);
        tokio::time::sleep(PING_PAUSE).await;
    }
}

fn since(contact: Instant) -> f64 {
    time::now().saturating_duration_since(contact).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reachability_is_reported_only_when_known() {
        let hearing = |heard_s, pinged| Hearing { heard_s, pinged, ..Hearing::default() };
        for (hearing, back, want) in [
            (Some(hearing(Some(0.4), true)), true, (Some(true), Some(true))),
            (Some(hearing(Some(0.4), true)), false, (Some(true), Some(false))),
            (Some(hearing(Some(5.0), true)), true, (Some(false), Some(true))),
            (Some(hearing(None, true)), false, (Some(false), Some(false))),
            // Older versions reply to pings but do not send their own.
            (Some(hearing(Some(0.4), false)), false, (Some(true), Some(false))),
            (Some(hearing(Some(5.0), false)), false, (Some(false), None)),
            (None, false, (None, None)),
            (None, true, (None, Some(true))),
        ] {
            assert_eq!(reachability(hearing.as_ref(), back), want, "{hearing:?}, {back}");
        }
        let older = r#"{"heard_s":0.1,"ahead_ms":3,"fault":null}"#;
        assert!(!serde_json::from_str::<Hearing>(older).unwrap().pinged);
    }
}
