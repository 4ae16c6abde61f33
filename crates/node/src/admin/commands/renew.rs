//! `tidegate certificates order`, `renew` and `delete`.

use std::sync::Arc;

use tidegate_admin::api::certificates::names::{OrderResult, OrderedName, OrderedNames};
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::humanize::short_list;
use tidegate_base::common::NodeName;
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::text::printable;

use super::LOG_TARGET;
use crate::peers::peer_calls::{PeerClient, PeerQuery, Reply, Target};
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

    /// Deletes the fallback for `name` on all nodes. The on-demand name stays, because it may already
    /// have the certificate that replaces the fallback.
    pub(super) async fn delete_fallback(
        &self,
        name: &str,
        peers: &PeerClient,
    ) -> Result<String, CommandError> {
        let mut is_deleted = self.delete_local_fallback(name).await;
        let (query, mut failures) = (PeerQuery::DeleteFallback(name.to_owned()), Vec::new());
        for Reply { node, result } in peers.call::<bool>(Target::All, &query).await {
            match result {
                Ok(had_fallback) => is_deleted |= had_fallback,
                Err(error) => failures.push(format!("{node}: {error}")),
            }
        }
        let name = printable(name, MAX_NAME_CHARS);
        let message = format!("the fallback certificate for {name} is deleted");
        if is_deleted {
            self.report_accepted(&message);
        }
        if !failures.is_empty() {
            return Err(CommandError::Conflict(format!(
                "some nodes may still serve a fallback for {name} ({}); repeat the command when they \
                 respond",
                failures.join(", ")
            )));
        }
        if !is_deleted {
            return Err(CommandError::NotFound(format!(
                "`{name}` has no fallback; `tidegate certificates` shows the fallbacks"
            )));
        }
        Ok(format!("{message} on all running nodes"))
    }

    /// Returns whether this node had a fallback for `name`.
    pub(crate) async fn delete_local_fallback(&self, name: &str) -> bool {
        self.fallbacks.delete(name).await
    }

    /// Logs a command and emits its event. The event's subject is this node, so that it is not merged
    /// with the result of an order, which another node may report.
    fn report_accepted(&self, message: &str) {
        tracing::info!(target: LOG_TARGET, "command accepted: {message}");
        self.events.tell(EventKind::CertificatesRenewed, &self.name, message.to_owned());
    }
}
