//! Waits until a node that has just joined can query its peers.
//!
//! The reply of a seed lists all members, but without the addresses that calls need. The other
//! members learn of the new node later, and close its connections until then. Both gaps usually
//! last about 100 ms.

use std::time::Duration;

use tidegate_cluster::CallError;
use tokio::time::{sleep, timeout};

use super::fanout;
use super::peer_calls::{PeerClient, PeerError, PeerQuery, Reply, Target};

/// The maximum wait, including the probes themselves.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A probe that takes this long ends the wait, so that a silent peer causes only a short delay. The
/// other peers have learned of the node by then.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between probes doubles from the first value to the second.
const INITIAL_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_millis(320);
/// The number of peers that each probe queries in a large cluster.
const SAMPLE_SIZE: usize = 4;

impl PeerClient {
    /// Waits until this node and each live peer know each other. In a large cluster, one response is
    /// sufficient. Call this before a query whose result the node needs before it serves clients.
    pub(crate) async fn wait_until_known(&self) {
        probe_until_known(|| async move {
            let is_large = fanout::is_large(self.peer_count());
            let target = Target::Sample(&mut |peers| peers.truncate(SAMPLE_SIZE));
            is_known(&self.call(target, &PeerQuery::Time).await, is_large)
        })
        .await;
    }
}

async fn probe_until_known<F: Future<Output = bool>>(mut probe: impl FnMut() -> F) {
    let probing = async {
        let mut delay = INITIAL_DELAY;
        while timeout(PROBE_TIMEOUT, probe()).await == Ok(false) {
            sleep(delay).await;
            delay = MAX_DELAY.min(2 * delay);
        }
    };
    // After a timeout, the periodic exchanges fetch whatever the node's queries miss.
    let _ = timeout(TIMEOUT, probing).await;
}

/// Whether the `responses` to a probe end the wait.
fn is_known(responses: &[Reply<u64>], is_large_cluster: bool) -> bool {
    if is_large_cluster {
        return responses.iter().any(|response| response.result.is_ok());
    }
    let mut errors = responses.iter().filter_map(|response| response.result.as_ref().err());
    !errors.any(|error| {
        matches!(error, PeerError::NoResponse(CallError::AddressUnknown | CallError::ClosedByPeer))
    })
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    #[test]
    fn small_cluster_waits_for_all_live_peers_and_large_cluster_for_one() {
        let failed = |reason: &str| Err(CallError::Failed(reason.to_owned()));
        let (ok, unknown) = (Ok(0), Err(CallError::AddressUnknown));
        for (results, small, large) in [
            (vec![ok.clone(), ok.clone()], true, true),
            (vec![ok.clone(), unknown.clone()], false, true),
            (vec![ok, Err(CallError::ClosedByPeer)], false, true),
            (vec![unknown, failed("connection refused")], false, false),
            (vec![Err(CallError::TimedOut), failed("connection refused")], true, false),
            (Vec::new(), true, false),
        ] {
            let response = |result: Result<u64, CallError>| Reply {
                node: "lb".into(),
                result: result.map_err(PeerError::from),
            };
            let responses = Vec::from_iter(results.into_iter().map(response));
            let known = [false, true].map(|is_large| is_known(&responses, is_large));
            assert_eq!(known, [small, large], "{responses:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn probes_are_repeated_until_one_succeeds() {
        let mut results = [false, false, true, false].into_iter();
        probe_until_known(|| ready(results.next().unwrap())).await;
        assert_eq!(results.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peer_causes_a_shorter_wait_than_a_rejecting_one() {
        let start = Instant::now();
        probe_until_known(pending).await;
        assert!((PROBE_TIMEOUT..2 * PROBE_TIMEOUT).contains(&start.elapsed()));
        let start = Instant::now();
        probe_until_known(|| ready(false)).await;
        assert!((TIMEOUT..TIMEOUT + PROBE_TIMEOUT).contains(&start.elapsed()));
    }
}
