//! The certificates of this node, from files and from ACME.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_admin::api::certificates::{acme_certificates, file_certificate};
use tidegate_admin::api_types::{Certificate, CertificateState, Certificates};
use tidegate_base::common::time;

use crate::services::acme::Acme;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::state::ActiveConfig;

/// Describes the certificates that the rules serve.
pub(crate) struct CertificateViews {
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) acme: Arc<Acme>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
}

impl CertificateViews {
    /// Builds the response to `GET /api/v1/certificates`.
    pub(super) fn all(&self, files_error: Option<String>) -> Certificates {
        let (plan, now_ms) = (self.config.plan(), time::unix_ms());
        let rules_by_file = plan.rules_by_certificate_file();
        let mut certificates = self.acme_names();
        let on_demand_rules = plan.rules.iter().filter(|rule| rule.acme_on_demand);
        let on_demand_rules: Vec<_> = on_demand_rules.map(|rule| rule.name.to_string()).collect();
        certificates.extend(self.acme.on_demand_certificates(&on_demand_rules));
        certificates.extend(plan.expiring().into_iter().filter_map(|item| {
            let rules = rules_by_file.get(&item.file).into_iter().flatten().cloned().collect();
            file_certificate(item, rules, now_ms)
        }));
        certificates.extend(self.fallbacks.in_use().into_iter().filter_map(|(rule, served)| {
            let leaf = served.certificate.dated().next()?;
            let file = file_certificate(leaf, vec![rule.to_string()], now_ms)?;
            let name = served.server_name.unwrap_or(file.name);
            Some(Certificate { name, fallback: true, ..file })
        }));
        certificates
            .sort_by(|left, right| (left.source, &left.name).cmp(&(right.source, &right.name)));
        Certificates { certificates, files_error }
    }

    /// The certificates of the configured ACME names, sorted by name.
    pub(super) fn acme_names(&self) -> Vec<Certificate> {
        let mut with_fallback = HashSet::new();
        for (rule, served) in self.fallbacks.in_use() {
            let names = served.server_names().into_iter();
            with_fallback.extend(names.map(|name| (rule.to_string(), name)));
        }
        let plan = self.config.plan();
        let mut certificates =
            acme_certificates(self.acme.statuses(), plan.rules.acme_names(), time::unix_ms());
        for certificate in &mut certificates {
            let has_fallback =
                |rule: &String| with_fallback.contains(&(rule.clone(), certificate.name.clone()));
            certificate.fallback = certificate.state == CertificateState::Placeholder
                && !certificate.rules.is_empty()
                && certificate.rules.iter().all(has_fallback);
        }
        certificates
    }
}
