//! Account registration, and the public operations on an account.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use instant_acme::{Error, ExternalAccountKey, Key, NewAccount};
use parking_lot::Mutex;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tidegate_base::common::time;
use tidegate_net::Resolver;

use super::certificate::renewal_id;
use super::error::{failed, is_unauthorized, status_of};
use super::http::Client;
use super::issue::Issuance;
use crate::order::{Account, Failure, FailureKind, Issued, Journal, PendingOrder, RenewalWindow};
use crate::plan::IssuerPlan;
use crate::secret::Secret;

/// The directory is fetched again after this time, because CAs add profiles and move endpoints.
const DIRECTORY_TTL: Duration = Duration::from_secs(3600);

/// One account at one CA. Cheap to clone. Every future may be dropped at any point.
#[derive(Clone)]
pub struct Ca(Arc<Shared>);

struct Shared {
    client: Client,
    directory: String,
    account: Account,
    /// The library's handle, which contains the directory, and the time it was fetched.
    session: Mutex<(instant_acme::Account, Instant)>,
}

impl Ca {
    /// Creates an account with a new key, and agrees to the CA's terms of service.
    pub async fn register(issuer: &IssuerPlan, resolver: &Resolver) -> Result<Account, Failure> {
        let contact = issuer.email.as_deref().map(mailto);
        let contact = contact.as_deref();
        let request = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let eab = issuer.eab.as_ref();
        let eab = eab.map(|eab| ExternalAccountKey::new(eab.key_id.clone(), eab.key.expose()));
        let client = Box::new(Client::new(issuer, resolver));
        let builder = instant_acme::Account::builder_with_http(client);
        let (account, credentials) =
            Box::pin(builder.create(&request, issuer.directory.clone(), eab.as_ref()))
                .await
                .map_err(|error| failed("register an account", error))?;
        let key = Secret::new(credentials.private_key().secret_pkcs8_der().to_vec());
        Ok(Account { url: account.id().to_owned(), key })
    }

    /// Fetches the directory. The CA does not check `account` until it is used.
    pub async fn open(
        issuer: &IssuerPlan,
        resolver: &Resolver,
        account: &Account,
    ) -> Result<Ca, Failure> {
        let client = Client::new(issuer, resolver);
        let session = open_session(&client, &issuer.directory, account).await?;
        Ok(Ca(Arc::new(Shared {
            client,
            directory: issuer.directory.clone(),
            account: account.clone(),
            session: Mutex::new((session, time::now())),
        })))
    }

    /// The CA's current time in Unix milliseconds, estimated from its latest response.
    pub fn time(&self) -> Option<u64> {
        self.0.client.server_time()
    }

    /// Fetches the directory again if it is old, which also keeps [`Ca::time`] accurate.
    pub async fn refresh(&self) -> Result<(), Failure> {
        self.session().await.map(drop)
    }

    /// Replaces or removes the account's contact address.
    pub async fn update_contact(&self, email: Option<&str>) -> Result<(), Failure> {
        let contact = email.map(mailto);
        let contact = contact.as_deref();
        let session = self.session().await?;
        let result = session.update_contacts(contact.as_slice()).await;
        result.map_err(|error| failed("update the account's email address", error))
    }

    /// Requests the renewal window of the PEM `chain`. Returns `None` if the CA does not provide
    /// renewal information.
    pub async fn renewal_window(&self, chain: &str) -> Result<Option<RenewalWindow>, Failure> {
        let Some(id) = renewal_id(chain) else { return Ok(None) };
        let session = self.session().await?;
        let (info, retry_after) = match session.renewal_info(&id).await {
            Ok(response) => response,
            Err(Error::Unsupported(_)) => return Ok(None),
            Err(error) => return Err(failed("fetch renewal information", error)),
        };
        let window = info.suggested_window;
        // RFC 9773, section 4.2, requires treating such a window like a failed request.
        if window.end <= window.start {
            let message = "the CA's renewal window does not end after its start";
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        let millis = |nanos: i128| u64::try_from(nanos / 1_000_000).unwrap_or(0);
        Ok(Some(RenewalWindow {
            start_ms: millis(window.start.unix_timestamp_nanos()),
            end_ms: millis(window.end.unix_timestamp_nanos()),
            retry_after,
        }))
    }

    /// Obtains a certificate for `name`. Resumes `pending` if possible, and otherwise creates an
    /// order. If a challenge fails, the next type in `issuer.challenges` is attempted.
    ///
    /// `previous` is the certificate to replace. The order is saved to `journal` before validation
    /// and before finalization. After a temporary failure it remains there and can be resumed.
    pub async fn issue(
        &self,
        name: &str,
        issuer: &IssuerPlan,
        previous: Option<&Issued>,
        pending: Option<PendingOrder>,
        journal: &impl Journal,
    ) -> Result<Issued, Failure> {
        let session = self.session().await?;
        let issuance = Issuance::new(&session, name, issuer, previous, journal);
        let mut result = Box::pin(issuance.run(pending)).await;
        // Some CAs report an unusable account as a plain rejection or as a 500, so the account is
        // checked separately. A `Retry-After` forbids that extra request.
        if let Err(Failure { kind, retry_after: None, .. }) = &mut result
            && (self.0.client.take_internal_error() || *kind == FailureKind::Rejected)
            && Box::pin(self.is_account_invalid(&session)).await
        {
            *kind = FailureKind::AccountInvalid;
        }
        result
    }

    /// Finds out whether a failure concerned the account, rather than a name or an order.
    async fn is_account_invalid(&self, session: &instant_acme::Account) -> bool {
        // This is the library's only way to send a POST-as-GET to the account URL.
        let Err(error) = session.order(self.0.account.url.clone()).await else { return false };
        if status_of(&error) != Some(StatusCode::INTERNAL_SERVER_ERROR) {
            return is_unauthorized(&error);
        }
        // Caddy returns 500 for an unknown account, except in a lookup (RFC 8555, section 7.3.1).
        let der = || PrivatePkcs8KeyDer::from(self.0.account.key.expose().to_vec());
        let Ok(key) = Key::from_pkcs8_der(der()) else { return false };
        let builder = instant_acme::Account::builder_with_http(Box::new(self.0.client.clone()));
        let lookup = builder.from_key((key, der().into()), self.0.directory.clone()).await;
        lookup.is_err_and(|e| failed("look up the account", e).kind == FailureKind::AccountInvalid)
    }

    /// Returns the library's account handle. If the cached handle is older than `DIRECTORY_TTL`, it
    /// is first replaced with one that has a freshly fetched directory.
    async fn session(&self) -> Result<instant_acme::Account, Failure> {
        let (session, fetched) = self.0.session.lock().clone();
        if time::now() < fetched + DIRECTORY_TTL {
            return Ok(session);
        }
        let session = open_session(&self.0.client, &self.0.directory, &self.0.account).await?;
        *self.0.session.lock() = (session.clone(), time::now());
        Ok(session)
    }
}

async fn open_session(
    client: &Client,
    directory: &str,
    account: &Account,
) -> Result<instant_acme::Account, Failure> {
    let key = PrivatePkcs8KeyDer::from(account.key.expose());
    let builder = instant_acme::Account::builder_with_http(Box::new(client.clone()));
    let session =
        Box::pin(builder.from_parts(account.url.clone(), key, directory.to_owned())).await;
    session.map_err(|error| failed("fetch the CA's directory", error))
}

fn mailto(email: &str) -> String {
    format!("mailto:{email}")
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoJournal;

    impl Journal for NoJournal {
        async fn publish_txt(&self, _: &str) -> Result<Result<(), String>, Failure> {
            Ok(Ok(()))
        }

        fn may_fall_back(&self) -> bool {
            true
        }

        async fn remove_txt(&self) {}

        async fn save(&self, _: Option<PendingOrder>) -> Result<(), Failure> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn closed_port_means_that_the_ca_is_unavailable() {
        // A bound socket that does not listen refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        let issuer = IssuerPlan {
            directory: format!("https://{address}/dir"),
            ca: None,
            email: None,
            profile: None,
            eab: None,
            dns: None,
            challenges: Vec::new(),
        };
        // Spawning also checks that the futures are `Send`.
        let task = tokio::spawn(async move {
            let resolver = Resolver::with_nameserver(address);
            let account = Ca::register(&issuer, &resolver).await?;
            let ca = Ca::open(&issuer, &resolver, &account).await?;
            ca.update_contact(None).await?;
            let issued = ca.issue("a.test", &issuer, None, None, &NoJournal).await?;
            ca.renewal_window(&issued.chain).await
        });
        let failure = task.await.unwrap().unwrap_err();
        assert_eq!(failure.kind, FailureKind::Unavailable);
        assert!(failure.message.contains("Connection refused"), "{failure}");
    }
}
