//! Limits the parts of a node's report that grow with the number of busy routes and backends.

use tidegate_cluster::calls::MAX_RESPONSE_SIZE;

/// Maximum scale of one node's report.
const MAX_SCALE: usize = 8;
/// The scale that all nodes share, because the querying node must parse all their reports.
const TOTAL_SCALE: usize = 32;

/// The size limits of a report. The querying node chooses them, so that all nodes omit the same data.
#[derive(Clone, Copy)]
pub(crate) struct ReportBudget {
    /// Multiplies the limits with which a report fits into one call.
    pub(super) scale: usize,
}

impl ReportBudget {
    /// The budget that a peer has requested.
    pub(crate) fn requested(scale: usize) -> Self {
        ReportBudget { scale: scale.clamp(1, MAX_SCALE) }
    }

    /// The budget of each node in a cluster of `node_count` nodes.
    pub(super) fn for_cluster(node_count: usize) -> Self {
        ReportBudget::requested(TOTAL_SCALE / node_count.max(1))
    }

    /// Size limit of the time series, which leaves room for the rest of a response.
    pub(super) fn series_bytes(self) -> usize {
        self.scale * (MAX_RESPONSE_SIZE / 4 * 3)
    }

    /// Size limit of the per-backend traffic, which is never requested together with the time series.
    pub(super) fn backend_bytes(self) -> usize {
        self.scale * (MAX_RESPONSE_SIZE / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_clusters_get_reports_larger_than_one_call() {
        let scales = [0, 3, 8, 100].map(|nodes| ReportBudget::for_cluster(nodes).scale);
        assert_eq!(scales, [8, 8, 4, 1]);
        let budget = ReportBudget::for_cluster(3);
        assert_eq!((budget.series_bytes(), budget.backend_bytes()), (6 << 20, 4 << 20));
    }

    #[test]
    fn smallest_report_fits_into_one_call() {
        assert!(ReportBudget::requested(0).series_bytes() < MAX_RESPONSE_SIZE);
    }
}
