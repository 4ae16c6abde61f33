//! Sets of requests that are described like routes, but do not compete with routes for a request.
//!
//! A request belongs to a set if any [reading](super::alternatives) of it does.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{
    Alternative, Alternatives, HostPattern, MatchPlan, Reading, RoutedRequest, Router, RouterError,
};
use crate::message::RequestHead;

/// The requests that match one of several plans, and none of the exceptions.
pub struct RequestSet {
    router: Router,
    alternatives: Alternatives,
    exceptions: Router,
    /// The hosts of the plans. `None` stands for every host.
    hosts: Vec<Option<HostPattern>>,
    /// Another set that the requests must belong to.
    scope: Option<Box<RequestSet>>,
}

/// A list of sets that is indexed by host, so that the sets of other sites cost a request nothing.
pub struct RequestSets {
    sets: Vec<RequestSet>,
    by_host: Router,
    other_hosts: Alternatives,
}

impl RequestSet {
    /// Compiles the set.
    ///
    /// # Errors
    /// There are too many regular expressions.
    pub fn new(plans: Vec<MatchPlan>, exceptions: Vec<MatchPlan>) -> Result<Self, RouterError> {
        let hosts = plans.iter().map(|plan| plan.host.clone()).collect();
        let [plans, exceptions] =
            [plans, exceptions].map(|plans| Vec::from_iter(plans.into_iter().enumerate()));
        Ok(RequestSet {
            alternatives: Alternatives::with_conditions_of(&plans, &exceptions),
            router: Router::from_indexed(plans)?,
            exceptions: Router::from_indexed(exceptions)?,
            hosts,
            scope: None,
        })
    }

    /// Restricts the set to the requests of `scope`.
    pub fn within(self, scope: RequestSet) -> Self {
        RequestSet { scope: Some(Box::new(scope)), ..self }
    }

    /// Whether the set contains the request as the router reads it. `path` is normalized.
    pub fn contains(&self, head: &RequestHead<'_>, path: &str, client: &IpAddr) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.contains(head, path, client))
            && self.matches(head, path, client)
    }

    /// Whether the set contains a reading of `request` that `is_relevant`. Returns `None` if that is
    /// unknown, because the readings cannot be listed.
    pub fn contains_reading(
        &self,
        request: &RoutedRequest<'_>,
        is_relevant: &mut dyn FnMut(&Reading<'_>) -> bool,
    ) -> Option<bool> {
        if let Some(scope) = &self.scope
            && !scope.contains_reading(request, is_relevant)?
        {
            return Some(false);
        }
        let (head, path, client) = (request.head, request.normalized_path, &request.origin.client);
        if self.matches(head, path, client)
            && is_relevant(&Reading { head, path, alternative: Alternative::Route(0) })
        {
            return Some(true);
        }
        let mut is_found = false;
        let visited = self.alternatives.visit(&self.router, request, &mut |reading| {
            is_found = is_found
                || reading.alternative.index().is_some()
                    && !self.is_exception(reading, request)
                    && is_relevant(reading);
        });
        if is_found { Some(true) } else { visited.map(|()| false) }
    }

    fn matches(&self, head: &RequestHead<'_>, path: &str, client: &IpAddr) -> bool {
        self.router.find_from(head, path, client).is_some()
            && self.exceptions.find_from(head, path, client).is_none()
    }

    fn is_exception(&self, reading: &Reading<'_>, request: &RoutedRequest<'_>) -> bool {
        let matches = |path| self.exceptions.select(reading.head, path, &request.origin.client);
        // A reading that ignores case has a lowercase path, whereas an exception may name `/Docs`.
        let sent = self.router.matching.comparable(request.normalized_path);
        matches(reading.path).is_some()
            || sent.eq_ignore_ascii_case(reading.path) && matches(&sent).is_some()
    }
}

impl RequestSets {
    /// Indexes `sets`. Lookups return indexes into that list.
    pub fn new(sets: Vec<RequestSet>) -> Self {
        let mut plans = Vec::new();
        for (index, set) in sets.iter().enumerate() {
            let mut hosts = set.scope.as_deref().unwrap_or(set).hosts.clone();
            // The plans of one host follow each other.
            hosts.dedup();
            let for_host = |host| (index, MatchPlan { host, ..MatchPlan::default() });
            plans.extend(hosts.into_iter().map(for_host));
        }
        let has_hosts = plans.iter().any(|(_, plan)| plan.host.is_some());
        let other_hosts = Alternatives::new(&plans, has_hosts);
        let by_host = Router::from_indexed(plans).expect("the plans have no regular expression");
        RequestSets { sets, by_host, other_hosts }
    }

    /// The first set that contains the request, as the router reads it, with each of the normalized
    /// `paths`.
    pub fn first(
        &self,
        head: &RequestHead<'_>,
        paths: &[impl AsRef<str>],
        client: &IpAddr,
    ) -> Option<usize> {
        let candidates = RefCell::default();
        self.add_candidates(head, &candidates);
        let mut candidates = candidates.into_inner().into_iter();
        candidates.find(|index| {
            paths.iter().all(|path| self.sets[*index].contains(head, path.as_ref(), client))
        })
    }

    /// Adds each set that contains a relevant reading of `request` to `found`. Returns `false` if sets
    /// may be missing, because the readings cannot be listed.
    pub fn find_all(
        &self,
        request: &RoutedRequest<'_>,
        is_relevant: &mut dyn FnMut(&RequestSet, &Reading<'_>) -> bool,
        found: &mut BTreeSet<usize>,
    ) -> bool {
        let candidates = RefCell::default();
        self.add_candidates(request.head, &candidates);
        let visited = self.other_hosts.visit(&self.by_host, request, &mut |reading| {
            if reading.head.host != request.head.host {
                self.add_candidates(reading.head, &candidates);
            }
        });
        let mut is_complete = visited.is_some();
        for index in candidates.into_inner() {
            let set = &self.sets[index];
            match set.contains_reading(request, &mut |reading| is_relevant(set, reading)) {
                Some(true) => _ = found.insert(index),
                Some(false) => {}
                None => is_complete = false,
            }
        }
        is_complete
    }

    /// Adds the sets that apply to the host of `head`.
    fn add_candidates(&self, head: &RequestHead<'_>, candidates: &RefCell<BTreeSet<usize>>) {
        // The router tries every matching plan if none is eligible.
        self.by_host.search(head, "/", None, |index| {
            candidates.borrow_mut().insert(index);
            false
        });
    }
}
