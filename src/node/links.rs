//! Which peers hear this node, and which it hears: datagrams and streams, both ways, and how far the
//! clocks are apart. All of it is tried when somebody asks.
//!
//! ```text
//!   this node ╌╌ ping ╌╌╌╌╌▶ peer        datagrams, which it answers by others
//!   this node ── Hearing ──▶ peer        a stream there works
//!   this node ◀╌╌╌╌╌ ping ╌╌ peer        datagrams, although none may have come there
//!   this node ◀── Time ───── peer        a stream back works, and the peer compares the clocks
//!   this node ◀── answer ─── peer        with when it last got a datagram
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
use super::peer_calls::{Question, read};
use crate::admin::api_types::{AbsentLink, PeerLink, PeerLinks};
use crate::base::{NodeId, NodeName, time};
use crate::cluster::calls::MOST_ASKED;
use crate::cluster::{AbsentPeer, Cluster, NoAnswer, PeerAnswer};

/// How long a peer tries to call back: less than it is waited for.
const BACK_TIMEOUT: Duration = Duration::from_millis(1200);
/// Datagrams of a ping, for some are lost, and the time between two.
const PINGS: usize = 3;
const PING_PAUSE: Duration = Duration::from_millis(50);
/// Until what came of a ping shows, also from the other side of the world.
const PING_WAIT: Duration = Duration::from_millis(400);
/// A peer that got a datagram this many seconds before it is asked got one of the ping: the stream
/// that asks it may have taken a while.
const RECENT_S: f64 = 2.0;

/// What a peer says of the node that asks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Hearing {
    /// Seconds since a datagram of it came; `None`: none did.
    heard_s: Option<f64>,
    /// How far its clock is ahead of the peer's, milliseconds.
    ahead_ms: Option<i64>,
    /// Why it could not be called back.
    fault: Option<String>,
    /// Whether it has sent datagrams back; a node of an older version does not.
    #[serde(default)]
    pinged: bool,
}

impl Node {
    /// What this node says to one that asks whether it is heard.
    pub(super) async fn hearing(&self, id: &str, name: &str) -> Hearing {
        let Some(cluster) = &self.cluster else { return Hearing::default() };
        let contacts = cluster.contacts();
        let asker = contacts.iter().find(|contact| contact.node.to_string() == id);
        let heard_s = asker.and_then(|asker| asker.heard).map(since);
        let Ok(question) = serde_json::to_vec(&Question::Time) else { return Hearing::default() };
        let (name, began) = (NodeName::from(name), time::unix_ms());
        let calling = async {
            let calling = cluster.call_peers(Some(&name), question);
            let answers = timeout(BACK_TIMEOUT, calling).await;
            (answers, began.midpoint(time::unix_ms()))
        };
        let pinging = async {
            if let Some(asker) = asker {
                ping(cluster, Some(asker.node)).await;
            }
        };
        let ((answers, middle), ()) = tokio::join!(calling, pinging);
        let answer = answers.map(|answers| answers.into_iter().next().map(|one| one.answer));
        let (ahead_ms, fault) = match answer {
            Ok(Some(Ok(answer))) => match read::<u64>(&answer) {
                Ok(theirs) => (Some(theirs.cast_signed() - middle.cast_signed()), None),
                Err(why) => (None, Some(why)),
            },
            Ok(Some(Err(why))) => (None, stream_fault(&why)),
            // It is no member to this one.
            Ok(None) => (None, Some("does not list this node as a member".to_owned())),
            Err(_) => (None, Some(format!("did not respond within {BACK_TIMEOUT:?}"))),
        };
        Hearing { heard_s, ahead_ms, fault, pinged: asker.is_some() }
    }

    /// Asks every peer.
    pub(super) async fn peer_links(self: &Arc<Self>) -> PeerLinks {
        let Some(cluster) = &self.cluster else { return PeerLinks::default() };
        let members = cluster.members();
        let Some(own) = members.iter().find(|member| member.own) else {
            return PeerLinks::default();
        };
        let question =
            Question::Hearing { id: own.node_id.to_string(), name: own.name.to_string() };
        let question = serde_json::to_vec(&question).unwrap_or_default();
        let began = time::now();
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
            let back = last.is_some_and(|last| last >= began);
            let answer = answer.map(|answer| read::<Hearing>(&answer));
            let (mut reached, reached_back) =
                came(answer.as_ref().ok().and_then(|a| a.as_ref().ok()), back);
            if back && answer.as_ref().is_err_and(NoAnswer::turned_away) {
                // It lives, and has given this node up: it hears nothing of it.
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
                Err(why) => match stream_fault(&why) {
                    Some(fault) => PeerLink { fault: Some(fault), ..link },
                    None => PeerLink { unasked: Some(why.to_string()), ..link },
                },
            }
        };
        PeerLinks { peers: answers.into_iter().map(link).collect(), absent }
    }
}

/// What comes from a peer that is no member now, and whether it takes streams. It is sent nothing: it
/// would not answer one that is no member to it either.
async fn absent_link(peer: AbsentPeer) -> AbsentLink {
    let opened = timeout(BACK_TIMEOUT, TcpStream::connect(peer.sync)).await;
    let (fault, refused, hangs) = match opened {
        Ok(Ok(stream)) => (None, false, hangs(stream).await),
        Ok(Err(why)) => (Some(why.to_string()), why.kind() == ErrorKind::ConnectionRefused, false),
        Err(_) => (Some(format!("timed out after {BACK_TIMEOUT:?}")), false, false),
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

/// Whether nobody ends `stream` although nothing will come on it: then the kernel has taken it, and no node.
async fn hangs(mut stream: TcpStream) -> bool {
    let ended = async {
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    timeout(BACK_TIMEOUT, ended).await.is_err()
}

/// What `why` says against the stream; `None`: the node behind it had its reasons.
fn stream_fault(why: &NoAnswer) -> Option<String> {
    let of_stream = matches!(why, NoAnswer::TimedOut | NoAnswer::Failed(_)) && !why.turned_away();
    of_stream.then(|| why.to_string())
}

/// Whether datagrams came to a peer and back from it just now, as far as that is known: by what the
/// peer says, and whether anything of it came `back`.
fn came(hearing: Option<&Hearing>, back: bool) -> (Option<bool>, Option<bool>) {
    let there = hearing.map(|hearing| hearing.heard_s.is_some_and(|since| since < RECENT_S));
    // It has sent something if it heard the ping, or sent one of its own.
    let sent = there == Some(true) || hearing.is_some_and(|hearing| hearing.pinged);
    (there, (back || sent).then_some(back))
}

/// Sends peers, or one, datagrams that they answer.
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
    fn what_is_said_of_datagrams_is_what_is_known() {
        let hearing = |heard_s, pinged| Hearing { heard_s, pinged, ..Hearing::default() };
        for (hearing, back, want) in [
            (Some(hearing(Some(0.4), true)), true, (Some(true), Some(true))),
            (Some(hearing(Some(0.4), true)), false, (Some(true), Some(false))),
            (Some(hearing(Some(5.0), true)), true, (Some(false), Some(true))),
            (Some(hearing(None, true)), false, (Some(false), Some(false))),
            // A node of an older version answers pings, and sends none.
            (Some(hearing(Some(0.4), false)), false, (Some(true), Some(false))),
            (Some(hearing(Some(5.0), false)), false, (Some(false), None)),
            (None, false, (None, None)),
            (None, true, (None, Some(true))),
        ] {
            assert_eq!(came(hearing.as_ref(), back), want, "{hearing:?}, {back}");
        }
        let older = r#"{"heard_s":0.1,"ahead_ms":3,"fault":null}"#;
        assert!(!serde_json::from_str::<Hearing>(older).unwrap().pinged);
    }
}
