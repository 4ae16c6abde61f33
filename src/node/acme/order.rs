//! Orders a certificate or requests its renewal information, and records failures.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::job::Job;
use crate::acme::{
    Failure, FailureKind, Journal as _, LoadedCertificate, Obtained, back_off, update_renewal,
};
use crate::base::events::EventKind;
use crate::base::time;

/// Bounds of the pause for all names of a CA that is unavailable or limits requests. The upper bound
/// keeps a failure of one name from blocking the others.
const MIN_DIRECTORY_PAUSE: Duration = Duration::from_secs(1);
const MAX_DIRECTORY_PAUSE: Duration = Duration::from_secs(10);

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
        self.publish_result(|record| record.set_certificate(obtained, time::unix_ms())).await;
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
        if matches!(failure.kind, FailureKind::Unavailable | FailureKind::RateLimited) {
            let pause = failure.retry_after.unwrap_or_default();
            let pause = pause.clamp(MIN_DIRECTORY_PAUSE, MAX_DIRECTORY_PAUSE);
            let until_ms = time::unix_ms() + pause.as_millis() as u64;
            self.context.acme.state.lock().paused.insert(self.account_id(), until_ms);
        }
    }
}
