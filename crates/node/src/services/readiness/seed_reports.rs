//! Decides from the reports of the seeds whether the cluster has the state that this node needs.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::peers::seeds::SeedList;

/// The state that a node lacks. Rules come first, because they determine whether it needs a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Rules,
    Credentials,
}

/// A seed's report on one [`Need`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Report {
    Silent,
    /// The seed is running, but rejects this node's gossip key or label.
    Rejected,
    Empty,
    HasState,
}

/// The combined reports of all seeds.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The seeds are not resolved yet.
    Pending,
    /// These seeds have state, so only receiving it ends the wait.
    HasState(Vec<String>),
    /// These seeds have not reported, and the others have no state.
    Silent(Vec<String>),
    /// Every seed has reported that it has no state.
    Empty,
}

#[derive(Debug, Default)]
pub(super) struct SeedReports {
    /// The subject of the reports. It is `None` until the seeds are resolved.
    need: Option<Need>,
    reports: BTreeMap<SocketAddr, Report>,
    unresolved: Vec<String>,
}

impl SeedReports {
    /// Replaces the seeds. A seed with state stays even if DNS drops it, but not if it is forgotten.
    pub(super) fn set_seeds(
        &mut self,
        need: Need,
        seeds: SeedList,
        is_forgotten: impl Fn(SocketAddr) -> bool,
    ) {
        if self.need.replace(need) != Some(need) {
            self.reports.clear();
        }
        self.reports
            .retain(|seed, report| *report == Report::HasState || seeds.addresses.contains(seed));
        for seed in seeds.addresses {
            self.reports.entry(seed).or_insert(Report::Silent);
        }
        self.reports.retain(|seed, _| !is_forgotten(*seed));
        self.unresolved = seeds.unresolved;
    }

    /// Records a report. A seed cannot withdraw a report on its state, but a rejection lasts only
    /// until the next query.
    pub(super) fn record(&mut self, seed: SocketAddr, report: Report) {
        if let Some(known) = self.reports.get_mut(&seed) {
            *known = if *known == Report::Rejected { report } else { report.max(*known) };
        }
    }

    /// The seeds that have not reported on their state.
    pub(super) fn unreported_seeds(&self) -> Vec<SocketAddr> {
        [self.seeds_with(Report::Silent), self.seeds_with(Report::Rejected)].concat()
    }

    pub(super) fn names_with(&self, report: Report) -> Vec<String> {
        self.seeds_with(report).iter().map(ToString::to_string).collect()
    }

    fn seeds_with(&self, report: Report) -> Vec<SocketAddr> {
        let matching = self.reports.iter().filter(|(_, known)| **known == report);
        matching.map(|(seed, _)| *seed).collect()
    }

    pub(super) fn finding(&self, need: Need) -> Finding {
        if self.need != Some(need) {
            return Finding::Pending;
        }
        let holders = self.names_with(Report::HasState);
        if !holders.is_empty() {
            return Finding::HasState(holders);
        }
        let mut silent = Vec::from_iter(self.unreported_seeds().iter().map(ToString::to_string));
        silent.extend(self.unresolved.iter().cloned());
        if silent.is_empty() { Finding::Empty } else { Finding::Silent(silent) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 9090))
    }

    fn seeds(hosts: &[u8]) -> SeedList {
        SeedList { addresses: hosts.iter().copied().map(address).collect(), ..SeedList::default() }
    }

    fn reports(hosts: &[u8]) -> SeedReports {
        let mut reports = SeedReports::default();
        reports.set_seeds(Need::Rules, seeds(hosts), |_| false);
        reports
    }

    #[test]
    fn every_seed_must_report_unless_it_is_forgotten() {
        let mut reports = reports(&[1, 2, 3]);
        reports.record(address(1), Report::Empty);
        reports.record(address(2), Report::Empty);
        assert_eq!(reports.finding(Need::Rules), Finding::Silent(vec![address(3).to_string()]));
        reports.set_seeds(Need::Rules, seeds(&[1, 2, 3]), |seed| seed == address(3));
        assert_eq!(reports.finding(Need::Rules), Finding::Empty);
    }

    #[test]
    fn reported_state_outlasts_silence_and_dns_changes() {
        let mut reports = reports(&[1, 2]);
        reports.record(address(1), Report::HasState);
        reports.record(address(1), Report::Silent);
        reports.record(address(2), Report::Empty);
        reports.set_seeds(Need::Rules, seeds(&[2]), |_| false);
        assert_eq!(reports.finding(Need::Rules), Finding::HasState(vec![address(1).to_string()]));
    }

    #[test]
    fn rejection_is_no_report_and_lasts_until_the_next_query() {
        let (mut reports, names) = (reports(&[1]), vec![address(1).to_string()]);
        reports.record(address(1), Report::Rejected);
        assert_eq!(reports.names_with(Report::Rejected), names);
        assert_eq!(reports.unreported_seeds(), [address(1)]);
        assert_eq!(reports.finding(Need::Rules), Finding::Silent(names));
        reports.record(address(1), Report::Silent);
        assert!(reports.names_with(Report::Rejected).is_empty());
    }

    #[test]
    fn failed_lookup_is_a_silent_seed() {
        let (mut reports, names) = (SeedReports::default(), vec!["lb.test:9090".to_owned()]);
        reports.set_seeds(
            Need::Rules,
            SeedList { unresolved: names.clone(), ..seeds(&[]) },
            |_| false,
        );
        assert_eq!(reports.finding(Need::Rules), Finding::Silent(names));
    }

    #[test]
    fn reports_on_rules_do_not_apply_to_credentials() {
        let mut reports = reports(&[1]);
        reports.record(address(1), Report::Empty);
        assert_eq!(reports.finding(Need::Credentials), Finding::Pending);
        reports.set_seeds(Need::Credentials, seeds(&[1]), |_| false);
        assert_eq!(reports.seeds_with(Report::Silent), [address(1)]);
    }
}
