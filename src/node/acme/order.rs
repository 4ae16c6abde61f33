//! Orders a certificate or requests its renewal information, and records failures.

use std::sync::atomic::Ordering::Relaxed;

use super::job::Job;
use crate::acme::{
    Failure, FailureKind, Journal as _, LoadedCertificate, Obtained, Record, back_off,
    count_early_renewals, directory_pause, update_renewal,
};
use crate::base::events::EventKind;
use crate::base::time;

impl Job<'_> {
    pub(super) async fn order(&self) -> Result<(), Failure> {
        let (acme, record, name) = (&self.context.acme, &self.entry.record, self.subject());
        match &record.order {
            Some(order) => tracing::info!(name, url = order.url, "resuming certificate order"),
            None => tracing::info!(name, directory = record.key.directory, "ordering certificate"),
        }
        let previous = record.certificate.as_ref().map(|obtained| &obtained.issued);
        let session = self.connect().await?;
        let issuing =
            session.ca.issue(name, &self.managed.issuer, previous, record.order.clone(), self);
        let issued = match Box::pin(issuing).await {
            Ok(issued) => issued,
            Err(failure) => {
                self.disconnect(&session, &failure).await;
                return Err(failure);
            }
        };
        let checked = LoadedCertificate::parse(name, &issued).map_err(|error| error.to_string());
        let checked = checked.and_then(|loaded| match time::unix_ms() < loaded.info.not_after_ms {
            true => Ok(loaded.info),
            false => Err("it has already expired; check this host's clock".to_owned()),
        });
        let info = match checked {
            Ok(info) => info,
            Err(reason) => {
                self.save(None).await?;
                let message = format!("the CA returned an unusable certificate: {reason}");
                return Err(Failure::new(FailureKind::Rejected, message));
            }
        };
        acme.issued.fetch_add(1, Relaxed);
        let (node, expires) = (&acme.deps.node_name, time::rfc3339(info.not_after_ms));
        tracing::info!(name, serial = info.serial, expires, "certificate issued");
        let text = format!("{node} obtained a certificate for {name}, valid until {expires}");
        acme.deps.events.tell(EventKind::CertificatesRenewed, name, text);
        let obtained = Obtained { issued, ordered_by: node.to_string() };
        let early_renewals = count_early_renewals(record, self.entry.validity(), time::unix_ms());
        let edit = |record: &mut Record| {
            record.set_certificate(obtained, time::unix_ms());
            record.early_renewals = early_renewals;
        };
        self.publish_result(edit).await;
        Ok(())
    }

    /// A failure only postpones the next check, because the certificate is not due yet.
    pub(super) async fn check_renewal(&self) -> Result<(), Failure> {
        let record = &self.entry.record;
        let Some((obtained, validity)) = record.certificate.as_ref().zip(self.entry.validity())
        else {
            return Ok(());
        };
        let request =
            async { self.connect().await?.ca.renewal_window(&obtained.issued.chain).await };
        let response = Box::pin(request).await;
        if let Err(error) = &response {
            tracing::info!(name = self.subject(), %error, "cannot fetch renewal information");
            self.pause_directory(error);
        }
        let renewal =
            update_renewal(record.renewal, &response, validity, time::unix_ms(), &mut rand::rng());
        if self.write(|record| record.renewal = Some(renewal)).is_ok() {
            self.context.push(self.id()).await;
        }
        Ok(())
    }

    pub(super) async fn fail(&self, failure: &Failure) {
        let (acme, name) = (&self.context.acme, self.subject());
        let circumstances = (self.entry.validity(), self.managed.settings);
        let previous = self.entry.record.backoff.as_ref();
        let backoff = back_off(previous, failure, circumstances, time::unix_ms(), &mut rand::rng());
        let (error, retry_at) = (backoff.message.clone(), time::rfc3339(backoff.retry_at_ms));
        if failure.kind == FailureKind::Superseded
            || self.write(|record| record.backoff = Some(backoff)).is_err()
        {
            return tracing::info!(name, "leaving the certificate order to another process");
        }
        self.pause_directory(failure);
        acme.failed.fetch_add(1, Relaxed);
        let text = if self.entry.record.key.name.is_some() {
            tracing::warn!(name, error, retry_at, "certificate order failed");
            format!("cannot obtain a certificate for {name}: {error}")
        } else {
            tracing::warn!(directory = name, error, retry_at, "ACME account registration failed");
            format!("cannot register an account at {name}: {error}")
        };
        // Retries with the same error would displace other events.
        if previous.is_none_or(|previous| previous.kind != failure.kind) {
            acme.deps.events.tell(EventKind::CertificateOrderFailed, name, text);
        }
        tokio::join!(acme.flush(), self.context.push(self.id()));
    }

    fn pause_directory(&self, failure: &Failure) {
        let (mut state, now_ms) = (self.context.acme.state.lock(), time::unix_ms());
        let records = state.replica.managed().map(|(_, entry)| &entry.record);
        let limited = records
            .filter(|record| record.backoff.as_ref().is_some_and(|b| b.not_before_ms > now_ms))
            .filter(|record| record.key.directory == self.managed.issuer.directory)
            .count();
        if let Some(pause_ms) = directory_pause(failure, limited) {
            let until_ms = state.paused.entry(self.account_id()).or_default();
            *until_ms = (*until_ms).max(now_ms + pause_ms);
        }
    }
}
