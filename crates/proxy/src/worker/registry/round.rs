//! Surveys a worker's sessions in batches, so that other tasks run between batches and between the
//! woken sessions.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::task::Waker;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{CUT_MARKER, ConnectionRegistry, MAX_SCAN_SLOTS, Slots, Survey, VACANT_MARKER};

/// Maximum number of sessions woken per round.
const MAX_WAKEUPS_PER_ROUND: usize = 1024;

/// One batch of sessions being queried.
#[derive(Debug)]
pub(super) struct Round {
    survey: Arc<Survey>,
    /// The first slot of the batch.
    first_slot: usize,
    /// For each slot from `first_slot` on, whether its report is outstanding.
    pending: Vec<bool>,
    pending_count: usize,
    /// Dropped with the round when all sessions have reported.
    _done: oneshot::Sender<()>,
}

impl ConnectionRegistry {
    /// Runs `survey`, a request to list or kill connections: wakes the sessions that may match in
    /// batches, and waits for their reports. Returns how many were not reached by `deadline`.
    pub(crate) async fn run_survey(&self, survey: &Arc<Survey>, deadline: Instant) -> u64 {
        let Ok(_survey_guard) = timeout_at(deadline, self.survey_lock.lock()).await else {
            return self.slots.lock().count_candidates(survey, 0);
        };
        let _round_guard = RoundGuard(self);
        let mut start = 0;
        while let Some(RoundWakeups { next_slot, wakers, completed }) =
            self.start_round(survey, start)
        {
            wakers.into_iter().for_each(Waker::wake);
            // The sender is dropped rather than used.
            if timeout_at(deadline, completed).await.is_err() {
                let slots = self.slots.lock();
                let pending = slots.round.as_ref().map_or(0, |round| round.pending_count as u64);
                return pending + slots.count_candidates(survey, next_slot);
            }
            start = next_slot;
        }
        0
    }

    /// Selects the next batch of sessions that must report to `survey`, from slot `start` on, and
    /// returns their wakers. Returns `None` if no slots are left.
    fn start_round(&self, survey: &Arc<Survey>, start: usize) -> Option<RoundWakeups> {
        let mut slots = self.slots.lock();
        let end = slots.sessions.len().min(start + MAX_SCAN_SLOTS);
        if start >= end {
            return None;
        }
        let (mut pending, mut wakers) = (Vec::new(), Vec::new());
        for slot in start..end {
            // A session without a waker has only just started.
            if let Some(waker) = &slots.sessions[slot].waker
                && slots.may_match(survey, slot)
            {
                pending.push(true);
                wakers.push(waker.clone());
            } else {
                pending.push(false);
            }
            if wakers.len() == MAX_WAKEUPS_PER_ROUND {
                break;
            }
        }
        let (next_slot, pending_count) = (start + pending.len(), wakers.len());
        let (done, completed) = oneshot::channel();
        if pending_count > 0 {
            let survey = Arc::clone(survey);
            slots.round =
                Some(Round { survey, first_slot: start, pending, pending_count, _done: done });
            self.advance_generation();
        }
        Some(RoundWakeups { next_slot, wakers, completed })
    }
}

/// The sessions of a round, to be woken.
struct RoundWakeups {
    /// The slot after the last one in the round.
    next_slot: usize,
    wakers: Vec<Waker>,
    /// Resolves when all sessions have reported.
    completed: oneshot::Receiver<()>,
}

impl Slots {
    /// Counts the sessions from slot `start` on that may match.
    fn count_candidates(&self, survey: &Survey, start: usize) -> u64 {
        (start..self.sessions.len()).filter(|slot| self.may_match(survey, *slot)).count() as u64
    }

    /// Whether `slot` has an open session whose index and client address fit the filter of `survey`.
    fn may_match(&self, survey: &Survey, slot: usize) -> bool {
        let client = self.sessions[slot].client;
        client != CUT_MARKER
            && client != VACANT_MARKER
            && survey.may_match(slot as u32, Ipv6Addr::from(client).into())
    }

    /// The list or kill request that is still waiting for the state of the session in `slot`, if any.
    pub(super) fn pending_survey(&self, slot: u32) -> Option<Arc<Survey>> {
        let round = self.round.as_ref()?;
        let is_pending = round.pending.get((slot as usize).checked_sub(round.first_slot)?)?;
        is_pending.then(|| Arc::clone(&round.survey))
    }

    /// Records that the session in `slot` has reported to `survey`, or has ended if that is `None`.
    /// After the last session of the batch, the round is dropped, which wakes `run_survey`.
    pub(super) fn mark_reported(&mut self, slot: u32, survey: Option<&Arc<Survey>>) {
        let Some(round) = &mut self.round else { return };
        // The report may be a late one for an abandoned survey.
        if survey.is_some_and(|survey| !Arc::ptr_eq(survey, &round.survey)) {
            return;
        }
        let is_pending = (slot as usize)
            .checked_sub(round.first_slot)
            .and_then(|offset| round.pending.get_mut(offset));
        if is_pending.is_some_and(std::mem::take) {
            round.pending_count -= 1;
            if round.pending_count == 0 {
                self.round = None;
            }
        }
    }
}

/// Ends the round if the survey is cancelled before all sessions have reported.
struct RoundGuard<'a>(&'a ConnectionRegistry);

impl Drop for RoundGuard<'_> {
    fn drop(&mut self) {
        self.0.slots.lock().round = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::net::IpAddr;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::task::JoinHandle;

    use super::super::CloseReason;
    use super::*;
    use crate::survey::live_connection::LiveConnection;
    use crate::survey::{ConnectionFilter, ConnectionOrder, SurveyAim};

    fn ip(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from(0x0a00_0000 + number).into()
    }

    /// Spawns a session of `client` that counts its polls.
    fn spawn_session(
        registry: &Arc<ConnectionRegistry>,
        client: IpAddr,
        polls: &Arc<AtomicUsize>,
    ) -> JoinHandle<CloseReason> {
        let (registry, polls) = (Arc::clone(registry), Arc::clone(polls));
        tokio::spawn(async move {
            let mut handle = registry.register(client);
            let slot = handle.index();
            let reporting = poll_fn(|_| {
                polls.fetch_add(1, Relaxed);
                if registry.is_report_requested() {
                    registry.update_report(|report| {
                        *report = Some(LiveConnection::sample(slot, client))
                    });
                }
                Poll::<()>::Pending
            });
            handle.run_until_closed(pin!(reporting)).await.unwrap_err()
        })
    }

    fn list_survey(client: &str) -> Arc<Survey> {
        let client = Some(client.parse().unwrap());
        let filter = ConnectionFilter { client, ..Default::default() };
        Arc::new(Survey::new(filter, SurveyAim::List(ConnectionOrder::Bytes, 10)))
    }

    fn generous_deadline() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    /// Listing 100,000 connections polls each one exactly once, in batches between which another task
    /// gets to run.
    #[tokio::test]
    async fn survey_polls_each_session_once_without_starving_other_tasks() {
        const SESSION_COUNT: u32 = 100_000;
        let (registry, polls) = (Arc::new(ConnectionRegistry::default()), Arc::default());
        let sessions: Vec<_> =
            (0..SESSION_COUNT).map(|number| spawn_session(&registry, ip(number), &polls)).collect();
        while polls.load(Relaxed) < SESSION_COUNT as usize {
            tokio::task::yield_now().await;
        }
        polls.store(0, Relaxed);

        // Another connection on the worker that is always runnable.
        let max_polls_between_yields = Arc::new(AtomicUsize::new(0));
        let busy_task = tokio::spawn({
            let (polls, max_polls_between_yields) =
                (Arc::clone(&polls), Arc::clone(&max_polls_between_yields));
            async move {
                loop {
                    let polls_before = polls.load(Relaxed);
                    tokio::task::yield_now().await;
                    max_polls_between_yields
                        .fetch_max(polls.load(Relaxed).saturating_sub(polls_before), Relaxed);
                }
            }
        });
        let survey = list_survey("10.0.0.0/8");
        assert_eq!(registry.run_survey(&survey, generous_deadline()).await, 0);
        let result = survey.finish(0);
        assert_eq!((result.matched, result.connections.len()), (SESSION_COUNT.into(), 10));
        assert_eq!(
            polls.swap(0, Relaxed),
            SESSION_COUNT as usize,
            "a session was polled more than once"
        );
        assert!(
            (1..2 * MAX_WAKEUPS_PER_ROUND).contains(&max_polls_between_yields.load(Relaxed)),
            "{max_polls_between_yields:?}"
        );

        // Filtering by client wakes only that client's sessions.
        let survey = list_survey("10.0.0.7/32");
        registry.run_survey(&survey, generous_deadline()).await;
        assert_eq!((survey.finish(0).matched, polls.load(Relaxed)), (1, 1));
        busy_task.abort();
        sessions.iter().for_each(JoinHandle::abort);
    }

    #[tokio::test]
    async fn kill_survey_closes_only_matching_sessions() {
        let (registry, polls) = (Arc::new(ConnectionRegistry::default()), Arc::default());
        let sessions: Vec<_> =
            (0..40).map(|number| spawn_session(&registry, ip(number % 4), &polls)).collect();
        tokio::task::yield_now().await;
        let filter = ConnectionFilter { client: Some(ip(1).into()), ..Default::default() };
        let survey = Arc::new(Survey::new(filter, SurveyAim::Kill));
        assert_eq!(registry.run_survey(&survey, generous_deadline()).await, 0);
        assert_eq!(survey.finish(0).matched, 10);
        for (number, session) in sessions.into_iter().enumerate() {
            match number % 4 {
                1 => assert_eq!(session.await.unwrap(), CloseReason::Kill),
                _ => assert!(!session.is_finished()),
            }
        }
    }

    #[tokio::test]
    async fn panic_during_survey_clears_report_request() {
        let registry = Arc::new(ConnectionRegistry::default());
        let session = tokio::spawn({
            let registry = Arc::clone(&registry);
            async move {
                let panicking = poll_fn(|_| {
                    assert!(!registry.is_report_requested(), "simulated panic while reporting");
                    Poll::<()>::Pending
                });
                registry.register(ip(1)).run_until_closed(pin!(panicking)).await
            }
        });
        tokio::task::yield_now().await;
        registry.run_survey(&list_survey("10.0.0.0/8"), generous_deadline()).await;
        assert!(session.await.unwrap_err().is_panic());
        assert!(!registry.is_report_requested());
    }

    /// The sessions are polled only by hand, as on a stalled worker. Connection listings time out and
    /// count them as unreached, and a later listing still completes.
    #[tokio::test(start_paused = true)]
    async fn survey_of_stalled_worker_times_out_and_can_be_repeated() {
        let registry = Arc::new(ConnectionRegistry::default());
        let mut handles = [registry.register(ip(1)), registry.register(ip(2))];
        let mut noop_cx = Context::from_waker(Waker::noop());
        let mut first = pin!(pending::<()>());
        let mut second = pin!(pending::<()>());
        let [first_session, second_session] = &mut handles;
        let mut first_session = Box::pin(first_session.run_until_closed(first.as_mut()));
        let mut second_session = Box::pin(second_session.run_until_closed(second.as_mut()));
        assert!(
            first_session.poll_unpin(&mut noop_cx).is_pending()
                && second_session.poll_unpin(&mut noop_cx).is_pending()
        );

        let deadline = Instant::now() + Duration::from_secs(1);
        assert_eq!(registry.run_survey(&list_survey("10.0.0.0/8"), deadline).await, 2);
        assert_eq!(registry.run_survey(&list_survey("10.0.0.2/32"), deadline).await, 1);

        // One session is polled but reports nothing, and the other ends.
        let survey = list_survey("10.0.0.0/8");
        let mut running_survey = Box::pin(registry.run_survey(&survey, generous_deadline()));
        assert!(running_survey.as_mut().now_or_never().is_none());
        assert!(first_session.poll_unpin(&mut noop_cx).is_pending());
        assert!(running_survey.as_mut().now_or_never().is_none());
        drop((first_session, second_session));
        drop(handles);
        assert_eq!(running_survey.await, 0);
        let result = survey.finish(0);
        assert_eq!((result.matched, result.unasked), (0, 1));
    }
}
