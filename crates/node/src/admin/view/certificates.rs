//! The certificates of this node, from files and from ACME.

use tidegate_admin::api::certificates::{acme_certificates, file_certificate};
use tidegate_admin::api_types::{Certificate, Certificates};
use tidegate_base::common::time;
use tidegate_config::Plan;

use crate::services::acme::Acme;

/// Builds the response to `GET /api/v1/certificates`.
pub(super) fn view(plan: &Plan, acme: &Acme, files_error: Option<String>) -> Certificates {
    let now_ms = time::unix_ms();
    let rules_by_file = plan.rules_by_certificate_file();
    let mut certificates = acme_view(plan, acme);
    let on_demand_rules = plan.rules.iter().filter(|rule| rule.acme_on_demand);
    let on_demand_rules: Vec<_> = on_demand_rules.map(|rule| rule.name.to_string()).collect();
    certificates.extend(acme.on_demand_certificates(&on_demand_rules));
    certificates.extend(plan.expiring().into_iter().filter_map(|item| {
        let rules = rules_by_file.get(&item.file).into_iter().flatten().cloned().collect();
        file_certificate(item, rules, now_ms)
    }));
    certificates.sort_by(|left, right| (left.source, &left.name).cmp(&(right.source, &right.name)));
    Certificates { certificates, files_error }
}

/// The certificates of the configured ACME names, sorted by name.
pub(super) fn acme_view(plan: &Plan, acme: &Acme) -> Vec<Certificate> {
    acme_certificates(acme.statuses(), plan.rules.acme_names(), time::unix_ms())
}
