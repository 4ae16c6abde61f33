//! Client certificate verification and identity extraction.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertRevocationListError, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, SignatureScheme,
};

use super::cert_info::CertInfo;
use super::plan::ClientsPlan;
use super::provider;
use super::setup_error::SetupError;
use tidegate_base::common::Identity;

/// Accepts a certificate if it chains to a trusted CA, is not revoked, and contains a name.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    without_crls: Arc<dyn ClientCertVerifier>,
    /// One verifier per CRL set. There are several if a CA rotated its key and kept its name, and
    /// none if no CRLs are configured.
    with_crl_sets: Vec<Arc<dyn ClientCertVerifier>>,
    pub(super) required: bool,
}

/// Authorization and limits are keyed by name, so a certificate without one would bypass them.
#[derive(Debug, thiserror::Error)]
#[error("it has no identity (no common name, DNS name or URI)")]
struct MissingIdentity;

impl ClientVerifier {
    pub(super) fn new(plan: &ClientsPlan) -> Result<ClientVerifier, SetupError> {
        let roots = Arc::new(plan.ca.to_root_store());
        let build_verifier = |crls: Vec<CertificateRevocationListDer<'static>>| {
            let (roots, provider) = (Arc::clone(&roots), Arc::clone(provider()));
            // As in OpenSSL with CRL checks enabled, a certificate whose issuer has no CRL is
            // rejected. The entire chain is checked. An expired CRL is enforced until it is
            // replaced.
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots, provider).with_crls(crls);
            let builder = if plan.required { builder } else { builder.allow_unauthenticated() };
            builder.build().map_err(|error| SetupError::Clients(error.to_string()))
        };
        let sets = plan.crl.as_ref().map(|crls| crls.verifier_sets(&plan.ca.certificates));
        let with_crl_sets =
            sets.into_iter().flatten().map(build_verifier).collect::<Result<_, _>>()?;
        Ok(ClientVerifier {
            without_crls: build_verifier(Vec::new())?,
            with_crl_sets,
            required: plan.required,
        })
    }

    /// Verifies the chain and checks that no certificate in it is revoked.
    fn verify_chain(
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
        match self.with_crl_sets.is_empty() {
            true => Ok(verified),
            // The issuer is trusted, but the only CRL is from another CA with the same name.
            false => Err(CertificateError::UnknownRevocationStatus.into()),
        }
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
        return Err(CertificateError::Other(OtherError(Arc::new(MissingIdentity))));
    }
    Ok(info.identity)
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.without_crls.root_hint_subjects()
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
        self.without_crls.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.without_crls.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.without_crls.supported_verify_schemes()
    }
}
