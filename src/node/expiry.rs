//! Warns daily about expiring certificates until they are renewed.

use std::sync::Weak;
use std::time::Duration;

use super::instance::Node;
use crate::base::events::EventKind;
use crate::base::time;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Warns once a day about certificates and CRLs that expire soon. Configuration warnings cover
/// startup and reloads.
pub(super) async fn watch_expiry(node: Weak<Node>) {
    loop {
        tokio::time::sleep(DAY).await;
        let Some(node) = node.upgrade() else { return };
        node.warn_about_expiry();
    }
}

impl Node {
    pub(super) fn warn_about_expiry(&self) {
        for expiring in self.plan().expiring() {
            if let Some(warning) = expiring.trouble(time::unix_ms()) {
                tracing::warn!("{} {warning}", expiring.subject());
            }
        }
        self.emit_expiry_events();
    }

    /// Emits expiry events without logging, for callers that have already logged the warnings.
    pub(super) fn emit_expiry_events(&self) {
        for expiring in self.plan().expiring() {
            if let Some(warning) = expiring.trouble(time::unix_ms()) {
                let subject = expiring.subject();
                let text = format!("{subject} {warning}");
                self.rule_deps.events.tell(EventKind::CertificateExpiring, subject, text);
            }
        }
    }
}
