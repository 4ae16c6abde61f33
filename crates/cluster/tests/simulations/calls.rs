//! Calls between nodes: their responses, and how unresponsive nodes are reported.

use std::time::Duration;

use tidegate_cluster::calls::{MAX_RESPONSE_SIZE, RESPONSE_TIMEOUT};
use tidegate_cluster::machine::{CallId, Input};
use tidegate_cluster::{CallError, PeerResponse};

use crate::fabric::{Fabric, LAN, LOSSY};

const SECOND: Duration = Duration::from_secs(1);

/// Calls all peers of host 0, or only `to`. Returns the results by name, and the time taken.
fn call_peers(
    fabric: &mut Fabric,
    to: Option<&str>,
    request: &[u8],
) -> (Vec<PeerResponse>, Duration) {
    fabric.call_results.clear();
    let (call, to) =
        (CallId((fabric.now - fabric.started_at).as_nanos() as u64), to.map(Into::into));
    fabric.input(0, Input::Call { call, to: to.as_ref(), query: request });
    let timeout = RESPONSE_TIMEOUT + SECOND / 10;
    let elapsed =
        fabric.run_until("the call is over", timeout, |fabric| !fabric.call_results.is_empty());
    assert_eq!(fabric.call_results.len(), 1);
    let (host, call_id, responses) = fabric.call_results.remove(0);
    assert_eq!((host, call_id), (0, call));
    (responses, elapsed)
}

fn response(node: &str, response: Result<&[u8], CallError>) -> PeerResponse {
    PeerResponse { node: node.into(), result: response.map(<[u8]>::to_vec) }
}

/// Starts `nodes` nodes, and waits until they know each other's addresses
/// for push/pull (the TCP state sync, whose port also serves calls).
fn cluster(fabric: Fabric, nodes: usize) -> Fabric {
    let mut fabric = fabric.with_nodes(nodes);
    fabric.run(5 * SECOND);
    fabric
}

#[test]
fn every_peer_responds_once_despite_loss() {
    for (seed, encrypted) in [(400, true), (401, false)] {
        let mut fabric = Fabric::new(seed, LOSSY);
        if !encrypted {
            fabric.keys = None;
        }
        let mut fabric = cluster(fabric, 5);
        for request in [&b"who"[..], b""] {
            let (responses, elapsed) = call_peers(&mut fabric, None, request);
            let expected = ["n1", "n2", "n3", "n4"].map(|node| response(node, Ok(request)));
            assert_eq!(responses, expected);
            assert!(elapsed < SECOND / 5, "{elapsed:?}");
        }
        assert_eq!(call_peers(&mut fabric, Some("n3"), b"you").0, [response("n3", Ok(b"you"))]);
        assert!(call_peers(&mut fabric, Some("nobody"), b"you").0.is_empty());
    }
}

#[test]
fn max_size_response_arrives_and_oversized_one_is_reported() {
    let mut fabric = cluster(Fabric::new(402, LAN), 3);
    let payload =
        |length: usize| -> Vec<u8> { (0..length).map(|index| (index % 251) as u8).collect() };
    fabric.hosts[1].call_handler =
        |_| (0..MAX_RESPONSE_SIZE).map(|index| (index % 251) as u8).collect();
    fabric.hosts[2].call_handler = |_| vec![7; MAX_RESPONSE_SIZE + 1];
    let (responses, _) = call_peers(&mut fabric, None, b"all");
    let expected =
        [response("n1", Ok(&payload(MAX_RESPONSE_SIZE))), response("n2", Err(CallError::TooLarge))];
    assert!(
        responses == expected,
        "{:?}",
        responses.iter().map(|a| a.result.is_ok()).collect::<Vec<_>>()
    );
}

#[test]
fn unresponsive_peers_time_out_without_affecting_others() {
    let mut fabric = cluster(Fabric::new(403, LAN), 5);
    fabric.hosts[1].response_delay = None;
    fabric.partition(&[0], &[2]);
    fabric.kill(3);
    let (responses, elapsed) = call_peers(&mut fabric, None, b"who");
    assert_eq!(elapsed.as_secs(), RESPONSE_TIMEOUT.as_secs(), "{elapsed:?}");
    let timed_out = |node| response(node, Err(CallError::TimedOut));
    assert_eq!(responses[..2], [timed_out("n1"), timed_out("n2")]);
    assert_eq!(responses[2], response("n3", Err(CallError::ClosedByPeer)));
    assert_eq!(responses[3], response("n4", Ok(b"who")));
    // The call leaves no state behind, and the node can serve new calls.
    fabric.heal();
    fabric.hosts[1].response_delay = Some(SECOND / 100);
    fabric.run(5 * SECOND);
    assert_eq!(call_peers(&mut fabric, Some("n1"), b"and now").0, [response("n1", Ok(b"and now"))]);
}

/// Only host 2, whose link is cut, does not reply.
#[test]
fn reachable_peers_reply_to_ping() {
    let mut fabric = cluster(Fabric::new(406, LAN), 6);
    fabric.cut(0, 2);
    let id = |fabric: &Fabric, host: usize| fabric.machine(host).members()[0].node_id;
    let started_at = fabric.now;
    fabric.input(0, Input::Ping(None));
    fabric.run(SECOND / 200);
    let contacts = fabric.machine(0).contacts();
    let has_replied = |node_id| {
        contacts.iter().any(|peer| peer.node == node_id && peer.last_received >= Some(started_at))
    };
    let replied: Vec<bool> = (1..6).map(|host| has_replied(id(&fabric, host))).collect();
    assert_eq!(replied, [true, false, true, true, true]);
}

#[test]
fn excess_calls_get_busy_error_and_push_pull_continues() {
    let mut fabric = cluster(Fabric::new(405, LAN), 3);
    fabric.hosts[1].response_delay = Some(SECOND);
    for call in 1..=9 {
        let to = Some("n1".into());
        fabric.input(0, Input::Call { call: CallId(call), to: to.as_ref(), query: b"who" });
    }
    let calls_before = fabric.machine(2).metrics().push_pulls.outgoing_completed;
    fabric.run_until("all calls complete", 3 * SECOND, |fabric| fabric.call_results.len() == 9);
    let all: Vec<_> = fabric.call_results.iter().flat_map(|(_, _, responses)| responses).collect();
    let busy = all.iter().filter(|response| response.result == Err(CallError::Busy)).count();
    assert_eq!((all.len(), busy), (9, 5), "a node serves four concurrent calls per peer");
    fabric.run(200 * SECOND);
    assert!(fabric.machine(2).metrics().push_pulls.outgoing_completed > calls_before);
    assert!(fabric.has_converged());
}
