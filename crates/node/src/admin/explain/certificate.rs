//! Adds the state of ACME orders to an explanation. The data plane does not know it.

use std::slice;

use tidegate_admin::api::certificates::names::NameState;
use tidegate_proxy::explain::{Explanation, Verdict};
use tidegate_proxy::{Reason, Snapshot};

use crate::services::acme::{Acme, has_valid_certificate};

/// Replaces the description of the handshake if ACME has not provided a certificate for `name`.
pub(super) async fn add_acme_state(
    acme: &Acme,
    snapshot: &Snapshot,
    name: &str,
    out: &mut Explanation,
) {
    let Some(rule) = snapshot.rule(&out.rule.as_str().into()) else { return };
    if out.tls.is_none() || rule.plan.acme_names.is_empty() || has_valid_certificate(rule, name) {
        return;
    }
    let report = acme.diagnose(name, slice::from_ref(rule)).await;
    if matches!(report.state, NameState::Valid | NameState::NotCovered) {
        return;
    }
    out.tls = Some(report.summary);
    let Some(terminator) = rule.terminator() else { return };
    let may_succeed = matches!(report.state, NameState::Approved | NameState::Pending);
    if may_succeed && terminator.on_demand_source(name, &[]).is_some() {
        out.notes
            .push("assumes that the CA issues the certificate during the handshake".to_owned());
    } else if terminator.accepts_name(Some(name)) {
        out.notes
            .push("clients that verify certificates fail before they send a request".to_owned());
    } else {
        let Explanation { rule, client, access, tls, .. } = std::mem::take(out);
        let (action, reason) = (Verdict::Reject, Reason::NoRoute.label().to_owned());
        let notes = vec!["strict_sni rejects a name without a certificate".to_owned()];
        *out = Explanation {
            rule,
            client,
            access,
            tls,
            action,
            reason,
            notes,
            ..Explanation::default()
        };
    }
}
