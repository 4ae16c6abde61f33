//! The DNS source: a task on the control runtime that applies the lookups of one host name or SRV
//! name to the pool.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{Endpoint, spawn_supervised, time};
use tidegate_net::resolver::SrvRecord;
use tokio::time::timeout_at;

use super::{LOG_TARGET, PoolInner};
use crate::upstream::sources::dns::{
    Failure, Reassigned, Records, Subscriber, Subscription, Update,
};
use crate::upstream::sources::lists::{Source, Sources};
use crate::upstream::state::{AbortOnDropTask, LookupTask};

/// Subscribes `pool` to the lookups of `name`. This happens before the task first runs, so that the
/// name's history persists when the previous pool is closed.
pub(super) fn start(pool: Arc<PoolInner>, name: &Endpoint, sources: &Sources) -> LookupTask {
    let inherited_at = pool.carryover.lock().lookups.exported_at(name);
    let subscription = pool.names.subscribe(Subscriber {
        name,
        refresh: pool.plan.dns_refresh,
        inherited: sources.records(name),
        inherited_at,
        resolver: &pool.deps.resolver,
        seed: pool.seed,
    });
    let refresh = subscription.refresh_signal();
    let task = spawn_supervised("backend DNS updates", run(pool, name.clone(), subscription));
    LookupTask { _task: AbortOnDropTask(task), refresh }
}

async fn run(pool: Arc<PoolInner>, name: Endpoint, mut subscription: Subscription) {
    let mut next = subscription.next().await;
    while let Some(update) = next {
        next = match pool.apply_update(&name, &update) {
            // An address expires on time, even if no further lookup ends until then.
            Some(expires_at) => {
                timeout_at(expires_at.into(), subscription.next()).await.unwrap_or(Some(update))
            }
            None => subscription.next().await,
        };
    }
}

impl PoolInner {
    /// Applies the state of `name`. Returns the time at which it must be applied again, if any.
    fn apply_update(self: &Arc<Self>, name: &Endpoint, update: &Update) -> Option<Instant> {
        let keeps_addresses = self.plan.dns_expire_after == Some(Duration::ZERO);
        let none = Reassigned::new();
        let reassigned = if keeps_addresses { &none } else { &update.reassigned };
        self.remove_reassigned(name, reassigned);
        match &update.result {
            Ok(records) => {
                let mut records = records.clone();
                records.retain(|ip| !reassigned.contains_key(ip));
                self.apply_records(name, records);
                self.confirm_containers(name, update.since?);
                None
            }
            Err(failure) => {
                self.apply_failure(name, failure, reassigned);
                self.expire_containers(name, update.since?, time::now())
            }
        }
    }

    /// Removes the kept addresses of `name` that now belong to other names.
    fn remove_reassigned(self: &Arc<Self>, name: &Endpoint, reassigned: &Reassigned) {
        if reassigned.is_empty() {
            return;
        }
        let rule = &self.plan.rule;
        self.apply_report(&Source::Lookup(name.clone()), |sources| {
            let mut has_changed = false;
            for address in sources.records(name).ips() {
                let Some(new_name) = reassigned.get(&address) else { continue };
                let new_name = new_name.name();
                tracing::warn!(target: LOG_TARGET, %rule, %name, %address, new_name, "backend address now belongs to another name; removing it");
                has_changed = true;
            }
            sources.retain_addresses(name, |ip| !reassigned.contains_key(ip));
            has_changed
        });
    }

    fn apply_records(self: &Arc<Self>, name: &Endpoint, records: Records) {
        let has_changed = self.state.lock().sources.records(name) != records;
        if name.srv_name().is_some() {
            if has_changed {
                self.log_srv_records(name, &records.srv);
            }
            self.update_srv(name, records.srv);
            return;
        }
        let addresses: Vec<_> = records.ips().map(|ip| SocketAddr::new(ip, name.port)).collect();
        if has_changed {
            let rule = &self.plan.rule;
            tracing::info!(target: LOG_TARGET, %rule, %name, ?addresses, "backend name resolved");
        }
        self.apply_report(&Source::Lookup(name.clone()), |sources| {
            sources.set_addresses(name, &addresses, records.is_container)
        });
    }

    /// Keeps the previous records, but only for a while if the name no longer exists.
    fn apply_failure(
        self: &Arc<Self>,
        name: &Endpoint,
        failure: &Failure,
        reassigned: &Reassigned,
    ) {
        let (rule, source) = (&self.plan.rule, Source::Lookup(name.clone()));
        let (is_denied, expire_after) = (failure.is_denied, self.plan.denied_name_expiry());
        let remaining =
            self.state.lock().sources.hold_records(name, is_denied, expire_after, time::now());
        if remaining == Some(Duration::ZERO) {
            if name.srv_name().is_some() {
                tracing::warn!(target: LOG_TARGET, %rule, %name, "SRV name no longer exists; removing its backends");
                self.update_srv(name, Vec::new());
            } else {
                tracing::warn!(target: LOG_TARGET, %rule, %name, "backend name no longer exists; removing its addresses");
                self.update(source.clone(), Vec::new());
            }
        }
        let mut reason = failure.reason.clone();
        if let Some((address, new_name)) = reassigned.first_key_value() {
            reason += &format!("; its address {address} now belongs to `{}`", new_name.name());
        }
        if self.source_failed(source, reason.clone()) {
            let records = self.state.lock().sources.records(name);
            let kept = records.addresses.len() + records.srv.len();
            tracing::warn!(target: LOG_TARGET, %rule, %name, kept, reason, "cannot resolve backend name");
        }
    }

    fn log_srv_records(&self, name: &Endpoint, records: &[SrvRecord]) {
        let rule = &self.plan.rule;
        tracing::info!(target: LOG_TARGET, %rule, %name, records = records.len(), "SRV name resolved");
        let mut unresolved = records.iter().filter(|record| record.addresses.is_empty());
        if let Some(record) = unresolved.next() {
            let (first, count) = (&record.target, 1 + unresolved.count());
            tracing::warn!(target: LOG_TARGET, %rule, %name, count, %first, "skipping SRV targets without an address");
        }
    }
}
