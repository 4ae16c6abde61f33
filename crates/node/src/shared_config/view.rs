//! The status, history and metrics of shared configuration.

use std::sync::atomic::Ordering::Relaxed;

use tidegate_admin::api::shared_config::{
    ConfigHistory, RevisionInfo, RulesSource, SharedConfigStatus,
};
use tidegate_admin::humanize::natural_order;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::replication::{History, Revision};

use super::state::{ActiveRules, SharedConfig};

impl SharedConfig {
    /// The `shared_config` section of the status.
    pub(crate) fn status(&self) -> SharedConfigStatus {
        let (active, error) = (self.active.lock().clone(), self.error());
        let acceptor = self.acceptor.current();
        let voters = acceptor.decision.iter().flat_map(|decision| &decision.voters);
        let mut voters: Vec<_> = voters.map(|voter| voter.name.clone()).collect();
        voters.sort_by(|a, b| natural_order(a, b));
        let replica = self.replica.lock();
        let pending = replica.pending().map(|(revision, _)| revision);
        SharedConfigStatus {
            source: match active {
                ActiveRules::File => RulesSource::File,
                ActiveRules::Revision(..) => RulesSource::Shared,
                ActiveRules::Nothing => RulesSource::None,
            },
            revision: active.revision().map(|revision| revision.number),
            revision_id: active.revision().map(|revision| revision.id.to_string()),
            stored_revision: replica.head().map(|head| head.number),
            on_probation: pending.is_some() && pending == active.revision(),
            confirmed: replica.is_confirmed(),
            voters,
            error,
        }
    }

    /// Reports the metrics.
    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        let status = self.status();
        let help = "Number of the running shared configuration revision, or 0 if there is none.";
        out.gauge(
            "tidegate_shared_config_revision",
            help,
            &[],
            status.revision.unwrap_or(0) as f64,
        );
        let help = "1 if the node has compared its revision with the cluster since it started.";
        out.flag("tidegate_shared_config_confirmed", help, &[], status.confirmed);
        let help = "1 unless the node cannot store or activate the newest revision.";
        out.flag("tidegate_shared_config_ok", help, &[], status.error.is_none());
        let counters = &self.counters;
        let help =
            "Applies and rollbacks that this node coordinated, by result: committed or failed.";
        for (result, count) in [("committed", &counters.committed), ("failed", &counters.failed)] {
            let labels = &[("result", result)];
            out.counter("tidegate_shared_config_applies_total", help, labels, count.load(Relaxed));
        }
        let help = "Uncommitted revisions that this node activated and then rolled back.";
        out.counter(
            "tidegate_shared_config_rollbacks_total",
            help,
            &[],
            counters.rollbacks.load(Relaxed),
        );
        let help = "Committed revisions that this node discarded, because they lost a race.";
        out.counter(
            "tidegate_shared_config_conflicts_total",
            help,
            &[],
            counters.conflicts.load(Relaxed),
        );
    }

    /// Builds the response to `GET /api/v1/config/history`.
    pub(crate) fn config_history(&self) -> ConfigHistory {
        let history = self.replica.lock().history().cloned();
        let describe = |revision: &Revision| RevisionInfo {
            revision: revision.number,
            id: revision.id.to_string(),
            parent_id: revision.parent.map(|parent| parent.to_string()),
            // The plain digest would let a reader test guesses of a password in the bundle.
            digest: self.files.fingerprint(revision.digest.as_str().as_bytes()),
            created_at: time::rfc3339(revision.created_ms),
            node: revision.coordinator_name.clone(),
            majority: revision.has_majority,
            restores: revision.restores,
            summary: revision.summary.clone(),
            token: revision.author.as_ref().and_then(|author| author.token.clone()),
            client: revision.author.as_ref().and_then(|author| author.client),
            message: revision.author.as_ref().and_then(|author| author.message.clone()),
        };
        let revisions = history.iter().flat_map(History::revisions).map(describe).collect();
        ConfigHistory { status: self.status(), revisions }
    }
}
