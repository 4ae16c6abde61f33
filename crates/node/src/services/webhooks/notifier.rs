//! Drives the channels: elects their senders, observes the cluster, and starts deliveries.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_admin::overview::Overview;
use tidegate_base::common::{NodeName, time};
use tidegate_config::plan::webhook::WebhookPlan;
use tidegate_net::Resolver;
use tokio::task::JoinSet;

use super::channel::{AttemptOutcome, Channel};
use super::delivery::{probe, send};
use super::message::{EventType, Message, message_id};
use super::observation::Observation;
use crate::replicated::Replica;
use crate::state::{NodeHandles, Ticks};

const LOG_TARGET: &str = "tidegate::node::webhooks";

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the notifications of `notify:`.
pub(crate) struct Notifier {
    pub(super) node: Arc<NodeHandles>,
    pub(super) name: String,
    resolver: Resolver,
    /// The channels by webhook ID.
    pub(super) channels: Mutex<BTreeMap<String, Channel>>,
    pub(super) replica: Replica,
    pub(super) delivered: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) dropped: AtomicU64,
}

/// A webhook of the running plan.
pub(super) struct Webhook {
    pub(super) id: String,
    /// Stands for the secret URL in logs and errors: `notify[0]`.
    pub(super) label: String,
    plan: WebhookPlan,
}

/// Runs until the node is dropped. `observe` builds an overview with itemized problems.
pub(crate) async fn report_problems<F: Future<Output = Option<Overview>>>(
    notifier: Weak<Notifier>,
    ticks: Ticks,
    observe: impl Fn() -> F,
) {
    let mut attempts = JoinSet::new();
    loop {
        ticks.sleep(ROUND_INTERVAL).await;
        while attempts.try_join_next().is_some() {}
        let Some(notifier) = notifier.upgrade() else { return };
        if !notifier.is_active() {
            continue;
        }
        let webhooks = notifier.webhooks();
        notifier.remove_obsolete_channels(&webhooks);
        let rounds =
            Vec::from_iter(webhooks.iter().map(|webhook| notifier.synchronize(&webhook.id)));
        let is_sender = join_all(rounds).await.contains(&true);
        if !is_sender {
            continue;
        }
        let Some(overview) = observe().await else { return };
        // An upgrade or a shutdown may have started during the queries.
        if !notifier.is_active() {
            continue;
        }
        let observation = Observation::from(overview);
        for webhook in webhooks {
            if let Some((id, message)) = notifier.next_message(&webhook, &observation) {
                attempts.spawn(Arc::clone(&notifier).deliver(webhook, id, message));
            } else if notifier.with_channel(&webhook.id, |channel| channel.guard.start_probe()) {
                attempts.spawn(Arc::clone(&notifier).probe_receiver(webhook));
            }
        }
    }
}

impl Notifier {
    pub(crate) fn new(node: Arc<NodeHandles>, name: NodeName, resolver: Resolver) -> Self {
        let (name, replica) = (name.to_string(), Replica::new::<Self>(&node.config.plan()));
        let (channels, delivered, failed, dropped) = Default::default();
        Notifier { node, name, resolver, channels, replica, delivered, failed, dropped }
    }

    /// Sends a sample to each webhook, and describes the results. Fails unless all accept it.
    pub(crate) async fn send_samples(&self) -> Result<String, String> {
        if self.node.config.plan().drill {
            return Err("it is a drill, which sends no webhook messages".to_owned());
        }
        let webhooks = self.webhooks();
        if webhooks.is_empty() {
            return Err(
                "it has no webhook; add `notify: [{ url: URL }]` to its configuration".to_owned()
            );
        }
        let message = Message::new(EventType::Test, &[], &self.name, time::unix_ms());
        let id = message_id(message.created_ms, rand::random());
        let attempts = Vec::from_iter(
            webhooks.iter().map(|webhook| send(&webhook.plan, &self.resolver, &id, &message)),
        );
        let results = join_all(attempts).await;
        for (webhook, _) in webhooks.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            self.with_channel(&webhook.id, |channel| {
                channel.ledger.set_last_error(None, time::unix_ms())
            });
        }
        let parts = webhooks.iter().zip(&results).map(|(webhook, result)| match result {
            Ok(()) => format!("{}: delivered", webhook.label),
            Err(error) => format!("{}: {error}", webhook.label),
        });
        let text = Vec::from_iter(parts).join("; ");
        if results.iter().all(Result::is_ok) { Ok(text) } else { Err(text) }
    }

    /// The configured webhooks. If the node's file repeats a shared URL, the shared settings apply.
    pub(super) fn webhooks(&self) -> Vec<Webhook> {
        let mut webhooks: Vec<Webhook> = Vec::new();
        for (index, plan) in self.node.config.plan().webhooks().enumerate() {
            let id = plan.id();
            if webhooks.iter().all(|webhook| webhook.id != id) {
                let mut plan = plan.clone();
                if let Some(cluster) = &self.node.config.boot_plan.cluster {
                    plan.cluster_name.get_or_insert_with(|| cluster.label.clone());
                }
                webhooks.push(Webhook { id, label: format!("notify[{index}]"), plan });
            }
        }
        webhooks
    }

    fn is_active(&self) -> bool {
        !self.node.phase.is_draining()
            && !self.node.phase.is_superseded()
            && !self.node.phase.is_taking_over()
    }

    fn remove_obsolete_channels(&self, webhooks: &[Webhook]) {
        // A node without rules is still waiting for the shared webhooks.
        if self.node.config.plan().rules.is_empty() {
            return;
        }
        let mut channels = self.channels.lock();
        let count = channels.len();
        channels.retain(|id, _| webhooks.iter().any(|webhook| webhook.id == *id));
        if channels.len() < count {
            self.replica.file.mark_changed();
        }
    }

    /// Runs `action` on a channel, and saves the ledger if it has changed.
    pub(super) fn with_channel<T>(&self, id: &str, action: impl FnOnce(&mut Channel) -> T) -> T {
        let mut channels = self.channels.lock();
        let channel = channels.entry(id.to_owned()).or_default();
        let previous = channel.ledger.clone();
        let result = action(channel);
        if channel.ledger != previous {
            self.replica.file.mark_changed();
        }
        result
    }

    /// Queues the messages that `observation` causes, and returns the message to send now.
    fn next_message(
        &self,
        webhook: &Webhook,
        observation: &Observation,
    ) -> Option<(String, Message)> {
        self.with_channel(&webhook.id, |channel| {
            let (now, now_ms) = (time::now(), time::unix_ms());
            let count = channel.observe(observation, webhook.plan.after, now, now_ms, rand::random());
            if count > 0 {
                self.dropped.fetch_add(count, Relaxed);
                tracing::warn!(target: LOG_TARGET, webhook = %webhook.label, dropped = count, "webhook queue is full");
            }
            channel.start_attempt(now)
        })
    }

    async fn probe_receiver(self: Arc<Self>, webhook: Webhook) {
        let result = probe(&webhook.plan, &self.resolver).await;
        self.with_channel(&webhook.id, |channel| {
            channel.finish_probe(&self.name, &result, time::now(), time::unix_ms());
        });
        if let Err(error) = result {
            self.failed.fetch_add(1, Relaxed);
            tracing::warn!(target: LOG_TARGET, webhook = %webhook.label, %error, "webhook delivery failed");
        }
    }

    async fn deliver(self: Arc<Self>, webhook: Webhook, id: String, message: Message) {
        let result = send(&webhook.plan, &self.resolver, &id, &message).await;
        let outcome = self.with_channel(&webhook.id, |channel| {
            channel.finish_attempt(&self.name, &id, &result, time::now(), time::unix_ms())
        });
        let webhook = webhook.label;
        if let Err(error) = result {
            self.failed.fetch_add(1, Relaxed);
            tracing::warn!(target: LOG_TARGET, %webhook, %id, %error, "webhook delivery failed");
        }
        match outcome {
            AttemptOutcome::Delivered => {
                self.delivered.fetch_add(1, Relaxed);
                tracing::info!(target: LOG_TARGET, %webhook, %id, "webhook message delivered");
            }
            AttemptOutcome::Dropped => {
                self.dropped.fetch_add(1, Relaxed);
                tracing::warn!(target: LOG_TARGET, %webhook, %id, "webhook message dropped");
            }
            AttemptOutcome::Retrying => {}
        }
    }
}
