//! Carries workers' requests for key owners to the gossip agent over a bounded channel. A request
//! fails instead of hanging if the agent stalls or restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::base::time;
use crate::traffic::{OwnerClient, OwnerFuture, OwnerReply, OwnerRequest};

/// Maximum number of requests queued for the agent.
const MOST_WAITING: usize = 16_384;
/// Added to the state machine's usual wait before a worker checks whether the agent has stalled.
const GRACE: Duration = Duration::from_millis(10);
/// The agent counts as stalled if it has not run for this long. Shorter delays on a busy host must
/// not cause a limit to be exceeded.
const GONE: Duration = Duration::from_secs(1);

/// A request and the channel for its reply.
pub(in crate::cluster) type QueuedRequest = (OwnerRequest, oneshot::Sender<OwnerReply>);

/// The workers' side of the channel.
pub(in crate::cluster) struct RequestQueue {
    requests: Sender<QueuedRequest>,
    clock: Arc<AgentClock>,
}

/// Shared by both sides: when the agent last ran, and how long a request waits.
#[derive(Debug)]
pub(in crate::cluster) struct AgentClock {
    began: Instant,
    /// Milliseconds after `began` at which the agent last ran.
    ran: AtomicU64,
    /// How long a request may wait when all nodes are healthy, in microseconds.
    patience: AtomicU64,
    /// Requests dropped because the channel was full.
    crowded: AtomicU64,
    /// Requests that failed because the agent stalled or restarted.
    stuck: AtomicU64,
}

impl RequestQueue {
    pub(in crate::cluster) fn open() -> (RequestQueue, Receiver<QueuedRequest>, Arc<AgentClock>) {
        let (requests, receiver) = channel(MOST_WAITING);
        let clock = Arc::new(AgentClock {
            began: time::now(),
            ran: AtomicU64::new(0),
            patience: AtomicU64::new(0),
            crowded: AtomicU64::new(0),
            stuck: AtomicU64::new(0),
        });
        (RequestQueue { requests, clock: Arc::clone(&clock) }, receiver, clock)
    }
}

impl OwnerClient for RequestQueue {
    fn ask(&self, ask: OwnerRequest) -> OwnerFuture<'_> {
        let (answer, mut answered) = oneshot::channel();
        if self.requests.try_send((ask, answer)).is_err() {
            self.clock.crowded.fetch_add(1, Ordering::Relaxed);
            return Box::pin(std::future::ready(OwnerReply::Nobody));
        }
        let patience = Duration::from_micros(self.clock.patience.load(Ordering::Relaxed));
        Box::pin(async move {
            let mut seemed_gone = false;
            loop {
                match timeout(patience + GRACE, &mut answered).await {
                    Ok(Ok(answer)) => return answer,
                    // The agent is restarting.
                    Ok(Err(_)) => return self.clock.fail(),
                    Err(_) if seemed_gone && self.clock.is_gone() => return self.clock.fail(),
                    // After the whole process was frozen, a worker can wake up before the agent.
                    Err(_) => seemed_gone = self.clock.is_gone(),
                }
            }
        })
    }
}

impl AgentClock {
    fn fail(&self) -> OwnerReply {
        self.stuck.fetch_add(1, Ordering::Relaxed);
        OwnerReply::Nobody
    }

    fn is_gone(&self) -> bool {
        let age = time::now().saturating_duration_since(self.began);
        age.saturating_sub(Duration::from_millis(self.ran.load(Ordering::Relaxed))) >= GONE
    }

    /// Records that the agent is running, and the usual wait for a request.
    pub(in crate::cluster) fn record_run(&self, patience: Duration) {
        let age = time::now().saturating_duration_since(self.began);
        self.ran.store(age.as_millis() as u64, Ordering::Relaxed);
        self.patience.store(patience.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the number of requests that failed due to a full channel, and due to a stalled
    /// agent.
    pub(in crate::cluster) fn failures(&self) -> (u64, u64) {
        (self.crowded.load(Ordering::Relaxed), self.stuck.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::base::{KeyHash, LimitId};
    use crate::traffic::UsageReport;

    const ASK: OwnerRequest = OwnerRequest::Permits { limit: LimitId(1), key: KeyHash(2), cap: 3 };
    const TOKEN: OwnerRequest = OwnerRequest::Token(UsageReport {
        limit: LimitId(1),
        key: KeyHash(2),
        total: 1,
        tenure: 1,
        recent: 1,
        level: None,
    });

    #[tokio::test(start_paused = true)]
    async fn an_answer_comes_back_to_its_worker() {
        let (queue, mut requests, clock) = RequestQueue::open();
        clock.record_run(Duration::from_millis(20));
        let (got, ()) = tokio::join!(queue.ask(ASK), async {
            let (ask, answer) = requests.recv().await.unwrap();
            assert_eq!(ask, ASK);
            answer.send(OwnerReply::Granted { level: 3.0 }).unwrap();
        });
        assert_eq!(got, OwnerReply::Granted { level: 3.0 });
        assert_eq!(clock.failures(), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_an_agent_that_is_late() {
        for request in [ASK, TOKEN] {
            let (queue, mut requests, clock) = RequestQueue::open();
            clock.record_run(Duration::from_millis(20));
            let (got, ()) = tokio::join!(queue.ask(request), async {
                let (_, answer) = requests.recv().await.unwrap();
                sleep(Duration::from_millis(200)).await;
                answer.send(OwnerReply::Granted { level: 0.0 }).unwrap();
            });
            assert_eq!((got, clock.failures()), (OwnerReply::Granted { level: 0.0 }, (0, 0)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_an_agent_there_is_no_owner() {
        let (mut queue, _asked, clock) = RequestQueue::open();
        drop(clock);
        let clock = Arc::get_mut(&mut queue.clock).unwrap();
        clock.began = clock.began.checked_sub(GONE).unwrap();
        assert_eq!(queue.ask(ASK).await, OwnerReply::Nobody);
    }

    #[tokio::test(start_paused = true)]
    async fn an_agent_that_drops_a_request_ends_it_at_once() {
        let (queue, mut requests, clock) = RequestQueue::open();
        clock.record_run(Duration::from_secs(9));
        let began = tokio::time::Instant::now();
        let (got, ()) = tokio::join!(queue.ask(ASK), async {
            drop(requests.recv().await);
        });
        assert_eq!((got, began.elapsed()), (OwnerReply::Nobody, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn beyond_a_full_channel_there_is_no_owner() {
        let (queue, _asked, clock) = RequestQueue::open();
        let waiting: Vec<_> = (0..MOST_WAITING).map(|_| queue.ask(ASK)).collect();
        let began = tokio::time::Instant::now();
        assert_eq!(queue.ask(ASK).await, OwnerReply::Nobody);
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(clock.failures(), (1, 0));
        drop(waiting);
    }
}
