//! Finds out whether a name has a certificate and, if not, why. `tidegate certificates show` and
//! `tidegate explain` both report this result.

use std::sync::Arc;
use std::time::Duration;

use tidegate_acme::{Attempt, CertificateStatus, RecordKey, is_orderable, is_placeholder};
use tidegate_admin::api::certificates::acme_certificate;
use tidegate_admin::api::certificates::names::{NameReport, NameState};
use tidegate_base::common::time;
use tidegate_net::tls::CertInfo;
use tidegate_net::tls::plan::wildcard_for;
use tidegate_proxy::Rule;

use super::state::{Acme, State};

/// Shorter than the timeout of the commands.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// A state and its description.
type Finding = (NameState, String);

impl Acme {
    /// Reports on the certificate that `rules` serve for `name`. It may query the `ask` endpoint, but
    /// starts no order.
    pub(crate) async fn diagnose(&self, name: &str, rules: &[Arc<Rule>]) -> NameReport {
        let now_ms = time::unix_ms();
        let matching = rules.iter().filter_map(|rule| {
            Some((rule.plan.name.to_string(), matching_certificate(rule, name)?))
        });
        let (valid, invalid): (Vec<_>, Vec<_>) =
            matching.partition(|(_, info)| info.is_valid_at(now_ms));
        let (status, acme) = self.acme_finding(name, rules).await;
        let (state, summary) = match (valid.first(), invalid.first()) {
            (Some((_, info)), _) => {
                let mut text = format!(
                    "valid until {} (serial {})",
                    time::rfc3339(info.not_after_ms),
                    info.serial
                );
                if let Some((state, cause)) = acme
                    && state != NameState::Approved
                {
                    text += &format!("; next ACME certificate: {cause}");
                }
                (NameState::Valid, text)
            }
            (None, invalid) => describe_missing(invalid.map(|(_, info)| info), acme, now_ms),
        };
        let rules: Vec<_> = valid.into_iter().map(|(rule, _)| rule).collect();
        let acme = status.map(|status| acme_certificate(status, rules.clone(), now_ms));
        NameReport {
            name: name.to_owned(),
            state,
            summary,
            hint: hint(state).map(str::to_owned),
            rules,
            acme,
        }
    }

    /// The ACME status of `name` in `rules`, and what its next order depends on.
    async fn acme_finding(
        &self,
        name: &str,
        rules: &[Arc<Rule>],
    ) -> (Option<CertificateStatus>, Option<Finding>) {
        let is_listed =
            |name: &String| rules.iter().any(|rule| rule.plan.acme_names.contains(name));
        let listed = [name.to_owned(), wildcard_for(name)].into_iter().find(is_listed);
        let status =
            self.state.lock().replica.status_of(listed.as_deref().unwrap_or(name), time::unix_ms());
        let order = status.as_ref().and_then(order_finding);
        if listed.is_some() {
            return (status, order);
        }
        let is_known = self.state.lock().replica.on_demand_entry(name).is_some();
        let is_in_other_rule = status.is_some() && !is_known;
        if is_in_other_rule || !rules.iter().any(|rule| rule.plan.acme_on_demand) {
            return (None, None);
        }
        let finding = match (self.ask_finding(name).await, order) {
            (Some(rejection), _) => Some(rejection),
            (None, Some(failure @ (NameState::OrderFailed, _))) => Some(failure),
            (None, None) if !is_known => {
                let stored = self.stored_finding(name).await;
                stored.or_else(|| self.state.lock().limit_finding(name))
            }
            (None, order) => self.state.lock().limit_finding(name).or(order),
        };
        (status, finding)
    }

    /// Describes the valid certificate of a name that was removed from `domains`.
    async fn stored_finding(&self, name: &str) -> Option<Finding> {
        let key = RecordKey::certificate(self.state.lock().replica.on_demand_directory()?, name);
        self.merge_stored(&key).await;
        let expiry_ms = self.state.lock().replica.get(key.id())?.validity()?.not_after_ms;
        let text =
            format!("stored for the next visitor, and valid until {}", time::rfc3339(expiry_ms));
        (time::unix_ms() < expiry_ms).then_some((NameState::Valid, text))
    }

    /// Returns `None` if the endpoint approves `name`.
    async fn ask_finding(&self, name: &str) -> Option<Finding> {
        if !is_orderable(name) {
            return Some((NameState::InvalidName, "the name is not a valid host name".to_owned()));
        }
        let settings = self.state.lock().on_demand.clone()?;
        let asking = settings.client.approves(name, &self.deps.resolver);
        let error = match tokio::time::timeout(ASK_TIMEOUT, asking).await {
            Ok(Ok(true)) => return None,
            Ok(Ok(false)) => {
                return Some((
                    NameState::Denied,
                    "the name is denied by the `ask` endpoint".to_owned(),
                ));
            }
            Ok(Err(error)) => error,
            Err(_) => format!("no response within {} s", ASK_TIMEOUT.as_secs()),
        };
        Some((NameState::AskFailed, format!("the `ask` request failed: {error}")))
    }
}

impl State {
    /// How the limits affect the first order of the approved on-demand name `name`.
    fn limit_finding(&self, name: &str) -> Option<Finding> {
        let (plan, now_ms) = (&self.on_demand.as_ref()?.plan, time::unix_ms());
        let record = self.replica.on_demand_entry(name).map(|entry| &entry.record);
        if record.is_some_and(|record| {
            record.certificate.is_some() || record.has_first_order_in_flight()
        }) {
            return None;
        }
        if record.is_none() && self.replica.on_demand_len() >= plan.max_names {
            return Some((
                NameState::MaxNames,
                format!("`max_names` ({}) is reached", plan.max_names),
            ));
        }
        let budget = self.replica.order_budget(now_ms);
        let is_background = record.is_some_and(|record| record.is_background());
        if budget.allows(is_background, Attempt::Regular, 1) {
            let text = "`ask` approves the name, and its first visitor will start the order";
            return record.is_none().then(|| (NameState::Approved, text.to_owned()));
        }
        let (key, usage) = if is_background {
            ("max_background_orders", budget.background)
        } else {
            ("max_orders_per_hour", budget.hourly)
        };
        let limit = if usage.orders < usage.max {
            "the limit of 300 new orders in three hours".to_owned()
        } else {
            format!("`{key}` ({})", usage.max)
        };
        if budget.allows(false, Attempt::Regular, 1) {
            return Some((
                NameState::Pending,
                format!("the order waits for {limit}, or for a visitor"),
            ));
        }
        Some((NameState::OrderLimit, format!("{limit} is reached")))
    }
}

/// Whether `rule` presents a valid certificate for `name`.
pub(crate) fn has_valid_certificate(rule: &Rule, name: &str) -> bool {
    matching_certificate(rule, name).is_some_and(|info| info.is_valid_at(time::unix_ms()))
}

/// The certificate that `rule` presents for `name`, unless it is a placeholder or for other names.
fn matching_certificate(rule: &Rule, name: &str) -> Option<CertInfo> {
    let address = name.parse().ok();
    let mut info =
        rule.terminator()?.certificate_for(address.is_none().then_some(name), address)?;
    let mut files = rule.plan.certificate_files().iter().map(|served| &served.certificate);
    if let Some(file) = files.find(|file| file.facts == info) {
        info.not_after_ms = file.expiry_ms();
    }
    let names = if address.is_some() { &rule.plan.acme_names } else { &info.identity.dns };
    let wildcard = wildcard_for(name);
    let is_covered = names.iter().any(|listed| listed == name || *listed == wildcard);
    (is_covered && !is_placeholder(&info)).then_some(info)
}

/// Describes a failed or outstanding order.
fn order_finding(status: &CertificateStatus) -> Option<Finding> {
    if let Some(failure) = &status.failure {
        return Some((NameState::OrderFailed, format!("the order failed: {}", failure.message)));
    }
    let is_valid =
        status.certificate.as_ref().is_some_and(|served| time::unix_ms() < served.not_after_ms);
    (!is_valid).then(|| (NameState::Pending, "the order is pending".to_owned()))
}

/// Describes a name without a valid certificate. `invalid` is the one that is served instead.
fn describe_missing(invalid: Option<&CertInfo>, acme: Option<Finding>, now_ms: u64) -> Finding {
    let problem = match invalid {
        Some(info) if now_ms < info.not_before_ms => {
            format!("the certificate is not valid before {}", time::rfc3339(info.not_before_ms))
        }
        Some(info) => {
            format!("the certificate chain expired at {}", time::rfc3339(info.not_after_ms))
        }
        None if acme.is_none() => "no certificate covers the name".to_owned(),
        None => "no certificate".to_owned(),
    };
    match acme {
        Some(stored @ (NameState::Valid, _)) => stored,
        Some((state, cause)) => (state, format!("{problem}; {cause}")),
        None => (NameState::NotCovered, problem),
    }
}

fn hint(state: NameState) -> Option<&'static str> {
    Some(match state {
        NameState::Valid | NameState::Pending => return None,
        NameState::NotCovered => "install a valid certificate, or add the name to `acme.domains`",
        NameState::InvalidName => "omit the scheme and port, and use Punycode (xn--)",
        NameState::Denied => "make the `ask` endpoint return 200 for this name",
        NameState::AskFailed => "check that this node can reach the `ask` endpoint",
        NameState::MaxNames => "raise `max_names`, or delete unused names",
        NameState::OrderLimit => "wait, or raise the limit if the CA allows more orders",
        NameState::OrderFailed => "fix the cause, then run `tidegate certificates renew NAME`",
        NameState::Approved => "`tidegate certificates order NAME` orders it now",
    })
}
