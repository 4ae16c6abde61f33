//! Takes one name from a new or resumed order to a certificate.
//!
//! A failed challenge invalidates its order, so each further challenge type needs a new order.

use http::StatusCode;
use instant_acme::{Error, Identifier, NewOrder, Order, OrderStatus};
use tidegate_base::common::text::printable;
use tidegate_base::common::time;

use super::certificate::{check_chain, generate_key, renewal_id, signing_request};
use super::error::{describe, failed, is_unauthorized, keep_order, order_step_failed, status_of};
use super::http::with_retry_after;
use super::poll::{POLL_TIMEOUT, Poll};
use super::replacement::{is_lost, is_stuck, is_unwanted};
use super::validate::{Authorization, Offer, authorization, usable_kinds, validate};
use crate::certificates::LoadedCertificate;
use crate::order::{Challenge, ChallengeKind, Failure, FailureKind, Issued, Journal, PendingOrder};
use crate::plan::IssuerPlan;

const CREATE: &str = "create the order";
const FETCH: &str = "fetch the order";

/// The state of one call to `Ca::issue`.
pub(super) struct Issuance<'a, J> {
    account: &'a instant_acme::Account,
    name: &'a str,
    issuer: &'a IssuerPlan,
    previous: Option<&'a Issued>,
    journal: &'a J,
    /// The challenge types that have not failed yet, in order of preference.
    remaining: Vec<ChallengeKind>,
    /// The error of each challenge type that has failed.
    errors: Vec<String>,
    /// Whether the CA has counted a failed validation.
    has_failed_validation: bool,
}

/// An order at the CA, with the record of it that the journal stores.
struct Attempt {
    order: Order,
    record: PendingOrder,
    is_resumed: bool,
}

impl<'a, J: Journal> Issuance<'a, J> {
    pub(super) fn new(
        account: &'a instant_acme::Account,
        name: &'a str,
        issuer: &'a IssuerPlan,
        previous: Option<&'a Issued>,
        journal: &'a J,
    ) -> Self {
        let preferred = previous.and_then(|previous| previous.challenge);
        Issuance {
            account,
            name,
            issuer,
            previous,
            journal,
            remaining: usable_kinds(name, &issuer.challenges, preferred),
            errors: Vec::new(),
            has_failed_validation: false,
        }
    }

    /// Obtains the certificate, starting with the `pending` order if there is one. The message of a
    /// failure includes the error of every challenge type that was attempted.
    pub(super) async fn run(mut self, pending: Option<PendingOrder>) -> Result<Issued, Failure> {
        let result = self.attempt_orders(pending).await;
        result.map_err(|failure| {
            self.errors.push(failure.message);
            self.errors.retain(|error| !error.is_empty());
            // A quick retry would repeat the failed validation, which the CA counts.
            let is_quick = matches!(failure.kind, FailureKind::Unavailable | FailureKind::Local);
            let is_counted = is_quick && self.has_failed_validation;
            let kind = if is_counted { FailureKind::Validation } else { failure.kind };
            Failure { kind, message: self.errors.join("; "), ..failure }
        })
    }

    /// Completes the `pending` order or a new one. If validation fails, creates another order for
    /// the next challenge type, until a certificate is issued or no type is left.
    async fn attempt_orders(&mut self, pending: Option<PendingOrder>) -> Result<Issued, Failure> {
        let mut resumed = match pending {
            Some(record) => self.resume(record).await?,
            None => None,
        };
        loop {
            let mut attempt = match resumed.take() {
                Some(attempt) => attempt,
                None if self.remaining.is_empty() => return Err(self.exhausted()),
                None => self.create().await?,
            };
            let kinds_before = self.remaining.len();
            let failure = match self.complete(&mut attempt).await {
                Ok(issued) => return Ok(issued),
                Err(failure) => failure,
            };
            // After a temporary failure, the order stays in the journal so that the retry can
            // resume it, unless it has been stuck for too long.
            if !matches!(failure.kind, FailureKind::Validation | FailureKind::Rejected) {
                let order = (&attempt.record, attempt.order.state().status);
                if is_stuck(order, &failure, self.previous_lifetime(), time::unix_ms()) {
                    self.abandon().await?;
                }
                return Err(failure);
            }
            self.abandon().await?;
            // Each new order must use up a challenge type, which bounds this loop.
            let can_fall_back = failure.kind == FailureKind::Validation
                && self.remaining.len() < kinds_before
                && self.journal.may_fall_back();
            if !attempt.is_resumed && !can_fall_back {
                return Err(failure);
            }
        }
    }

    /// Fetches the stored order `record` so that it can be continued. Returns `None` if a new order
    /// is needed, because the stored one is unwanted, belongs to another account or profile, or no
    /// longer exists.
    async fn resume(&mut self, record: PendingOrder) -> Result<Option<Attempt>, Failure> {
        if record.account_url == self.account.id() {
            match self
                .account
                .order(record.url.clone())
                .await
                .map_err(|e| order_step_failed(FETCH, e))
            {
                Ok(mut order) => {
                    // A valid order already has a certificate, so it is used even if an operator
                    // has requested a new order.
                    let is_kept =
                        !is_unwanted(&record) || order.state().status == OrderStatus::Valid;
                    let (wanted, actual) = (&self.issuer.profile, &order.state().profile);
                    if is_kept && (wanted.is_none() || actual.is_none() || wanted == actual) {
                        let started = record.challenge.as_ref().map(|challenge| challenge.kind);
                        // Move the challenge type that was in progress to the front.
                        self.remaining.sort_by_key(|kind| Some(*kind) != started);
                        return Ok(Some(Attempt { order, record, is_resumed: true }));
                    }
                }
                Err(failure) if failure.kind == FailureKind::Rejected => {}
                // The order stays in the journal unless the CA accepts a new one.
                Err(failure) if is_lost(&record, &failure) => return Ok(None),
                Err(failure) => return Err(failure),
            }
        }
        self.abandon().await?;
        Ok(None)
    }

    /// Creates an order and a key for its certificate, and saves both in the journal. A renewal
    /// names the certificate that it replaces (RFC 9773). If the CA objects to that, a plain order
    /// is created instead.
    async fn create(&self) -> Result<Attempt, Failure> {
        self.check_profile()?;
        let identifiers = [match self.name.parse() {
            Ok(ip) => Identifier::Ip(ip),
            Err(_) => Identifier::Dns(self.name.to_owned()),
        }];
        let request = || match &self.issuer.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };
        let mut order = None;
        if let Some(id) = self.previous.and_then(|previous| renewal_id(&previous.chain)) {
            match self.account.new_order(&request().replaces(id)).await {
                Ok(created) => order = Some(created),
                Err(error) => ignore_if_caused_by_replaces(error)?,
            }
        }
        let order = match order {
            Some(order) => order,
            None => self.account.new_order(&request()).await.map_err(creation_failed)?,
        };
        let record = PendingOrder {
            url: order.url().to_owned(),
            account_url: self.account.id().to_owned(),
            created_ms: time::unix_ms(),
            key: generate_key()?,
            challenge: None,
            failures: 0,
            is_txt_listed: true,
            is_validated: false,
        };
        self.journal.save(Some(record.clone())).await?;
        Ok(Attempt { order, record, is_resumed: false })
    }

    /// Checks that the CA offers the configured profile, if one is set. A CA without profiles would
    /// ignore the field and issue another kind of certificate.
    fn check_profile(&self) -> Result<(), Failure> {
        let Some(profile) = &self.issuer.profile else { return Ok(()) };
        let mut offered: Vec<&str> = self.account.profiles().map(|meta| meta.name).collect();
        if offered.contains(&profile.as_str()) {
            return Ok(());
        }
        offered.sort_unstable();
        let hint = match offered.is_empty() {
            true => "it has no profiles, so remove `profile`".to_owned(),
            false => format!("use one of: {}", printable(&offered.join(", "), 200)),
        };
        let message = format!("the CA does not offer the profile `{profile}`; {hint}");
        Err(Failure::new(FailureKind::Rejected, message))
    }

    /// Advances an order from any status. After a `Validation` or `Rejected` failure, the order is
    /// of no further use.
    async fn complete(&mut self, attempt: &mut Attempt) -> Result<Issued, Failure> {
        if attempt.order.state().status == OrderStatus::Pending {
            self.authorize(attempt).await?;
        }
        self.journal.remove_txt().await;
        let Attempt { order, record, .. } = attempt;
        wait_while(order, OrderStatus::Pending).await?;
        if order.state().status == OrderStatus::Ready {
            record.is_validated = true;
            self.journal.save(Some(record.clone())).await?;
            finalize(order, &signing_request(self.name, &record.key)?).await?;
        }
        wait_while(order, OrderStatus::Processing).await?;
        if order.state().status != OrderStatus::Valid {
            let reason = order.state().error.as_ref().map_or("no details".to_owned(), describe);
            let message = format!("the CA did not complete the order: {reason}");
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        let chain = order.certificate().await;
        let chain = chain
            .map_err(|e| keep_order(failed("download the certificate", e)))?
            .unwrap_or_default();
        check_chain(&chain, &record.key)?;
        let challenge = record.challenge.as_ref().map(|challenge| challenge.kind);
        let challenge = challenge.or(self.previous.and_then(|previous| previous.challenge));
        Ok(Issued { chain, key: record.key.clone(), challenge })
    }

    /// Proves control of the name with one challenge, unless the name is already authorized.
    async fn authorize(&mut self, attempt: &mut Attempt) -> Result<(), Failure> {
        let offers = match authorization(&mut attempt.order).await? {
            Authorization::Valid => return Ok(()),
            Authorization::Pending(offers) => offers,
            Authorization::Invalid(rejection) => {
                return Err(Failure::new(FailureKind::Validation, rejection.reason));
            }
        };
        let offer = self.publish_challenge(attempt, &offers).await?;
        let Err(rejection) = validate(&mut attempt.order, offer).await? else { return Ok(()) };
        // A validation that another process started may have failed only because that one exited.
        if !(attempt.is_resumed && offer.is_started) {
            self.has_failed_validation = true;
            self.give_up_on(offer.kind, &rejection.reason);
            // Every type except dns-01 starts with the same address lookup.
            if rejection.is_dns_error && offer.kind != ChallengeKind::Dns01 {
                self.remaining.retain(|kind| *kind == ChallengeKind::Dns01);
            }
        }
        // The message is empty because `run` adds the errors that `give_up_on` has recorded.
        Err(Failure::new(FailureKind::Validation, ""))
    }

    /// Makes the response to the first workable challenge available to the CA.
    async fn publish_challenge<'o>(
        &mut self,
        attempt: &mut Attempt,
        offers: &'o [Offer],
    ) -> Result<&'o Offer, Failure> {
        let is_started = |kind| offers.iter().any(|offer| offer.kind == kind && offer.is_started);
        // Prefer a challenge that the CA is already validating (`false` sorts first).
        self.remaining.sort_by_key(|kind| !is_started(*kind));
        while let Some(&kind) = self.remaining.first() {
            let Some(offer) = offers.iter().find(|offer| offer.kind == kind) else {
                self.give_up_on(kind, "the CA does not offer this challenge type");
                continue;
            };
            let key_authorization = format!("{}.{}", offer.token, self.account.key_thumbprint());
            let challenge = Some(Challenge {
                kind,
                token: offer.token.clone(),
                key_authorization: key_authorization.clone(),
            });
            if attempt.record.challenge != challenge {
                self.journal.remove_txt().await;
                attempt.record.challenge = challenge;
            }
            self.journal.save(Some(attempt.record.clone())).await?;
            // Nodes serve http-01 and tls-alpn-01 from the saved order. Only dns-01 needs a further
            // step.
            if kind != ChallengeKind::Dns01 {
                return Ok(offer);
            }
            match self.journal.publish_txt(&key_authorization).await? {
                Ok(()) => return Ok(offer),
                Err(error) => self.give_up_on(kind, &error),
            }
        }
        Err(self.exhausted())
    }

    fn give_up_on(&mut self, kind: ChallengeKind, reason: &str) {
        self.remaining.retain(|remaining| *remaining != kind);
        self.errors.push(format!("{kind}: {reason}"));
    }

    /// The failure when no challenge type is left. `run` adds the error of each type.
    fn exhausted(&self) -> Failure {
        match (self.has_failed_validation, self.errors.is_empty()) {
            (true, _) => Failure::new(FailureKind::Validation, ""),
            (false, false) => Failure::new(FailureKind::Local, ""),
            (false, true) => {
                Failure::new(FailureKind::Local, "no configured challenge type supports this name")
            }
        }
    }

    /// Gives up the current order: removes its TXT values and clears it from the journal.
    async fn abandon(&self) -> Result<(), Failure> {
        self.journal.remove_txt().await;
        self.journal.save(None).await
    }

    fn previous_lifetime(&self) -> Option<u64> {
        let info = LoadedCertificate::parse(self.name, self.previous?).ok()?.info;
        info.not_after_ms.checked_sub(info.not_before_ms)
    }
}

/// Converts an error from creating an order. Here, 401 `unauthorized` means that the account is
/// deactivated (RFC 8555, section 7.3.6). That does not hold at later steps, where some CAs also
/// use it for an order that belongs to another account.
fn creation_failed(error: Error) -> Failure {
    match is_unauthorized(&error) && status_of(&error) == Some(StatusCode::UNAUTHORIZED) {
        true => Failure { kind: FailureKind::AccountInvalid, ..failed(CREATE, error) },
        false => failed(CREATE, error),
    }
}

/// Returns `Ok` if the order should be sent again without `replaces`. RFC 9773 defines only 409
/// `alreadyReplaced`, but CAs also use other statuses for a certificate that they do not know.
fn ignore_if_caused_by_replaces(error: Error) -> Result<(), Failure> {
    let is_suspect = status_of(&error).is_some_and(|s| matches!(s.as_u16(), 400 | 404 | 409 | 500));
    match failed(CREATE, error) {
        Failure { kind: FailureKind::Rejected, .. } => Ok(()),
        Failure { kind: FailureKind::Unavailable, retry_after: None, .. } if is_suspect => Ok(()),
        failure => Err(failure),
    }
}

/// Submits the signing request. If the CA rejects it or is unavailable, and has not requested a
/// delay, the order is fetched again to find out whether it was finalized anyway.
async fn finalize(order: &mut Order, csr: &[u8]) -> Result<(), Failure> {
    let Err(error) = order.finalize_csr(csr).await else { return Ok(()) };
    let failure = order_step_failed("finalize the order", error);
    if !matches!(failure.kind, FailureKind::Rejected | FailureKind::Unavailable)
        || failure.retry_after.is_some()
    {
        return Err(failure);
    }
    match order.refresh().await.map_err(|error| order_step_failed(FETCH, error))?.status {
        // The CA rejects a second finalization, such as ours after the previous owner's.
        OrderStatus::Processing | OrderStatus::Valid => Ok(()),
        // The retry needs a new order, which counts against the CA's limits.
        OrderStatus::Invalid => Err(Failure { kind: FailureKind::Rejected, ..failure }),
        _ => Err(failure),
    }
}

/// Polls the order until it leaves `status`.
async fn wait_while(order: &mut Order, status: OrderStatus) -> Result<(), Failure> {
    let (mut poll, mut retry_after) = (Poll::new(), None);
    while order.state().status == status {
        let Some(delay) = poll.next_delay(retry_after)? else {
            let message =
                format!("the CA did not process the order in {}s", POLL_TIMEOUT.as_secs());
            return Err(Failure::new(FailureKind::Unavailable, message));
        };
        tokio::time::sleep(delay).await;
        let (state, delay) = with_retry_after(order.refresh()).await;
        state.map_err(|error| order_step_failed(FETCH, error))?;
        retry_after = delay;
    }
    Ok(())
}
