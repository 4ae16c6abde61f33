//! The on-demand names in the admin API and the metrics.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_acme::DemandOutcome;
use tidegate_acme::message::{Request, Response};
use tidegate_admin::api::certificates::acme_certificate;
use tidegate_admin::api_types::{Certificate, OnDemandStatus, OnDemandUse};
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;

use crate::services::acme::context::{AcmeService, Context, Reply};
use crate::services::acme::state::Acme;

/// How long a listing waits for the peers' last uses.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

impl Acme {
    /// Describes each on-demand name, which all of `rules` serve.
    pub(crate) fn on_demand_certificates(&self, rules: &[String]) -> Vec<Certificate> {
        let now_ms = time::unix_ms();
        let statuses = self.state.lock().replica.on_demand_statuses(now_ms);
        let mut certificates = Vec::with_capacity(statuses.len());
        for (status, denied) in statuses {
            let used_ms = self.deps.served.on_demand().last_use(&status.name);
            let (last_used, last_used_s) = (time::rfc3339(used_ms), used_ms as f64 / 1000.0);
            let on_demand = Some(OnDemandUse { last_used, last_used_s, denied });
            certificates.push(Certificate {
                on_demand,
                ..acme_certificate(status, rules.to_vec(), now_ms)
            });
        }
        certificates
    }

    /// Summarizes the on-demand names, if they are enabled.
    pub(crate) fn on_demand_status(&self) -> Option<OnDemandStatus> {
        let (state, now_ms) = (self.state.lock(), time::unix_ms());
        let plan = &state.on_demand.as_ref()?.plan;
        let counts = state.replica.on_demand_counts(now_ms);
        Some(OnDemandStatus {
            valid: counts.valid,
            pending: counts.pending,
            renewal_failed: counts.renewal_failed,
            denied: counts.denied,
            expired: counts.expired,
            recent_orders: state.replica.order_budget(now_ms).hourly.orders,
            max_orders_per_hour: plan.order_limits.per_hour,
            ask_error: state.ask_error.clone(),
        })
    }

    pub(in crate::services::acme) fn collect_on_demand(&self, out: &mut dyn Sink) {
        let Some(status) = self.on_demand_status() else { return };
        let help = "On-demand names, by state.";
        for (state, count) in status.by_state() {
            out.gauge("tidegate_acme_on_demand_names", help, &[("state", state)], count as f64);
        }
        let help = "Orders in the last hour that count against max_orders_per_hour.";
        out.gauge("tidegate_acme_on_demand_recent_orders", help, &[], status.recent_orders as f64);
        let (counts, budget) = {
            let (state, now_ms) = (self.state.lock(), time::unix_ms());
            (state.replica.on_demand_counts(now_ms), state.replica.order_budget(now_ms))
        };
        let help = "Orders in the last three hours that count against max_background_orders.";
        out.gauge(
            "tidegate_acme_on_demand_background_orders",
            help,
            &[],
            budget.background.orders as f64,
        );
        let help = "Names that wait for a background order.";
        out.gauge("tidegate_acme_on_demand_background_names", help, &[], counts.background as f64);
        let help = "New names with an order in the last hour, by its result.";
        for (result, count) in
            [("issued", counts.recently_issued), ("order_failed", counts.recently_failed)]
        {
            out.gauge(
                "tidegate_acme_on_demand_new_names",
                help,
                &[("result", result)],
                count as f64,
            );
        }
        let help = "Handshakes for a name without a certificate, by result.";
        for outcome in DemandOutcome::ALL {
            let (labels, count) = ([("result", outcome.label())], self.waiting.count(outcome));
            out.counter("tidegate_acme_on_demand_handshakes_total", help, &labels, count);
        }
    }
}

impl AcmeService {
    /// Learns when clients last requested each on-demand name from the peers.
    pub(crate) async fn fetch_last_uses(self: &Arc<Self>) {
        if self.acme.state.lock().replica.on_demand_len() == 0 {
            return;
        }
        let context = Context::of(self);
        let (_, peers) = context.members();
        let fetching = join_all(peers.iter().map(|peer| context.fetch_uses(peer)));
        let _ = tokio::time::timeout(PEER_TIMEOUT, fetching).await;
    }
}

impl Context {
    async fn fetch_uses(&self, peer: &MemberView) {
        if let Reply::Response(Response::Uses(uses)) = self.send(peer, &Request::Uses).await {
            for (id, used_ms) in uses {
                self.acme.record_peer_use(id, used_ms);
            }
        }
    }
}
