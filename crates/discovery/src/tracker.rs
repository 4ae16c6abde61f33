//! Decides which list of instances a service uses.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_proxy::upstream::{Instance, ServiceState};

use crate::hosts::HostAddresses;
use crate::listing::{Ignored, Listing};
use crate::watch_health::WatchHealth;

/// How long a saved list waits for the first response. Its addresses may have been reassigned, so
/// the first response replaces it, even if that response is empty.
const FALLBACK_DELAY: Duration = Duration::from_millis(500);

/// A list and the time at which the API last confirmed it.
#[derive(Clone)]
pub(crate) struct KnownList {
    pub(crate) instances: Arc<[Instance]>,
    /// Set only in a saved list. A running feed owns the addresses of its hostnames.
    pub(crate) hosts: HostAddresses,
    pub(crate) added: Instant,
    /// A saved list can be older than the monotonic clock.
    pub(crate) age_when_added: Duration,
}

impl KnownList {
    fn new(instances: Arc<[Instance]>, now: Instant) -> KnownList {
        KnownList {
            instances,
            hosts: HostAddresses::new(),
            added: now,
            age_when_added: Duration::ZERO,
        }
    }

    pub(crate) fn has_usable_instance(&self) -> bool {
        self.instances.iter().any(|instance| !instance.draining && instance.weight > 0)
    }

    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.age_when_added + (now - self.added)
    }
}

/// The state of one service.
pub(crate) struct Tracker {
    pub(crate) empty_grace: Duration,
    pub(crate) list: Option<KnownList>,
    pub(crate) ignored: Ignored,
    pub(crate) watch: WatchHealth,
    /// See [`ServiceState::failed`].
    failed: Arc<BTreeSet<SocketAddr>>,
    /// A saved list that is not in use yet.
    fallback: Option<KnownList>,
    /// Whether `empty_grace` applies. It covers only a list that the running node got from the API.
    is_protected: bool,
    /// The port of the most recent instances, which persists while the list is empty.
    last_port: Option<u16>,
    started: Instant,
    latest: Latest,
    /// Why the service cannot be listed.
    failure: Option<String>,
}

/// The latest result from the API.
enum Latest {
    Pending,
    /// A saved or inherited list is in use, because the first result is late.
    Overdue,
    Accepted,
    /// The response is entirely empty, and the previous list is in its grace period.
    EmptySince(Instant),
    /// The configuration does not fit the response. The list has the instances that still do.
    Unusable(String),
}

/// The step at which discovery fails.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Stage {
    List,
    Instances,
    Watch,
}

/// Whether the API lists an address. For several services, the greatest value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// The current list lacks the address.
    Unlisted,
    /// There is no current list.
    Unknown,
    /// The instance may be unready or terminating.
    Listed,
}

impl Tracker {
    pub(crate) fn new(fallback: Option<KnownList>, empty_grace: Duration, now: Instant) -> Tracker {
        let (latest, ignored) = (Latest::Pending, Ignored::default());
        Tracker {
            empty_grace,
            list: None,
            ignored,
            watch: WatchHealth::Unverified,
            failed: Arc::default(),
            fallback,
            is_protected: false,
            last_port: None,
            started: now,
            latest,
            failure: None,
        }
    }

    /// Makes `empty_grace` apply from the start, because the previous process of an upgrade may
    /// hand over a running list.
    pub(crate) fn expect_handover(&mut self) {
        self.is_protected = true;
    }

    /// Applies a response from the API. An error means that the response is unusable with this
    /// configuration, which empties the list. A failed request goes to `fail` instead.
    pub(crate) fn update(&mut self, result: Result<Listing, String>, now: Instant) {
        (self.last_port, self.fallback) = (self.last_port(), None);
        let listing = match result {
            Ok(listing) => listing,
            Err(error) => {
                self.clear(now);
                (self.ignored, self.failed) = Default::default();
                self.latest = Latest::Unusable(error);
                return;
            }
        };
        self.ignored = listing.ignored;
        let empty_since = match self.latest {
            // A grace period that ended during a failure starts again, because a restarted server
            // can be empty at first.
            Latest::EmptySince(since)
                if self.failure.is_none() || now - since < self.empty_grace =>
            {
                since
            }
            _ => now,
        };
        self.failed = listing.unhealthy.into();
        // An entirely empty response keeps the previous list in use during the grace period.
        if !listing.has_entries && self.is_protected && now - empty_since < self.empty_grace {
            self.latest = Latest::EmptySince(empty_since);
            return;
        }
        let list = KnownList::new(listing.instances.into(), now);
        self.is_protected = list.has_usable_instance() && !listing.is_terminating;
        self.list = Some(list);
        self.latest = listing.error.map_or(Latest::Accepted, Latest::Unusable);
    }

    /// Takes over the `state` that another process's tracker has published.
    pub(crate) fn adopt(&mut self, state: &ServiceState, now: Instant) {
        let Some(instances) = &state.instances else { return };
        let list = KnownList::new(Arc::clone(instances), now);
        self.is_protected = list.has_usable_instance();
        (self.list, self.failed) = (Some(list), Arc::clone(&state.failed));
        self.latest = if state.is_unlisted { Latest::EmptySince(now) } else { Latest::Accepted };
    }

    /// Applies `filter` to the current and the saved list.
    pub(crate) fn filter_lists(&mut self, filter: impl Fn(Listing) -> Listing) {
        for list in self.list.iter_mut().chain(&mut self.fallback) {
            let kept = filter(Listing { instances: list.instances.to_vec(), ..Listing::default() });
            if kept.ignored.count > 0 {
                list.instances = kept.instances.into();
                self.ignored.merge(&kept.ignored);
            }
        }
    }

    /// Records that a list request or a watch has completed. This clears the failure, and resets
    /// the list's age if the list reflects the latest response.
    pub(crate) fn confirm(&mut self, now: Instant) {
        self.failure = None;
        if let (Latest::Accepted | Latest::Unusable(_), Some(list)) = (&self.latest, &mut self.list)
        {
            (list.added, list.age_when_added) = (now, Duration::ZERO);
        }
    }

    /// Records a failed request. The current list stays in use, or else the saved one takes effect.
    pub(crate) fn fail(&mut self, error: String) {
        self.failure = Some(error);
        self.use_fallback();
    }

    /// When [`Tracker::tick`] has work to do. During a failure, only a new result can empty a list.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.latest {
            Latest::Pending if self.list_to_save().is_some() => Some(self.started + FALLBACK_DELAY),
            Latest::EmptySince(since) if self.error().is_none() => {
                since.checked_add(self.empty_grace)
            }
            _ => None,
        }
    }

    /// Acts once the deadline has passed: uses the saved list if the first response is late, or
    /// empties the list if its grace period has ended.
    pub(crate) fn tick(&mut self, now: Instant) {
        match self.latest {
            _ if self.deadline().is_none_or(|deadline| now < deadline) => {}
            Latest::Pending => {
                self.latest = Latest::Overdue;
                self.use_fallback();
            }
            _ => self.clear(now),
        }
    }

    /// Why the list does not follow the API.
    pub(crate) fn error(&self) -> Option<&str> {
        self.stage_and_error().map(|(_, error)| error)
    }

    pub(crate) fn stage_and_error(&self) -> Option<(Stage, &str)> {
        Some(match (&self.failure, &self.latest) {
            (Some(error), _) => (Stage::List, error.as_str()),
            (None, Latest::Overdue) => (Stage::List, "the API has not listed the service yet"),
            (None, Latest::Unusable(error)) => (Stage::Instances, error.as_str()),
            _ => (Stage::Watch, self.watch.error()?),
        })
    }

    /// The error, or else a warning about an empty result.
    pub(crate) fn problem(&self) -> Option<&str> {
        let is_empty = matches!(self.latest, Latest::EmptySince(_)) || self.is_empty();
        let warning = "the API lists no usable instances (check the name and the service's health)";
        self.error().or(is_empty.then_some(warning))
    }

    pub(crate) fn state(&self) -> ServiceState {
        let instances = self.list.as_ref().map(|list| Arc::clone(&list.instances));
        let failed = Arc::clone(&self.failed);
        let is_unlisted = matches!(self.latest, Latest::EmptySince(_));
        ServiceState { instances, failed, is_unlisted, error: self.problem().map(str::to_owned) }
    }

    /// Whether the API currently lists `address`, even as unhealthy. The result is `Unknown` while
    /// the API is failing or has not responded yet.
    pub(crate) fn presence(&self, address: SocketAddr) -> Presence {
        let instances = self.list.as_ref().map_or(&[][..], |list| &list.instances);
        let is_listed = self.failed.contains(&address)
            || instances.binary_search_by_key(&address, |instance| instance.address).is_ok();
        match self.latest {
            _ if self.failure.is_some() || !self.has_result() => Presence::Unknown,
            Latest::EmptySince(_) => Presence::Unlisted,
            _ if is_listed => Presence::Listed,
            // Without a port, the entries of the response have no addresses to compare.
            Latest::Unusable(_) if instances.is_empty() => Presence::Unknown,
            _ => Presence::Unlisted,
        }
    }

    /// The port to which the service's traffic last went.
    pub(crate) fn last_port(&self) -> Option<u16> {
        let first = self.list_to_save().and_then(|list| list.instances.first());
        first.map(|instance| instance.address.port()).or(self.last_port)
    }

    pub(crate) fn list_to_save(&self) -> Option<&KnownList> {
        self.list.as_ref().or(self.fallback.as_ref())
    }

    /// Whether an instance accepts new traffic. A list in its grace period does not count.
    pub(crate) fn has_usable_instance(&self) -> bool {
        !matches!(self.latest, Latest::EmptySince(_))
            && self.list_to_save().is_some_and(KnownList::has_usable_instance)
    }

    /// Whether the API has returned a result, even an empty or unusable one.
    pub(crate) fn has_result(&self) -> bool {
        !matches!(self.latest, Latest::Pending | Latest::Overdue)
    }

    fn is_empty(&self) -> bool {
        self.list.as_ref().is_some_and(|list| list.instances.is_empty())
    }

    fn clear(&mut self, now: Instant) {
        self.list = Some(KnownList::new(Arc::default(), now));
        (self.latest, self.is_protected) = (Latest::Accepted, false);
    }

    fn use_fallback(&mut self) {
        self.list = self.list.take().or(self.fallback.take());
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;
    use crate::watch_health::WatchOutcome;

    const GRACE: Duration = Duration::from_secs(30);

    fn one() -> Listing {
        Listing::of(&["192.0.2.1:80"])
    }

    fn count_at(tracker: &mut Tracker, now: Instant) -> Option<usize> {
        tracker.tick(now);
        tracker.state().instances.map(|instances| instances.len())
    }

    #[test]
    fn empty_result_applies_after_an_uninterrupted_grace_period() {
        let start = time::now();
        let mut tracker = Tracker::new(None, GRACE, start);
        tracker.update(Ok(Listing::default()), start);
        assert_eq!(count_at(&mut tracker, start), Some(0));
        tracker.update(Ok(one()), start);
        for now in [start + GRACE, start + GRACE * 3 / 2] {
            tracker.update(Ok(Listing::default()), now);
            assert_eq!(count_at(&mut tracker, now), Some(1));
        }
        assert!(tracker.problem().is_some() && tracker.error().is_none());
        assert_eq!(count_at(&mut tracker, start + GRACE * 2), Some(0));
        assert_eq!(tracker.deadline(), None);
    }

    #[test]
    fn grace_period_starts_again_only_if_it_ends_during_a_failure() {
        for (outage, end) in [(GRACE / 2, GRACE), (GRACE * 2, GRACE * 3)] {
            let start = time::now();
            let mut tracker = Tracker::new(None, GRACE, start);
            tracker.update(Ok(one()), start);
            tracker.update(Ok(Listing::default()), start);
            tracker.fail("down".to_owned());
            tracker.update(Ok(Listing::default()), start + outage);
            tracker.confirm(start + outage);
            assert_eq!(count_at(&mut tracker, start + outage), Some(1));
            assert_eq!(count_at(&mut tracker, start + end), Some(0));
        }
    }

    #[test]
    fn lists_apply_but_do_not_clear_a_watch_error() {
        let start = time::now();
        let mut tracker = Tracker::new(None, GRACE, start);
        tracker.watch.record(WatchOutcome::Failed("stalled".to_owned()));
        let empty = Listing::default;
        for (listing, now, count) in
            [(one(), start, 1), (empty(), start, 1), (empty(), start + GRACE, 0)]
        {
            tracker.update(Ok(listing), now);
            tracker.confirm(now);
            assert_eq!(count_at(&mut tracker, now + GRACE), Some(count));
            assert_eq!(tracker.error(), Some("cannot watch for changes: stalled"));
        }
    }

    #[test]
    fn late_first_result_is_an_error_with_a_saved_or_inherited_list() {
        let start = time::now();
        let list = Some(KnownList::new(one().instances.into(), start));
        let saved = Tracker::new(list.clone(), GRACE, start);
        let inherited = Tracker { list, ..Tracker::new(None, GRACE, start) };
        for mut tracker in [saved, inherited] {
            tracker.tick(start);
            assert_eq!(tracker.error(), None);
            assert_eq!(count_at(&mut tracker, start + FALLBACK_DELAY), Some(1));
            assert!(tracker.error().is_some() && tracker.deadline().is_none());
            tracker.update(Ok(one()), start + GRACE);
            assert_eq!(tracker.error(), None);
        }
    }

    #[test]
    fn failures_keep_the_list_and_let_it_age() {
        let (start, outage) = (time::now(), GRACE * 100);
        let mut tracker = Tracker::new(None, GRACE, start);
        tracker.update(Ok(one()), start);
        tracker.update(Ok(Listing::default()), start);
        tracker.fail("down".to_owned());
        assert_eq!(count_at(&mut tracker, start + outage), Some(1));
        assert_eq!(tracker.list.unwrap().age(start + outage), outage);
    }

    #[test]
    fn saved_list_applies_only_if_the_api_fails_or_is_slow() {
        let start = time::now();
        let saved = KnownList::new(one().instances.into(), start);
        let [mut slow, mut failed, mut unusable, mut empty] =
            [(); 4].map(|()| Tracker::new(Some(saved.clone()), GRACE, start));
        assert_eq!(count_at(&mut slow, start), None);
        assert_eq!(count_at(&mut slow, start + FALLBACK_DELAY), Some(1));
        failed.fail("down".to_owned());
        assert_eq!(count_at(&mut failed, start), Some(1));
        unusable.update(Err("no port".to_owned()), start);
        assert_eq!(count_at(&mut unusable, start), Some(0));
        for tracker in [&mut empty, &mut slow, &mut failed] {
            tracker.update(Ok(Listing::default()), start + FALLBACK_DELAY);
            assert_eq!(count_at(tracker, start + FALLBACK_DELAY), Some(0));
        }
    }

    #[test]
    fn grace_period_applies_only_to_an_unexpected_and_entirely_empty_response() {
        let empty = Listing::default;
        for (first, second, expected) in [
            (one(), Ok(empty()), 1),
            (one(), Ok(Listing { has_entries: true, ..empty() }), 0),
            (one(), Err("no port".to_owned()), 0),
            (Listing { is_terminating: true, ..one() }, Ok(empty()), 0),
        ] {
            let start = time::now();
            let mut tracker = Tracker::new(None, GRACE, start);
            tracker.update(Ok(first), start);
            tracker.fail("down".to_owned());
            tracker.update(second, start);
            assert_eq!(count_at(&mut tracker, start), Some(expected));
        }
    }
}
