//! Registers, connects and replaces the account of a directory.

use std::sync::Arc;

use tidegate_acme::{Ca, Failure, FailureKind, Record, RecordKey, Registration, back_off};
use tidegate_base::common::time;

use super::job::{Job, superseded};
use super::state::Session;

const LOG_TARGET: &str = "tidegate::node::acme::account";

/// An account that the CA rejects within this time of its registration is replaced only after a
/// delay, so that such a CA does not cause a loop of registrations.
const NEW_ACCOUNT_MS: u64 = 3_600_000;

impl Job<'_> {
    /// Registers an account with the CA, and stores it on all nodes.
    pub(super) async fn register(&self) -> Result<(), Failure> {
        let (issuer, resolver) = (&self.managed.issuer, &self.context.acme.deps.resolver);
        // Some external account keys work only once, so find out first whether the result can be
        // stored.
        self.commit(|_| ()).await?;
        let account = Ca::register(issuer, resolver).await?;
        tracing::info!(target: LOG_TARGET, directory = issuer.directory, url = account.url, "ACME account registered");
        let registration =
            Registration { account, email: issuer.email.clone(), created_ms: time::unix_ms() };
        self.publish_result(|record| {
            (record.registration, record.backoff) = (Some(registration), None)
        })
        .await;
        Ok(())
    }

    /// Returns a session for the account of this job's directory. The cached session is reused if
    /// the account, the trusted CAs and the email address are unchanged. Otherwise a new session is
    /// opened, and a changed email address is sent to the CA.
    pub(super) async fn connect(&self) -> Result<Session, Failure> {
        let (acme, issuer) = (&self.context.acme, &self.managed.issuer);
        let (registration, cached) = {
            let state = acme.state.lock();
            let account = state.replica.account(&issuer.directory);
            let registration = account.and_then(|entry| entry.record.registration.clone());
            (registration.ok_or_else(superseded)?, state.sessions.get(&issuer.directory).cloned())
        };
        if let Some(session) = cached
            && session.account_url == registration.account.url
            && session.issuer.ca == issuer.ca
            && session.issuer.email == issuer.email
        {
            Box::pin(session.ca.refresh()).await?;
            return Ok(session);
        }
        let ca = Box::pin(Ca::open(issuer, &acme.deps.resolver, &registration.account)).await?;
        if registration.email != issuer.email {
            match Box::pin(ca.update_contact(issuer.email.as_deref())).await {
                Ok(()) => {
                    let edit = |record: &mut Record| {
                        if let Some(stored) = &mut record.registration {
                            stored.email.clone_from(&issuer.email);
                        }
                    };
                    self.edit_account(&registration.account.url, edit).await;
                }
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot update the ACME contact address")
                }
            }
        }
        let session =
            Session { account_url: registration.account.url, issuer: Arc::clone(issuer), ca };
        acme.state.lock().sessions.insert(issuer.directory.clone(), session.clone());
        Ok(session)
    }

    /// Drops the cached CA session after a failed order, so that the next task fetches the CA's
    /// directory again. If the CA no longer accepts the account, the account is discarded too.
    pub(super) async fn disconnect(&self, session: &Session, failure: &Failure) {
        self.context.acme.state.lock().sessions.remove(&self.managed.issuer.directory);
        if failure.kind == FailureKind::AccountInvalid {
            let discard = |record: &mut Record| self.discard_invalid_account(record, failure);
            self.edit_account(&session.account_url, discard).await;
        }
    }

    /// Removes the account from `record`, so that a new one is registered. That registration is
    /// delayed if the account was itself a recent replacement, to avoid a loop.
    fn discard_invalid_account(&self, record: &mut Record, failure: &Failure) {
        let now_ms = time::unix_ms();
        let created_ms = record.registration.as_ref().map_or(now_ms, |account| account.created_ms);
        let is_recent = now_ms.saturating_sub(created_ms) < NEW_ACCOUNT_MS;
        let is_replacement = record.generation > 0;
        record.discard_account();
        if is_recent && is_replacement {
            // `Rejected` selects a long delay, whereas `AccountInvalid` is retried within seconds.
            let failure = Failure { kind: FailureKind::Rejected, ..failure.clone() };
            let settings = self.managed.settings;
            record.backoff =
                Some(back_off(None, &failure, (None, settings), now_ms, &mut rand::rng()));
        }
    }

    /// Changes the account's record, unless the account at `url` has already been replaced.
    async fn edit_account(&self, url: &str, edit: impl FnOnce(&mut Record)) {
        let (acme, key) = (&self.context.acme, RecordKey::account(&self.managed.issuer.directory));
        let is_current = |r: &Record| r.registration.as_ref().is_some_and(|r| r.account.url == url);
        if acme.edit(&mut acme.state.lock(), &key, is_current, edit).is_some() {
            self.context.push(key.id()).await;
        }
    }
}
