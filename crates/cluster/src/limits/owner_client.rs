//! Carries workers' requests for key owners to the gossip agent over a bounded channel. A request
//! fails instead of hanging if the agent stalls or restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_limits::{OwnerClient, OwnerFuture, OwnerReply, OwnerRequest, TokenTerms};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;

use super::replies::ReplySender;

/// Maximum number of requests queued for the agent.
const MAX_QUEUED_REQUESTS: usize = 16_384;
/// Added to the state machine's usual wait before a worker checks whether the agent has stalled.
const GRACE_PERIOD: Duration = Duration::from_millis(10);
/// The agent counts as stalled if it has not run for this long. Shorter delays on a busy host must
/// not cause a limit to be exceeded.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A request, its terms, and the channel for its reply.
pub(crate) type QueuedRequest = ((OwnerRequest, TokenTerms), ReplySender);

/// The workers' side of the channel.
pub(crate) struct RequestQueue {
    requests: Sender<QueuedRequest>,
    /// The agent does not wait on the channel, which would wake it for each request.
    agent: Waker,
    clock: Arc<AgentClock>,
}

/// Shared by the workers and the agent to detect that the agent has stalled.
#[derive(Debug)]
pub(crate) struct AgentClock {
    started_at: Instant,
    /// Milliseconds after `started_at` at which the agent last ran.
    last_run_ms: AtomicU64,
    /// How long a request may wait when all nodes are healthy, in microseconds.
    expected_wait_us: AtomicU64,
    /// Requests dropped because the channel was full.
    queue_full_failures: AtomicU64,
    /// Requests that failed because the agent stalled or restarted.
    stall_failures: AtomicU64,
}

impl RequestQueue {
    /// Creates the channel. Returns the workers' side, the gossip agent's receiver, and the clock
    /// on which the agent records that it is running.
    pub(crate) fn open(agent: Waker) -> (RequestQueue, Receiver<QueuedRequest>, Arc<AgentClock>) {
        let (requests, receiver) = channel(MAX_QUEUED_REQUESTS);
        let clock = Arc::new(AgentClock {
            started_at: time::now(),
            last_run_ms: AtomicU64::new(0),
            expected_wait_us: AtomicU64::new(0),
            queue_full_failures: AtomicU64::new(0),
            stall_failures: AtomicU64::new(0),
        });
        (RequestQueue { requests, agent, clock: Arc::clone(&clock) }, receiver, clock)
    }
}

impl OwnerClient for RequestQueue {
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        self.ask_tokens(request, TokenTerms::immediate(1))
    }

    /// Passes a worker's request to the gossip agent, and waits for the reply of the key's owner.
    /// Resolves to `OwnerReply::Nobody` if the queue is full, or the agent stalls or restarts.
    fn ask_tokens(&self, request: OwnerRequest, terms: TokenTerms) -> OwnerFuture<'_> {
        let (reply_tx, mut reply_rx) = ReplySender::channel();
        if self.requests.try_send(((request, terms), reply_tx)).is_err() {
            self.clock.queue_full_failures.fetch_add(1, Ordering::Relaxed);
            return Box::pin(std::future::ready(OwnerReply::Nobody));
        }
        self.agent.wake_by_ref();
        let expected_wait =
            Duration::from_micros(self.clock.expected_wait_us.load(Ordering::Relaxed));
        Box::pin(async move {
            let mut seemed_stalled = false;
            loop {
                match timeout(expected_wait + GRACE_PERIOD, &mut reply_rx).await {
                    Ok(Ok(reply)) => return reply,
                    // The agent is restarting.
                    Ok(Err(_)) => return self.clock.record_stall_failure(),
                    Err(_) if seemed_stalled && self.clock.is_stalled() => {
                        return self.clock.record_stall_failure();
                    }
                    // After the whole process was frozen, a worker can wake up before the agent.
                    Err(_) => seemed_stalled = self.clock.is_stalled(),
                }
            }
        })
    }
}

impl AgentClock {
    /// Counts a request that failed because the agent stalled or restarted, and returns the reply
    /// that means "no owner responded".
    fn record_stall_failure(&self) -> OwnerReply {
        self.stall_failures.fetch_add(1, Ordering::Relaxed);
        OwnerReply::Nobody
    }

    fn is_stalled(&self) -> bool {
        let uptime = time::now().saturating_duration_since(self.started_at);
        uptime.saturating_sub(Duration::from_millis(self.last_run_ms.load(Ordering::Relaxed)))
            >= STALL_TIMEOUT
    }

    /// Records that the agent is running, and the usual wait for a request.
    pub(crate) fn record_run(&self, expected_wait: Duration) {
        let uptime = time::now().saturating_duration_since(self.started_at);
        self.last_run_ms.store(uptime.as_millis() as u64, Ordering::Relaxed);
        self.expected_wait_us.store(expected_wait.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns the number of requests that failed due to a full channel, and due to a stalled
    /// agent.
    pub(crate) fn failures(&self) -> (u64, u64) {
        (
            self.queue_full_failures.load(Ordering::Relaxed),
            self.stall_failures.load(Ordering::Relaxed),
        )
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{KeyHash, LimitId};
    use tidegate_limits::UsageReport;
    use tokio::time::sleep;

    use super::*;

    const PERMITS: OwnerRequest =
        OwnerRequest::Permits { limit: LimitId(1), key: KeyHash(2), cap: 3 };
    const TOKEN: OwnerRequest = OwnerRequest::Token(UsageReport {
        limit: LimitId(1),
        key: KeyHash(2),
        total: 1,
        tenure: 1,
        recent: 1,
        level: None,
    });

    #[tokio::test(start_paused = true)]
    async fn reply_reaches_requesting_worker() {
        let (queue, mut requests, clock) = RequestQueue::open(Waker::noop().clone());
        clock.record_run(Duration::from_millis(20));
        let (reply, ()) = tokio::join!(queue.ask(PERMITS), async {
            let (request, reply_tx) = requests.recv().await.unwrap();
            assert_eq!(request, (PERMITS, TokenTerms::immediate(1)));
            reply_tx.send(OwnerReply::Granted { level: 3.0 });
        });
        assert_eq!(reply, OwnerReply::Granted { level: 3.0 });
        assert_eq!(clock.failures(), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_slow_agent() {
        for request in [PERMITS, TOKEN] {
            let (queue, mut requests, clock) = RequestQueue::open(Waker::noop().clone());
            clock.record_run(Duration::from_millis(20));
            let (reply, ()) = tokio::join!(queue.ask(request), async {
                let (_, reply_tx) = requests.recv().await.unwrap();
                sleep(Duration::from_millis(200)).await;
                reply_tx.send(OwnerReply::Granted { level: 0.0 });
            });
            assert_eq!((reply, clock.failures()), (OwnerReply::Granted { level: 0.0 }, (0, 0)));
        }
    }

    /// Backdating the clock makes the gossip agent appear not to have run for `STALL_TIMEOUT`.
    #[tokio::test(start_paused = true)]
    async fn request_fails_when_agent_is_stalled() {
        let (mut queue, _receiver, clock) = RequestQueue::open(Waker::noop().clone());
        drop(clock);
        let clock = Arc::get_mut(&mut queue.clock).unwrap();
        clock.started_at = clock.started_at.checked_sub(STALL_TIMEOUT).unwrap();
        assert_eq!(queue.ask(PERMITS).await, OwnerReply::Nobody);
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_request_fails_immediately() {
        let (queue, mut requests, clock) = RequestQueue::open(Waker::noop().clone());
        clock.record_run(Duration::from_secs(9));
        let started_at = tokio::time::Instant::now();
        let (reply, ()) = tokio::join!(queue.ask(PERMITS), async {
            drop(requests.recv().await);
        });
        assert_eq!((reply, started_at.elapsed()), (OwnerReply::Nobody, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn request_fails_immediately_when_channel_is_full() {
        let (queue, _receiver, clock) = RequestQueue::open(Waker::noop().clone());
        let waiting: Vec<_> = (0..MAX_QUEUED_REQUESTS).map(|_| queue.ask(PERMITS)).collect();
        let started_at = tokio::time::Instant::now();
        assert_eq!(queue.ask(PERMITS).await, OwnerReply::Nobody);
        assert_eq!(started_at.elapsed(), Duration::ZERO);
        assert_eq!(clock.failures(), (1, 0));
        drop(waiting);
    }
}
