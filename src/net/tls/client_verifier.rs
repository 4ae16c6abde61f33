//! Verification of client certificates, and the identity that they give.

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
use crate::base::Identity;

/// Accepts certificates that the authorities have signed and not revoked, if they hold a name.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    by_authority: Arc<dyn ClientCertVerifier>,
    /// The same with each set of revocation lists. Authorities that renewed their key and kept
    /// their name need several; empty: nothing is revoked.
    by_lists: Vec<Arc<dyn ClientCertVerifier>>,
    pub(super) required: bool,
}

/// Rules of authorization and limits go by names: a certificate without one would slip past them
/// all.
#[derive(Debug, thiserror::Error)]
#[error("it has no identity (no common name, DNS name or URI)")]
struct Nameless;

impl ClientVerifier {
    pub(super) fn new(plan: &ClientsPlan) -> Result<ClientVerifier, SetupError> {
        let roots = Arc::new(plan.ca.store());
        let verifier = |lists: Vec<CertificateRevocationListDer<'static>>| {
            let (roots, provider) = (Arc::clone(&roots), Arc::clone(provider()));
            // The whole chain is checked, and a certificate whose issuer has no list is refused: as
            // OpenSSL does it wherever it checks at all. A list that is out of date holds until a
            // newer one comes.
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots, provider).with_crls(lists);
            let builder = if plan.required { builder } else { builder.allow_unauthenticated() };
            builder.build().map_err(|error| SetupError::Clients(error.to_string()))
        };
        let sets = plan.crl.as_ref().map(|lists| lists.sets(&plan.ca.certificates));
        let by_lists = sets.into_iter().flatten().map(verifier).collect::<Result<_, _>>()?;
        Ok(ClientVerifier {
            by_authority: verifier(Vec::new())?,
            by_lists,
            required: plan.required,
        })
    }

    /// Whether the chain is good and none of it revoked.
    fn verify_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        for verifier in &self.by_lists {
            match verifier.verify_client_cert(end_entity, intermediates, now) {
                Err(error) if is_of_another_key(&error) => {}
                verdict => return verdict,
            }
        }
        let verified = self.by_authority.verify_client_cert(end_entity, intermediates, now)?;
        match self.by_lists.is_empty() {
            true => Ok(verified),
            // Its issuer is trusted and has no list, only a namesake has.
            false => Err(CertificateError::UnknownRevocationStatus.into()),
        }
    }
}

/// Whether a list is at fault that another key of the same name has signed. With such a fault
/// nothing is said yet: rustls reports one only where no certificate was found revoked.
fn is_of_another_key(error: &Error) -> bool {
    use {CertRevocationListError as List, CertificateError as Bad};
    matches!(
        error,
        Error::InvalidCertRevocationList(
            List::BadSignature | List::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        ) | Error::InvalidCertificate(
            Bad::BadSignature | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        )
    )
}

/// The identity of a client certificate's holder.
pub(super) fn identity(certificate: &CertificateDer<'_>) -> Result<Identity, CertificateError> {
    let info = CertInfo::of(certificate).map_err(|_| CertificateError::BadEncoding)?;
    if info.identity.names().all(str::is_empty) {
        return Err(CertificateError::Other(OtherError(Arc::new(Nameless))));
    }
    Ok(info.identity)
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.by_authority.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verify_chain(end_entity, intermediates, now)?;
        identity(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_authority.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.by_authority.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_authority.supported_verify_schemes()
    }
}
