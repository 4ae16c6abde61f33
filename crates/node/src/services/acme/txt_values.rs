//! Adds and removes the TXT values of dns-01.
//!
//! A value is listed in its record before it is added, and until it has been removed. Any node can
//! therefore remove it after a failure, at the name where it was written.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_acme::message::{Request, Response};
use tidegate_acme::{
    ChallengeKind, DnsProvider, Failure, FailureKind, PendingOrder, Record, RecordId, TxtValue,
};
use tidegate_base::common::time;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep, timeout};

use super::context::{Context, Role};
use super::job::{Job, superseded};
use super::state::{Acme, State};

const LOG_TARGET: &str = "tidegate::node::acme::txt_values";

/// While a name has this many values that cannot be removed, the oldest is given up for a new one.
const MAX_VALUES: usize = 32;
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(900);
/// A removal is given up after this many attempts, which take about a week.
const MAX_ATTEMPTS: u32 = 700;
/// How long a stopping node waits for the removal of its values.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for a changed `propagation_delay`.
const DELAY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Job<'_> {
    /// Returns the order to resume, if any. An order that an earlier release has stored can lack its
    /// TXT value in the record, so the value is listed here first, which ensures its removal.
    pub(super) async fn pending_order(&self) -> Result<Option<PendingOrder>, Failure> {
        let Some(order) = self.entry.record.order.clone() else { return Ok(None) };
        if !order.is_txt_listed
            && let Some(challenge) = &order.challenge
            && challenge.kind == ChallengeKind::Dns01
            && let Some(dns) = &self.managed.issuer.dns
        {
            let _ = self.list_txt_value(&dns.provider, &challenge.key_authorization).await?;
        }
        Ok(Some(PendingOrder { is_txt_listed: true, ..order }))
    }

    /// Adds a value and waits until it has propagated. The inner error is the provider's.
    pub(super) async fn add_txt_value(
        &self,
        key_authorization: &str,
    ) -> Result<Result<(), String>, Failure> {
        let (acme, Some(dns)) = (&self.context.acme, &self.managed.issuer.dns) else {
            return Ok(Err("`dns` is not set".to_owned()));
        };
        let listed = self.list_txt_value(&dns.provider, key_authorization).await?;
        let adding = async {
            let (txt, turn) = (listed?, acme.lock_hook(&dns.provider).await);
            self.added.lock().push(txt.clone());
            dns.provider.add(&acme.deps.resolver, &txt).await?;
            drop(turn);
            Ok(())
        };
        let result: Result<(), String> = adding.await;
        if let Err(error) = &result {
            // The order reports no error if another challenge type succeeds.
            tracing::warn!(target: LOG_TARGET, name = self.subject(), %error, "cannot add the dns-01 record");
        } else {
            self.wait_for_propagation().await?;
        }
        Ok(result)
    }

    /// Removes the listed values. If another node has taken over, it is responsible for those, and
    /// this job removes only the values that the other node does not know.
    pub(super) async fn remove_txt_values(&self) {
        let acme = &self.context.acme;
        let mut values = self.added.lock().clone();
        match acme.state.lock().replica.get(self.id()).map(|entry| &entry.record) {
            Some(record) if self.is_current(record) => values.clone_from(&record.txt_values),
            Some(record) => values.retain(|txt| !record.txt_values.contains(txt)),
            None => {}
        }
        let held = self.record_set.lock().take();
        let removed = acme.remove_from_zone(&self.entry.record, &values, held).await;
        self.added.lock().retain(|txt| !removed.contains(txt));
        if !removed.is_empty() {
            // After a failure, the values stay listed and are removed once more.
            let _ =
                self.commit(|record| record.txt_values.retain(|txt| !removed.contains(txt))).await;
        }
    }

    /// Waits for the current `propagation_delay`. Fails if a reload removes `dns`, so that the order
    /// is resumed with the new settings.
    async fn wait_for_propagation(&self) -> Result<(), Failure> {
        let mut waited = Duration::ZERO;
        loop {
            let managed = self.current_managed().ok_or_else(superseded)?;
            let Some(dns) = &managed.issuer.dns else {
                return Err(Failure::new(FailureKind::Local, "`dns` was removed during the order"));
            };
            let step = dns.propagation_delay.saturating_sub(waited).min(DELAY_CHECK_INTERVAL);
            if step.is_zero() {
                return Ok(());
            }
            sleep(step).await;
            waited += step;
        }
    }

    /// Determines the challenge's TXT value and its location, and lists it in the record on all
    /// nodes. The zone is not changed yet. The inner error comes from the DNS lookup, and the outer
    /// error from storing the record.
    async fn list_txt_value(
        &self,
        provider: &DnsProvider,
        key_authorization: &str,
    ) -> Result<Result<TxtValue, String>, Failure> {
        let resolver = &self.context.acme.deps.resolver;
        let located = provider.locate(resolver, self.subject(), key_authorization).await;
        if let Ok(txt) = &located {
            if matches!(provider, DnsProvider::Hook { .. }) {
                self.lock_record_set(txt).await;
            }
            let list = |record: &mut Record| {
                record.txt_values.retain(|listed| listed != txt);
                record.txt_values.push(txt.clone());
                if record.txt_values.len() > MAX_VALUES {
                    report_abandoned(&record.txt_values.remove(0));
                }
            };
            self.commit(list).await?;
        }
        Ok(located)
    }

    /// Locks the TXT record set of `txt` for this job. Several names can share a set through CNAME
    /// records, and many hooks replace the whole set, so their orders must take turns.
    async fn lock_record_set(&self, txt: &TxtValue) {
        // Release the previous lock first, because it may be the same one.
        *self.record_set.lock() = None;
        let lock = self.context.acme.record_set_lock(txt);
        let guard = lock.lock_owned().await;
        *self.record_set.lock() = Some(guard);
    }
}

impl State {
    /// Returns the records with leftover TXT values that are due for removal, except those whose
    /// order is about to resume and removes them itself. Also rebuilds `cleanups`, which has the
    /// number of attempts and the next attempt's time for each record.
    pub(super) fn leftovers(&mut self, now_ms: u64) -> Vec<RecordId> {
        let (now, mut cleanups, mut due) = (time::now(), HashMap::new(), Vec::new());
        for (id, entry) in self.replica.all() {
            let mut values = entry.record.txt_values.iter();
            if !values.any(|txt| self.dns_providers.contains_key(&txt.provider)) {
                continue;
            }
            let cleanup = self.cleanups.get(&id).copied().unwrap_or((0, now + FIRST_RETRY_DELAY));
            let is_resuming = entry.record.order.is_some()
                && self.replica.next_task(id, now_ms).is_some_and(|(_, time)| time <= now_ms);
            due.extend((cleanup.1 <= now && !is_resuming).then_some(id));
            cleanups.insert(id, cleanup);
        }
        self.cleanups = cleanups;
        due
    }
}

impl Context {
    /// Removes the values of a claimed record, and schedules the next attempt in case one remains.
    pub(super) async fn remove_leftovers(&self, record: &Record) {
        let (acme, id) = (&self.acme, record.key.id());
        let removed = acme.remove_from_zone(record, &record.txt_values, None).await;
        let attempts = acme.state.lock().cleanups.get(&id).map_or(0, |(count, _)| *count) + 1;
        let delay = (FIRST_RETRY_DELAY * (1 << attempts.min(10))).min(MAX_RETRY_DELAY);
        acme.state.lock().cleanups.insert(id, (attempts, time::now() + delay));
        let is_last = attempts >= MAX_ATTEMPTS;
        let applies =
            |r: &Record| r.version() == record.version() && (is_last || !removed.is_empty());
        let unlist = |record: &mut Record| {
            record.txt_values.retain(|txt| !removed.contains(txt));
            if is_last {
                record.txt_values.drain(..).for_each(|txt| report_abandoned(&txt));
            }
        };
        if acme.edit(&mut acme.state.lock(), &record.key, applies, unlist).is_some() {
            self.share(id).await;
        }
    }

    /// Removes the values of the records that no peer will resume, as when the whole cluster stops.
    async fn remove_orphaned_values(&self) {
        let records: Vec<Record> = {
            let state = self.acme.state.lock();
            let records = state.replica.all().map(|(_, entry)| &entry.record);
            records.filter(|record| !record.txt_values.is_empty()).cloned().collect()
        };
        for record in records {
            let responses = self.broadcast(&Request::Claim(record.key.id())).await;
            let has_successor = responses.iter().any(|(_, response)| {
                matches!(response, Response::Claim { is_candidate: true, .. })
            });
            if !has_successor && self.role() == Role::Stopping {
                self.remove_leftovers(&record).await;
            }
        }
    }

    /// Gives a stopping node some time to remove the values that no other node will remove.
    pub(super) async fn finish_txt_cleanups(self) {
        let cleaning = async {
            self.acme.wait_for_cancelled_orders().await;
            Box::pin(self.remove_orphaned_values()).await;
        };
        let _ = timeout(STOP_TIMEOUT, cleaning).await;
    }
}

impl Acme {
    /// Waits until no running task has a TXT value left in its record.
    async fn wait_for_cancelled_orders(&self) {
        let is_cleaning = || {
            let state = self.state.lock();
            let mut running = state.running.keys().filter_map(|id| state.replica.get(*id));
            running.any(|entry| !entry.record.txt_values.is_empty())
        };
        while is_cleaning() {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Removes `values` through their DNS providers, and returns those that were removed. A value
    /// is left for a later attempt while another order uses its record set. `held` is the caller's
    /// lock on a record set.
    async fn remove_from_zone(
        &self,
        record: &Record,
        values: &[TxtValue],
        held: Option<OwnedMutexGuard<()>>,
    ) -> Vec<TxtValue> {
        let (name, mut removed) = (record.key.name.as_deref(), Vec::new());
        for txt in values {
            let provider = self.state.lock().dns_providers.get(&txt.provider).cloned();
            let Some(provider) = provider else { continue };
            let lock = self.record_set_lock(txt);
            let is_held =
                held.as_ref().is_some_and(|held| Arc::ptr_eq(OwnedMutexGuard::mutex(held), &lock));
            let needs_lock = !is_held && matches!(provider, DnsProvider::Hook { .. });
            let Ok(_record_set) = needs_lock.then(|| lock.try_lock_owned()).transpose() else {
                tracing::info!(target: LOG_TARGET, name, "postponing the removal of a dns-01 record");
                continue;
            };
            let _turn = self.lock_hook(&provider).await;
            match provider.remove(&self.deps.resolver, txt).await {
                Ok(()) => removed.push(txt.clone()),
                Err(error) => {
                    tracing::warn!(target: "tidegate::acme::ca::issue", name, error, "cannot remove the dns-01 record")
                }
            }
        }
        removed
    }

    /// Returns the lock for the record set of `txt`, and creates it if necessary. Also drops the
    /// locks that are no longer in use.
    fn record_set_lock(&self, txt: &TxtValue) -> Arc<tokio::sync::Mutex<()>> {
        let (mut state, owner) = (self.state.lock(), txt.owner.to_ascii_lowercase());
        let locks = &mut state.record_set_locks;
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&owner).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(owner, Arc::downgrade(&lock));
        lock
    }

    /// Takes the lock that serializes the calls of a hook program, which may read and rewrite a
    /// whole zone. A DNS server needs no lock, so the result is `None` for it.
    async fn lock_hook(&self, provider: &DnsProvider) -> Option<OwnedMutexGuard<()>> {
        let DnsProvider::Hook { program, .. } = provider else { return None };
        let lock = Arc::clone(self.state.lock().hook_locks.entry(program.clone()).or_default());
        Some(lock.lock_owned().await)
    }
}

fn report_abandoned(txt: &TxtValue) {
    tracing::error!(target: LOG_TARGET, name = txt.owner, value = txt.value, "giving up on removing a dns-01 record");
}
