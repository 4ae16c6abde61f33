//! Counts the offenses that workers report, and bans the clients that reach a threshold.
//!
//! Each offense is counted twice: exactly in this node's sliding log, and in a cluster-wide token
//! bucket, which catches a client that spreads its requests over the nodes. Both count by client and
//! ban generation, so a client starts from zero on every node after a ban has ended.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use humantime::format_duration;
use ipnet::IpNet;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::overrides::{AutomaticBan, OverrideKey, format_client};
use tidegate_config::Plan;
use tidegate_limits::auto_ban::AutoBanPlan;
use tidegate_limits::{ClockOrigin, Decision, LimitSubject, Limiter, NetworkSet, OwnerReply};
use tidegate_proxy::offenses::Offense;
use tokio::sync::{Semaphore, mpsc};

use super::auto_bans::AutoBans;
use super::{Hook, Service, Startup, done};
use crate::instance::Node;

const LOG_TARGET: &str = "tidegate::node::offenses";

/// Maximum number of concurrent queries to other nodes. Beyond it, the local bucket decides.
const MAX_QUERIES: usize = 256;

impl Service for AutoBans {
    fn start<'a>(&'a self, node: &'a Arc<Node>, step: Startup) -> Hook<'a> {
        // The receiver is taken only at the last startup step, which starts the counting task.
        if let Some(offenses) = self.offenses.lock().take_if(|_| step == Startup::Complete) {
            node.spawn("automatic bans", count_offenses(Arc::downgrade(node), offenses));
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.collect(out);
    }
}

impl AutoBans {
    /// Switches to the `auto_ban` entries of `plan`, and returns their limiters for the registry.
    /// An entry keeps its counts while it keeps its ID.
    pub(crate) fn configure(&self, node: &Node, plan: &Plan) -> Vec<Arc<Limiter>> {
        let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
        let entries =
            rules.flat_map(|http| http.all_options()).flat_map(|options| &options.auto_bans);
        let entries: HashMap<_, _> = entries.map(|entry| (entry.id, entry)).collect();
        if let Some(entry) = entries.values().next() {
            end_exempt_bans(node, &entry.exemptions);
        } else if !plan.rules.trusted_proxies.is_unset() {
            // A ban persists after its entry is removed.
            end_exempt_bans(node, &plan.rules.trusted_proxies);
        }
        let mut counters = self.counters.lock();
        counters.retain(|id, _| entries.contains_key(id));
        for (id, entry) in entries {
            let counter = counters.entry(id).or_default();
            counter.limiter = cluster_limiter(node, entry, counter.limiter.take());
        }
        counters.values().filter_map(|counter| counter.limiter.clone()).collect()
    }
}

/// The cluster-wide limiter of `entry`, which continues the counts of `previous`.
fn cluster_limiter(
    node: &Node,
    entry: &AutoBanPlan,
    previous: Option<Arc<Limiter>>,
) -> Option<Arc<Limiter>> {
    let is_standalone = node.cluster.is_none();
    if is_standalone {
        return None;
    }
    let limit = entry.cluster_limit()?;
    let origin = ClockOrigin { at: time::now(), unix_ms: time::unix_ms() };
    Some(match previous {
        Some(previous) if *previous.plan() == limit => previous,
        Some(previous) => Arc::new(previous.succeed(limit, origin)),
        None => Arc::new(Limiter::new(limit, node.rule_deps.salt, node.rule_deps.secret, origin)),
    })
}

/// Ends the automatic bans of clients that have since become exempt.
fn end_exempt_bans(node: &Node, exemptions: &NetworkSet) {
    let now = time::now();
    let clients: Vec<IpNet> = node.overrides.with_store(|store| {
        let bans =
            store.clients().filter(|(_, ban)| ban.value.is_automatic() && ban.value.is_active(now));
        let exempt = bans.filter_map(|(key, _)| match key {
            OverrideKey::Client(client) => exemptions.overlaps(*client).then_some(*client),
            _ => None,
        });
        exempt.collect()
    });
    for client in clients {
        // A ban of zero duration replaces the active one, and thereby ends it.
        let ended = AutomaticBan { client, duration: Duration::ZERO, window: Duration::ZERO };
        // Replacing an entry needs no room.
        let _ = node.overrides.issue_automatic(now, time::unix_ms(), ended);
    }
}

/// Counts `offense`, and bans its client at the threshold. If another node has to decide, that
/// continues in a task that holds one of the `queries` permits.
fn count_offense(node: &Arc<Node>, offense: Offense, queries: &Arc<Semaphore>) {
    let (plan, client, now) = (&offense.plan, offense.client, time::now());
    let generation = node.overrides.with_store(|store| store.ban_generation(client, now));
    let Some(generation) = generation else { return };
    let (count, limiter) = {
        let mut counters = node.services.auto_bans.counters.lock();
        // A reload may have removed the entry.
        let Some(counter) = counters.get_mut(&plan.id) else { return };
        (counter.log.record((client, generation), plan.window, now), counter.limiter.clone())
    };
    if count >= plan.count {
        return ban_offender(node, &offense, generation);
    }
    let Some(limiter) = limiter else { return };
    let key = format!("{client} {generation}");
    let subject = LimitSubject { address: client.addr(), identity: Some(&key) };
    let mut decision = limiter.admit(subject, now);
    if let Decision::Ask(request) = decision {
        if let Ok(permit) = Arc::clone(queries).try_acquire_owned() {
            let node = Arc::downgrade(node);
            tokio::spawn(async move {
                let reply = limiter.asker().ask(request).await;
                drop(permit);
                if let Decision::Refuse { .. } = limiter.answered(request, reply, time::now())
                    && let Some(node) = node.upgrade()
                {
                    ban_offender(&node, &offense, generation);
                }
            });
            return;
        }
        // Too many queries are in flight, so the local bucket decides.
        decision = limiter.answered(request, OwnerReply::Nobody, now);
    }
    if let Decision::Refuse { .. } = decision {
        ban_offender(node, &offense, generation);
    }
}

/// Bans the client of `offense`, unless it was banned or unbanned since `generation`.
fn ban_offender(node: &Node, offense: &Offense, generation: u64) {
    let (plan, client, now) = (&offense.plan, offense.client, time::now());
    if node.overrides.with_store(|store| store.ban_generation(client, now)) != Some(generation) {
        return;
    }
    let ban = AutomaticBan { client, duration: plan.duration, window: plan.window };
    match node.overrides.issue_automatic(now, time::unix_ms(), ban) {
        Ok(true) => report_ban(node, offense, now),
        Ok(false) => {}
        Err(_) => _ = node.services.auto_bans.rejected.fetch_add(1, Relaxed),
    }
}

fn report_ban(node: &Node, Offense { plan, client }: &Offense, now: Instant) {
    node.services.auto_bans.issued.fetch_add(1, Relaxed);
    let (client, duration) = (format_client(*client), format_duration(plan.duration));
    tracing::info!(target: LOG_TARGET, %client, rule = %plan.name, %duration, "client banned automatically");
    if node.services.auto_bans.may_emit_event(now) {
        // At a higher rate, the background task publishes the bans in batches.
        node.apply_bans_now();
        let text = format!("{client} is banned for {duration} by `auto_ban` of {}", plan.name);
        node.rule_deps.events.tell(EventKind::ClientBanned, client, text);
    }
}

/// Counts the reported `offenses` until the node is gone.
async fn count_offenses(node: Weak<Node>, mut offenses: mpsc::Receiver<Offense>) {
    let queries = Arc::new(Semaphore::new(MAX_QUERIES));
    while let Some(offense) = offenses.recv().await {
        let Some(node) = node.upgrade() else { return };
        count_offense(&node, offense, &queries);
    }
}
