//! Surveys a worker's sessions in batches, so that other tasks run between batches and between the
//! woken sessions.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::task::Waker;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{AT_ONCE, CUT, ConnectionRegistry, Slots, Survey, VACANT};

/// Maximum number of sessions woken per round.
const MOST_WOKEN: usize = 1024;

/// One batch of sessions being queried.
#[derive(Debug)]
pub(super) struct Round {
    survey: Arc<Survey>,
    /// The first slot of the batch.
    first: usize,
    /// For each slot from `first` on, whether its report is outstanding.
    open: Vec<bool>,
    left: usize,
    /// Dropped with the round when all sessions have reported.
    _done: oneshot::Sender<()>,
}

impl ConnectionRegistry {
    /// Queries all open sessions that may match. Returns how many were not reached by `deadline`.
    pub(in crate::proxy) async fn ask(&self, survey: &Arc<Survey>, deadline: Instant) -> u64 {
        let Ok(_turn) = timeout_at(deadline, self.turn.lock()).await else {
            return self.slots.lock().matching(survey, 0);
        };
        let _over = CloseRound(self);
        let mut from = 0;
        while let Some(Woken { until, wakers, answered }) = self.open_round(survey, from) {
            if !wakers.is_empty() {
                self.next_generation();
            }
            wakers.into_iter().for_each(Waker::wake);
            // The sender is dropped rather than used.
            if timeout_at(deadline, answered).await.is_err() {
                let slots = self.slots.lock();
                let open = slots.round.as_ref().map_or(0, |round| round.left as u64);
                return open + slots.matching(survey, until);
            }
            from = until;
        }
        0
    }

    /// Starts a round with the sessions from slot `from` on. Returns `None` if there are no more.
    fn open_round(&self, survey: &Arc<Survey>, from: usize) -> Option<Woken> {
        let mut slots = self.slots.lock();
        let last = slots.sessions.len().min(from + AT_ONCE);
        if from >= last {
            return None;
        }
        let (mut open, mut wakers) = (Vec::new(), Vec::new());
        for slot in from..last {
            // A session without a waker has only just started.
            let waker = slots.sessions[slot].waker.as_ref();
            let waker = waker.filter(|_| slots.may_match(survey, slot));
            open.push(waker.is_some());
            wakers.extend(waker.cloned());
            if wakers.len() == MOST_WOKEN {
                break;
            }
        }
        let (until, left) = (from + open.len(), wakers.len());
        let (done, answered) = oneshot::channel();
        if left > 0 {
            let survey = Arc::clone(survey);
            slots.round = Some(Round { survey, first: from, open, left, _done: done });
        }
        Some(Woken { until, wakers, answered })
    }
}

/// The sessions of a round, to be woken.
struct Woken {
    /// The slot after the last one in the round.
    until: usize,
    wakers: Vec<Waker>,
    /// Resolves when all sessions have reported.
    answered: oneshot::Receiver<()>,
}

impl Slots {
    /// Counts the sessions from slot `from` on that may match.
    fn matching(&self, survey: &Survey, from: usize) -> u64 {
        (from..self.sessions.len()).filter(|slot| self.may_match(survey, *slot)).count() as u64
    }

    fn may_match(&self, survey: &Survey, slot: usize) -> bool {
        let client = self.sessions[slot].client;
        client != CUT
            && client != VACANT
            && survey.may_match(slot as u32, Ipv6Addr::from(client).into())
    }

    /// The survey that the session in `slot` still has to report to.
    pub(super) fn asked(&self, slot: u32) -> Option<Arc<Survey>> {
        let round = self.round.as_ref()?;
        let open = round.open.get((slot as usize).checked_sub(round.first)?)?;
        open.then(|| Arc::clone(&round.survey))
    }

    /// Records that the session in `slot` has reported to `survey`, or has ended if that is `None`.
    pub(super) fn answered(&mut self, slot: u32, survey: Option<&Arc<Survey>>) {
        let Some(round) = &mut self.round else { return };
        // The report may be a late one for an abandoned survey.
        if survey.is_some_and(|survey| !Arc::ptr_eq(survey, &round.survey)) {
            return;
        }
        let open = (slot as usize).checked_sub(round.first).and_then(|at| round.open.get_mut(at));
        if open.is_some_and(std::mem::take) {
            round.left -= 1;
            if round.left == 0 {
                self.round = None;
            }
        }
    }
}

/// Ends the round if the survey is cancelled before all sessions have reported.
struct CloseRound<'a>(&'a ConnectionRegistry);

impl Drop for CloseRound<'_> {
    fn drop(&mut self) {
        self.0.slots.lock().round = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::net::IpAddr;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::{Context, Poll};
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::task::JoinHandle;

    use super::super::CloseReason;
    use super::*;
    use crate::proxy::live_connection::LiveConnection;
    use crate::proxy::survey::{ConnectionFilter, ConnectionOrder, SurveyAim};

    fn ip(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from(0x0a00_0000 + number).into()
    }

    /// A session of `client` that counts its polls.
    fn session(
        registry: &Arc<ConnectionRegistry>,
        client: IpAddr,
        looks: &Arc<AtomicUsize>,
    ) -> JoinHandle<CloseReason> {
        let (registry, looks) = (Arc::clone(registry), Arc::clone(looks));
        tokio::spawn(async move {
            let mut handle = registry.enter(client);
            let slot = handle.index();
            let telling = poll_fn(|_| {
                looks.fetch_add(1, Relaxed);
                if registry.is_asking() {
                    registry.tell(|told| *told = Some(LiveConnection::sample(slot, client)));
                }
                Poll::<()>::Pending
            });
            handle.unless_closed(pin!(telling)).await.unwrap_err()
        })
    }

    fn list(client: &str) -> Arc<Survey> {
        let client = Some(client.parse().unwrap());
        let filter = ConnectionFilter { client, ..Default::default() };
        Arc::new(Survey::new(filter, SurveyAim::List(ConnectionOrder::Bytes, 10)))
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[tokio::test]
    async fn each_of_many_is_looked_at_once_and_who_has_other_things_to_do_never_waits_for_all() {
        const MANY: u32 = 100_000;
        let (registry, looks) = (Arc::new(ConnectionRegistry::default()), Arc::default());
        let sessions: Vec<_> =
            (0..MANY).map(|number| session(&registry, ip(number), &looks)).collect();
        while looks.load(Relaxed) < MANY as usize {
            tokio::task::yield_now().await;
        }
        looks.store(0, Relaxed);

        // Another connection on the worker that is always runnable.
        let longest = Arc::new(AtomicUsize::new(0));
        let busy = tokio::spawn({
            let (looks, longest) = (Arc::clone(&looks), Arc::clone(&longest));
            async move {
                loop {
                    let before = looks.load(Relaxed);
                    tokio::task::yield_now().await;
                    longest.fetch_max(looks.load(Relaxed).saturating_sub(before), Relaxed);
                }
            }
        });
        let survey = list("10.0.0.0/8");
        assert_eq!(registry.ask(&survey, soon()).await, 0);
        let found = survey.finish(0);
        assert_eq!((found.matched, found.connections.len()), (MANY.into(), 10));
        assert_eq!(looks.swap(0, Relaxed), MANY as usize, "looked at more than once");
        assert!((1..2 * MOST_WOKEN).contains(&longest.load(Relaxed)), "{longest:?}");

        // Filtering by client wakes only that client's sessions.
        let survey = list("10.0.0.7/32");
        registry.ask(&survey, soon()).await;
        assert_eq!((survey.finish(0).matched, looks.load(Relaxed)), (1, 1));
        busy.abort();
        sessions.iter().for_each(JoinHandle::abort);
    }

    #[tokio::test]
    async fn who_is_to_end_does_and_the_others_live_on() {
        let (registry, looks) = (Arc::new(ConnectionRegistry::default()), Arc::default());
        let sessions: Vec<_> =
            (0..40).map(|number| session(&registry, ip(number % 4), &looks)).collect();
        tokio::task::yield_now().await;
        let filter = ConnectionFilter { client: Some(ip(1).into()), ..Default::default() };
        let survey = Arc::new(Survey::new(filter, SurveyAim::Kill));
        assert_eq!(registry.ask(&survey, soon()).await, 0);
        assert_eq!(survey.finish(0).matched, 10);
        for (number, session) in sessions.into_iter().enumerate() {
            match number % 4 {
                1 => assert_eq!(session.await.unwrap(), CloseReason::Kill),
                _ => assert!(!session.is_finished()),
            }
        }
    }

    #[tokio::test]
    async fn a_session_that_panics_while_it_is_asked_keeps_nobody_else_telling() {
        let registry = Arc::new(ConnectionRegistry::default());
        let session = tokio::spawn({
            let registry = Arc::clone(&registry);
            async move {
                let faulty = poll_fn(|_| {
                    assert!(!registry.is_asking(), "a fault in what it tells");
                    Poll::<()>::Pending
                });
                registry.enter(ip(1)).unless_closed(pin!(faulty)).await
            }
        });
        tokio::task::yield_now().await;
        registry.ask(&list("10.0.0.0/8"), soon()).await;
        assert!(session.await.unwrap_err().is_panic());
        assert!(!registry.is_asking());
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_has_no_time_is_not_waited_for_for_ever_and_may_be_asked_again() {
        let registry = Arc::new(ConnectionRegistry::default());
        let mut handles = [registry.enter(ip(1)), registry.enter(ip(2))];
        let mut nobody = Context::from_waker(Waker::noop());
        let mut first = pin!(pending::<()>());
        let mut second = pin!(pending::<()>());
        let [one, two] = &mut handles;
        let mut one = Box::pin(one.unless_closed(first.as_mut()));
        let mut two = Box::pin(two.unless_closed(second.as_mut()));
        assert!(
            one.poll_unpin(&mut nobody).is_pending() && two.poll_unpin(&mut nobody).is_pending()
        );

        let later = Instant::now() + Duration::from_secs(1);
        assert_eq!(registry.ask(&list("10.0.0.0/8"), later).await, 2);
        assert_eq!(registry.ask(&list("10.0.0.2/32"), later).await, 1);

        // One session is polled but reports nothing, and the other ends.
        let survey = list("10.0.0.0/8");
        let mut asking = Box::pin(registry.ask(&survey, soon()));
        assert!(asking.as_mut().now_or_never().is_none());
        assert!(one.poll_unpin(&mut nobody).is_pending());
        assert!(asking.as_mut().now_or_never().is_none());
        drop((one, two));
        drop(handles);
        assert_eq!(asking.await, 0);
        let found = survey.finish(0);
        assert_eq!((found.matched, found.unasked), (0, 1));
    }
}
