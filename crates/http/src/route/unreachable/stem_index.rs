//! Finds the routes whose paths may overlap, without comparing all pairs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Unbounded};

use crate::route::{HostPattern, MatchPlan};

/// Routes by host and by the stem of their paths. Two routes can match the same path only if one stem
/// starts with the other.
#[derive(Default)]
pub(super) struct StemIndex(HashMap<Option<HostPattern>, BTreeMap<String, BTreeSet<usize>>>);

impl StemIndex {
    pub(super) fn new(
        plans: &[MatchPlan],
        stems: &[String],
        is_included: impl Fn(usize) -> bool,
    ) -> Self {
        let mut index = StemIndex::default();
        for route in (0..plans.len()).filter(|route| is_included(*route)) {
            let by_stem = index.0.entry(plans[route].host.clone()).or_default();
            by_stem.entry(stems[route].clone()).or_default().insert(route);
        }
        index
    }

    /// The routes of `host` whose stem is a prefix of `path`.
    pub(super) fn above<'a>(
        &'a self,
        host: &Option<HostPattern>,
        path: &'a str,
    ) -> impl Iterator<Item = usize> {
        self.0.get(host).into_iter().flat_map(move |by_stem| {
            (1..=path.len()).filter_map(move |end| by_stem.get(path.get(..end)?)).flatten().copied()
        })
    }

    /// The routes of `host` whose stem extends `stem`.
    pub(super) fn below(
        &self,
        host: &Option<HostPattern>,
        stem: &str,
    ) -> impl Iterator<Item = usize> {
        // In sorted order, the extensions of a stem directly follow it.
        let following = self
            .0
            .get(host)
            .into_iter()
            .flat_map(move |by_stem| by_stem.range::<str, _>((Excluded(stem), Unbounded)));
        following
            .take_while(move |(other, _)| other.starts_with(stem))
            .flat_map(|(_, routes)| routes.iter().copied())
    }

    pub(super) fn remove(&mut self, host: &Option<HostPattern>, stem: &str, route: usize) {
        if let Some(by_stem) = self.0.get_mut(host)
            && let Some(routes) = by_stem.get_mut(stem)
            && routes.remove(&route)
            && routes.is_empty()
        {
            by_stem.remove(stem);
        }
    }
}
