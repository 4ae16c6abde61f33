//! Reports the deliveries in the metrics and the problems of the node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;

use super::notifier::Notifier;
use crate::services::Service;

impl Service for Arc<Notifier> {
    fn metrics(&self, out: &mut dyn Sink) {
        if self.webhooks().is_empty() {
            return;
        }
        let help = "Webhook messages that a receiver accepted.";
        out.counter("tidegate_webhook_delivered_total", help, &[], self.delivered.load(Relaxed));
        let help = "Failed attempts to deliver a webhook message.";
        out.counter("tidegate_webhook_failures_total", help, &[], self.failed.load(Relaxed));
        let help = "Webhook messages that were dropped without delivery.";
        out.counter("tidegate_webhook_dropped_total", help, &[], self.dropped.load(Relaxed));
    }

    fn problems(&self) -> Vec<Problem> {
        let channels = self.channels.lock();
        let error = self.webhooks().iter().find_map(|webhook| {
            let channel = channels.get(&webhook.id).filter(|channel| channel.is_sender())?;
            let error = channel.guard.error().or(channel.ledger.last_error())?;
            Some(format!("{}: {error}", webhook.label))
        });
        Vec::from_iter(ProblemCode::WebhookFailed.report(error))
    }
}
