//! Makes sure that no peer runs a task before this node starts it.

use std::time::Duration;

use rand::RngExt as _;
use tidegate_acme::message::{Request, Response};
use tidegate_acme::{CLOCK_TOLERANCE_MS, Entry, Failure, FailureKind, Queue, RecordId, Task};
use tidegate_base::common::time;

use super::context::{Context, Role};
use super::job::{Job, superseded};
use super::state::State;

/// The range of the pause between two tasks of one record. The randomness separates nodes whose
/// claims have collided.
const PAUSE_MS: std::ops::Range<u64> = 300..1000;
/// Maximum pause for a backoff that has not ended on a peer.
const MAX_PEER_PAUSE_MS: u64 = 60_000;
/// Interval between checks that a running task is still wanted.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// Marks a record as running on this node until it is dropped.
pub(super) struct Reservation {
    context: Context,
    id: RecordId,
    queue: Queue,
}

/// The right to run a task.
struct Claim {
    entry: Entry,
    /// Whether a peer's clock is behind, or a higher-ranked peer has not started the task.
    is_disputed: bool,
}

impl Reservation {
    pub(super) fn new(context: &Context, state: &mut State, id: RecordId, queue: Queue) -> Self {
        state.running.insert(id, queue);
        Reservation { context: context.clone(), id, queue }
    }

    /// Runs the record's due task, unless a peer is responsible for it or has already done it.
    pub(super) async fn run(self) {
        self.context.acme.retry_read(self.id).await;
        let Some(Claim { entry, is_disputed }) = self.claim().await else { return };
        if self.queue == Queue::Cleanup {
            return Box::pin(self.context.remove_leftovers(&entry.record)).await;
        }
        let now_ms = time::unix_ms();
        let next = self.context.acme.state.lock().replica.next_task(self.id, now_ms);
        let Some((task, due_ms)) = next else { return };
        if due_ms > now_ms {
            return;
        }
        let Some(job) = Job::new(&self.context, &entry) else { return };
        let read_error = self.context.acme.state.lock().unreadable.get(&self.id).cloned();
        if let Some(error) = read_error
            && !entry.record.has_result()
        {
            // The file may contain a valid certificate or account.
            return Box::pin(job.fail(&Failure::new(FailureKind::Local, error))).await;
        }
        let work = async {
            match task {
                Task::Register => Box::pin(job.register()).await,
                Task::Order | Task::CheckRenewal => Box::pin(job.maintain(task, is_disputed)).await,
            }
        };
        let result = tokio::select! {
            biased;
            () = self.cancelled() => Err(superseded()),
            result = work => result,
        };
        if let Err(failure) = result {
            Box::pin(job.fail(&failure)).await;
            // A peer or a new process that resumes the order needs the same TXT value.
            if !self.has_successor() {
                Box::pin(job.remove_txt_values()).await;
            }
        }
    }

    /// Whether this process is leaving, and a peer or a new process will resume its orders.
    fn has_successor(&self) -> bool {
        match self.context.role() {
            Role::Detached => true,
            Role::Stopping => {
                let (_, peers) = self.context.members();
                !peers.is_empty()
            }
            Role::Waiting | Role::Active => false,
        }
    }

    /// Resolves when the node stops, or the name leaves its configuration.
    async fn cancelled(&self) {
        while self.context.role().is_candidate()
            && self.context.acme.state.lock().is_managed(self.id)
        {
            tokio::time::sleep(CANCEL_INTERVAL).await;
        }
    }

    /// Announces to all peers that this node is about to run the task, and merges their versions of
    /// the record. Returns `None` if a peer is running the task, is still backing off, or has its
    /// turn first.
    async fn claim(&self) -> Option<Claim> {
        let acme = &self.context.acme;
        let mut candidates = Vec::new();
        let mut is_taken = false;
        let behind_ms = time::unix_ms().saturating_sub(CLOCK_TOLERANCE_MS);
        // The longest remaining backoff among the peers whose clocks are behind.
        let mut slower_backoff_ms = None;
        for (peer, response) in self.context.broadcast(&Request::Claim(self.id)).await {
            let Response::Claim { is_candidate, is_running, record, now_ms, backoff_ms, used_ms } =
                response
            else {
                continue;
            };
            acme.merge(record.map(|record| *record));
            acme.record_peer_use(self.id, used_ms);
            if is_candidate {
                candidates.push(peer);
            }
            is_taken |= is_running;
            if now_ms < behind_ms {
                slower_backoff_ms = slower_backoff_ms.max(Some(backoff_ms));
            }
        }
        let (local, _) = self.context.members();
        let mut state = acme.state.lock();
        if is_taken {
            state.turns.restart(self.id);
            return None;
        }
        // The backoff may have ended here only because the local clock is ahead.
        if self.queue != Queue::Cleanup
            && let Some(backoff_ms) = slower_backoff_ms
            && backoff_ms > 0
        {
            state.pause(self.id, backoff_ms.min(MAX_PEER_PAUSE_MS));
            return None;
        }
        let entry = state.replica.get(self.id)?;
        let ahead = candidates.iter().filter(|peer| entry.rank(**peer) > entry.rank(local)).count();
        // Each higher-ranked candidate gets one turn before this node may start.
        if ahead > state.turns.passed(self.id, time::now()) {
            return None;
        }
        let is_disputed = ahead > 0 || slower_backoff_ms.is_some();
        Some(Claim { entry: entry.clone(), is_disputed })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.context.acme.state.lock();
        state.running.remove(&self.id);
        state.pause(self.id, rand::rng().random_range(PAUSE_MS));
    }
}
