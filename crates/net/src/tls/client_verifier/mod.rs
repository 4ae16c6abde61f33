//! Client certificate verification and identity extraction.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertRevocationListError, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, RootCertStore, SignatureScheme,
};

use super::cert_info::CertInfo;
use super::material::CaPurpose;
use super::plan::ClientsPlan;
use super::provider;
use super::setup_error::SetupError;
use tidegate_base::common::Identity;

/// Accepts a certificate if it chains to an unexpired CA, is not revoked, and contains a name.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    plan: ClientsPlan,
    /// Uses all CAs and CRLs, whatever their dates.
    complete: ChainVerifier,
    /// The times at which a CA or a CRL lapses, in ascending order.
    lapses_ms: Vec<u64>,
    /// The verifier that applies from a lapse until the next one, and the time of that lapse.
    narrowed: Mutex<Option<(u64, Arc<ChainVerifier>)>>,
    pub(super) required: bool,
}

/// Verifies certificates against a fixed set of CAs and CRLs.
#[derive(Debug)]
struct ChainVerifier {
    without_crls: Arc<dyn ClientCertVerifier>,
    /// One verifier per CRL set. There are several if a CA rotated its key and kept its name.
    with_crl_sets: Vec<Arc<dyn ClientCertVerifier>>,
    requires_crl: bool,
}

/// The rejections for which rustls has no error.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    /// Authorization and limits are keyed by name, so a certificate without one would bypass them.
    #[error("it has no identity (no common name, DNS name or URI)")]
    MissingIdentity,
    #[error("its CA has expired; renew the CA certificate in `client_ca`")]
    ExpiredCa,
    #[error("its issuer's revocation list is overdue; put a current CRL in `client_crl`")]
    OverdueCrl,
}

impl From<Rejection> for CertificateError {
    fn from(rejection: Rejection) -> Self {
        CertificateError::Other(OtherError(Arc::new(rejection)))
    }
}

impl ClientVerifier {
    pub(super) fn new(plan: &ClientsPlan) -> Result<ClientVerifier, SetupError> {
        let ca = Arc::new(plan.ca.restricted_to(CaPurpose::Clients));
        let plan = &ClientsPlan { ca, ..plan.clone() };
        let mut lapses_ms: Vec<_> = plan.lapses().iter().map(|lapse| lapse.at_ms).collect();
        lapses_ms.sort_unstable();
        Ok(ClientVerifier {
            plan: plan.clone(),
            complete: ChainVerifier::new(plan, plan.ca.to_root_store(), 0)?,
            lapses_ms,
            narrowed: Mutex::default(),
            required: plan.required,
        })
    }

    /// Verifies the chain with the CAs and CRLs that have not lapsed at `now`.
    fn verify_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let now_ms = now.as_secs().saturating_mul(1000);
        let Some(&lapse_ms) = self.lapses_ms.iter().rfind(|at_ms| **at_ms <= now_ms) else {
            return self.complete.verify(end_entity, intermediates, now);
        };
        let narrowed = self.narrowed_at(lapse_ms);
        let rejection = match narrowed.map(|chains| chains.verify(end_entity, intermediates, now)) {
            Some(Ok(verified)) => return Ok(verified),
            Some(Err(Error::InvalidCertificate(CertificateError::UnknownRevocationStatus))) => {
                Rejection::OverdueCrl
            }
            Some(Err(_)) | None => Rejection::ExpiredCa,
        };
        // The lapse is the cause only if the certificate has no other error.
        self.complete.verify(end_entity, intermediates, now)?;
        Err(Error::InvalidCertificate(rejection.into()))
    }

    /// The verifier that applies after the lapse at `lapse_ms`, or `None` if all CAs have expired.
    fn narrowed_at(&self, lapse_ms: u64) -> Option<Arc<ChainVerifier>> {
        let mut narrowed = self.narrowed.lock();
        if let Some((at_ms, verifier)) = &*narrowed
            && *at_ms == lapse_ms
        {
            return Some(Arc::clone(verifier));
        }
        let roots = self.plan.ca.unexpired_root_store(lapse_ms);
        let verifier = Arc::new(ChainVerifier::new(&self.plan, roots, lapse_ms).ok()?);
        *narrowed = Some((lapse_ms, Arc::clone(&verifier)));
        Some(verifier)
    }
}

impl ChainVerifier {
    /// Trusts `roots`, and uses the CRLs of `plan` that have not lapsed at `now_ms`.
    fn new(plan: &ClientsPlan, roots: RootCertStore, now_ms: u64) -> Result<Self, SetupError> {
        let roots = Arc::new(roots);
        let build_verifier = |crls: Vec<CertificateRevocationListDer<'static>>| {
            let (roots, provider) = (Arc::clone(&roots), Arc::clone(provider()));
            // As in OpenSSL with CRL checks enabled, a certificate whose issuer has no CRL is
            // rejected. The entire chain is checked.
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots, provider).with_crls(crls);
            let builder = if plan.required { builder } else { builder.allow_unauthenticated() };
            builder.build().map_err(|error| SetupError::Clients(error.to_string()))
        };
        let without_crls = build_verifier(Vec::new())?;
        let sets = plan.crl.as_ref().map(|crls| crls.verifier_sets(&plan.ca.certificates, now_ms));
        let with_crl_sets =
            sets.into_iter().flatten().map(build_verifier).collect::<Result<_, _>>()?;
        Ok(ChainVerifier { without_crls, with_crl_sets, requires_crl: plan.crl.is_some() })
    }

    /// Verifies the chain and checks that no certificate in it is revoked.
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        for verifier in &self.with_crl_sets {
            match verifier.verify_client_cert(end_entity, intermediates, now) {
                // This set has the CRL of another key with the same issuer name, so try the next.
                Err(error) if is_crl_key_mismatch(&error) => {}
                result => return result,
            }
        }
        let verified = self.without_crls.verify_client_cert(end_entity, intermediates, now)?;
        if self.requires_crl {
            // The issuer is trusted, but its CRL has lapsed or is from another CA with the same name.
            return Err(CertificateError::UnknownRevocationStatus.into());
        }
        Ok(verified)
    }
}

/// Whether verification failed because a CRL was signed by another key with the same issuer name.
/// The result is then inconclusive: rustls reports this error only if it found no revoked
/// certificate.
fn is_crl_key_mismatch(error: &Error) -> bool {
    use CertRevocationListError as List;
    use CertificateError as Bad;
    matches!(
        error,
        Error::InvalidCertRevocationList(
            List::BadSignature | List::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        ) | Error::InvalidCertificate(
            Bad::BadSignature | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        )
    )
}

/// Extracts the client's identity from its certificate.
pub(super) fn extract_identity(
    certificate: &CertificateDer<'_>,
) -> Result<Identity, CertificateError> {
    let info = CertInfo::of(certificate).map_err(|_| CertificateError::BadEncoding)?;
    if info.identity.names().all(str::is_empty) {
        return Err(Rejection::MissingIdentity.into());
    }
    Ok(info.identity)
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.complete.without_crls.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verify_chain(end_entity, intermediates, now)?;
        extract_identity(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.complete.without_crls.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.complete.without_crls.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.complete.without_crls.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
