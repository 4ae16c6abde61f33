//! Makes sure that no peer runs a task before this node starts it.

use rand::RngExt as _;

use super::context::Context;
use super::job::Job;
use crate::acme::message::{Request, Response};
use crate::acme::{Entry, Failure, FailureKind, RecordId, Task};
use crate::base::time;

/// The range of the pause between two tasks of one record. The randomness separates nodes whose
/// claims have collided.
const PAUSE_MS: std::ops::Range<u64> = 300..1000;

/// Marks a record as running on this node until it is dropped.
pub(super) struct Reservation {
    context: Context,
    id: RecordId,
}

impl Reservation {
    pub(super) fn new(context: &Context, id: RecordId) -> Reservation {
        context.acme.state.lock().running.insert(id);
        Reservation { context: context.clone(), id }
    }

    /// Runs the record's due task, unless a peer is responsible for it or has already done it.
    pub(super) async fn run(self) {
        self.context.acme.retry_read(self.id).await;
        let Some((task, entry)) = self.claim().await else { return };
        let Some(job) = Job::new(&self.context, &entry) else { return };
        let read_error = self.context.acme.state.lock().unreadable.get(&self.id).cloned();
        if let Some(error) = read_error.filter(|_| !entry.record.has_result()) {
            // The file may contain a valid certificate or account.
            return Box::pin(job.fail(&Failure::new(FailureKind::Local, error))).await;
        }
        let result = match task {
            Task::Register => Box::pin(job.register()).await,
            Task::Order => Box::pin(job.order()).await,
            Task::CheckRenewal => Box::pin(job.check_renewal()).await,
        };
        if let Err(failure) = result {
            Box::pin(job.fail(&failure)).await;
        }
    }

    /// Merges every peer's version of the record, and returns the task if it is still this node's.
    async fn claim(&self) -> Option<(Task, Entry)> {
        let (acme, mut candidates, mut is_taken) = (&self.context.acme, Vec::new(), false);
        for (peer, response) in self.context.broadcast(&Request::Claim(self.id)).await {
            let Response::Claim { is_candidate, is_running, record } = response else { continue };
            acme.merge(record.map(|record| *record));
            candidates.extend(is_candidate.then_some(peer));
            is_taken |= is_running;
        }
        let (local, now_ms) = (self.context.members().0, time::unix_ms());
        let state = acme.state.lock();
        let ((task, due_ms), entry) =
            (state.replica.next_task(self.id, now_ms)?, state.replica.get(self.id)?);
        let is_owner = candidates.iter().all(|peer| entry.score(*peer) <= entry.score(local));
        (is_owner && !is_taken && due_ms <= now_ms).then(|| (task, entry.clone()))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.context.acme.state.lock();
        state.running.remove(&self.id);
        let until_ms = state.paused.entry(self.id).or_default();
        *until_ms = (*until_ms).max(time::unix_ms() + rand::rng().random_range(PAUSE_MS));
    }
}
