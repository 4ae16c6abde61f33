//! `tidegate certificates order`, `renew` and `delete`.

use std::sync::Arc;

use tidegate_admin::api::certificates::names::{OrderResult, OrderedName, OrderedNames};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::humanize::short_list;
use tidegate_base::common::NodeName;
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::text::printable;

use super::LOG_TARGET;
use crate::services::acme::{Acme, RenewError};
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::shared_config::SharedConfig;

/// Maximum length of a DNS name.
const MAX_NAME_CHARS: usize = 253;

/// Orders, renews and deletes automatic certificates.
pub(crate) struct CertificateCommands {
    name: NodeName,
    events: EventSink,
    shared_config: Option<Arc<SharedConfig>>,
    acme: Arc<Acme>,
    fallbacks: Arc<CertificateFallbacks>,
}

impl CertificateCommands {
    pub(crate) fn new(
        name: NodeName,
        events: EventSink,
        shared_config: Option<Arc<SharedConfig>>,
        acme: Arc<Acme>,
        fallbacks: Arc<CertificateFallbacks>,
    ) -> Self {
        CertificateCommands { name, events, shared_config, acme, fallbacks }
    }

    /// Queues on-demand orders for `names`, and does not wait for their results.
    pub(crate) async fn order_certificates(
        &self,
        names: Vec<String>,
    ) -> Result<OrderedNames, CommandError> {
        let Some(results) = self.acme.order_ahead(&names).await else {
            let message = "ordering ahead requires a rule with `tls.acme.on_demand`, and \
                           `max_background_orders` above 0";
            return Err(CommandError::Conflict(message.to_owned()));
        };
        let names: Vec<_> = names
            .into_iter()
            .zip(results)
            .map(|(name, result)| OrderedName { name, result })
            .collect();
        let queued = names.iter().filter(|entry| entry.result == OrderResult::Queued);
        let queued = short_list(queued.map(|entry| entry.name.as_str()));
        if !queued.is_empty() {
            self.report_accepted(&format!("certificates for {queued} are being ordered"));
        }
        Ok(OrderedNames { names })
    }

    /// Requests an order for `name`, and does not wait for its result.
    pub(super) fn renew_certificate(&self, name: &str) -> Result<String, CommandError> {
        let file_hint = match self.shared_config {
            Some(_) => "replace your copy and run `tidegate apply` again",
            None => "overwrite it",
        };
        self.acme.renew(name).map_err(|error| match error {
            RenewError::UnknownName => CommandError::NotFound(format!(
                "no rule lists `{}` in `tls.acme.domains` or adds it with `from_routes`; \
                 `tidegate certificates` shows the names. To renew a certificate file, {file_hint}",
                printable(name, MAX_NAME_CHARS)
            )),
            RenewError::RateLimited { .. } => CommandError::Conflict(error.to_string()),
        })?;
        let message = format!("a new certificate for {name} is being ordered");
        self.report_accepted(&message);
        Ok(format!("{message}; `tidegate certificates` shows the result"))
    }

    /// Deletes the on-demand name `name` without waiting for the peers.
    pub(super) fn delete_certificate(&self, name: &str) -> Result<String, CommandError> {
        if !self.acme.delete(name) {
            return Err(CommandError::NotFound(format!(
                "`{}` is not an on-demand name; `tidegate certificates` shows the names. Delete a \
                 fallback with `--fallback`, and remove other certificates from the configuration",
                printable(name, MAX_NAME_CHARS)
            )));
        }
        let message = format!("the certificate for {name} is deleted");
        self.report_accepted(&message);
        Ok(format!("{message}; the next handshake orders a new one unless `ask` denies the name"))
    }

    /// Deletes this node's fallback for `name`. The on-demand name stays, because it may already
    /// have the certificate that replaces the fallback.
    pub(super) async fn delete_fallback(&self, name: &str) -> Result<String, CommandError> {
        if !self.fallbacks.delete(name).await {
            return Err(CommandError::NotFound(format!(
                "`{}` has no fallback on {}; `tidegate certificates` shows the fallbacks",
                printable(name, MAX_NAME_CHARS),
                self.name
            )));
        }
        let message = format!("the fallback certificate for {name} is deleted on {}", self.name);
        self.report_accepted(&message);
        Ok(format!("{message}; in a cluster, repeat this command on each node"))
    }

    /// Logs a command and emits its event. The event's subject is this node, so that it is not merged
    /// with the result of an order, which another node may report.
    fn report_accepted(&self, message: &str) {
        tracing::info!(target: LOG_TARGET, "command accepted: {message}");
        self.events.tell(EventKind::CertificatesRenewed, &self.name, message.to_owned());
    }
}
