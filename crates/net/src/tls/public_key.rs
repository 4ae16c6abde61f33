//! Signature verification with a certificate's bare public key, ignoring the certificate's version,
//! names and validity period.

use der::asn1::{AnyRef, BitStringRef};
use der::{Decode as _, Error, Reader as _, SliceReader};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer,
};

use super::provider;

/// The DER tag of the certificate's version field.
const VERSION_TAG: u8 = 0xa0;

/// A public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublicKey {
    /// The DER-encoded SubjectPublicKeyInfo.
    pub(super) info: SubjectPublicKeyInfoDer<'static>,
    /// The algorithm, in the format of [`SignatureVerificationAlgorithm::public_key_alg_id`].
    algorithm: Vec<u8>,
    key: Vec<u8>,
}

impl PublicKey {
    /// Extracts the key from a certificate of any X.509 version, without validating other fields.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Result<PublicKey, Error> {
        let info =
            SliceReader::new(SignedData::parse(certificate)?.content)?.sequence(|fields| {
                // Skip the serial number, which is preceded by the version except in v1 certificates.
                if fields.tlv_bytes()?.starts_with(&[VERSION_TAG]) {
                    fields.tlv_bytes()?;
                }
                // Skip the signature algorithm, issuer, validity and subject.
                for _ in 0..4 {
                    fields.tlv_bytes()?;
                }
                let info = fields.tlv_bytes()?;
                while !fields.is_finished() {
                    fields.tlv_bytes()?;
                }
                Ok::<_, Error>(info)
            })?;
        let (algorithm, key) = SliceReader::new(info)?.sequence(|parts| {
            let algorithm = AnyRef::decode(parts)?.value();
            Ok::<_, Error>((algorithm, BitStringRef::decode(parts)?.raw_bytes()))
        })?;
        Ok(PublicKey {
            info: info.to_vec().into(),
            algorithm: algorithm.to_vec(),
            key: key.to_vec(),
        })
    }

    /// Whether `signature` is valid for `message` under this key and one of `algorithms`.
    pub(super) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        algorithms.iter().any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == self.algorithm
                && algorithm.verify_signature(&self.key, message, signature).is_ok()
        })
    }

    /// Whether this key signed the CRL.
    pub(super) fn has_signed_crl(&self, list: &CertificateRevocationListDer<'_>) -> bool {
        let Ok(SignedData { content, algorithm, signature }) = SignedData::parse(list) else {
            return false;
        };
        let supported = provider().signature_verification_algorithms.all.iter().copied();
        let matching: Vec<_> = supported
            .filter(|candidate| candidate.signature_alg_id().as_ref() == algorithm)
            .collect();
        self.has_signed(content, signature, &matching)
    }
}

/// The outer structure that certificates and CRLs share.
struct SignedData<'a> {
    /// The exact bytes that were signed.
    content: &'a [u8],
    /// The algorithm, in the format of [`SignatureVerificationAlgorithm::signature_alg_id`].
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> SignedData<'a> {
    fn parse(bytes: &'a [u8]) -> Result<SignedData<'a>, Error> {
        SliceReader::new(bytes)?.sequence(|parts| {
            let content = parts.tlv_bytes()?;
            let algorithm = AnyRef::decode(parts)?.value();
            let signature = BitStringRef::decode(parts)?.raw_bytes();
            Ok(SignedData { content, algorithm, signature })
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use x509_cert::Certificate;
    use x509_cert::der::{Decode as _, Encode as _};

    use super::*;

    #[test]
    fn extracted_key_matches_the_full_x509_parser() {
        for kind in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519] {
            let key = rcgen::KeyPair::generate_for(kind).unwrap();
            let params = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
            let issued = params.self_signed(&key).unwrap();
            let parsed = Certificate::from_der(issued.der()).unwrap();
            let info = parsed.tbs_certificate().subject_public_key_info();
            let extracted = PublicKey::from_certificate(issued.der()).unwrap();
            assert_eq!(extracted.info.as_ref(), info.to_der().unwrap());
            assert_eq!(extracted.key, info.subject_public_key.raw_bytes());
        }
    }

    proptest! {
        /// A backend can present arbitrary bytes as its certificate.
        #[test]
        fn corrupt_certificates_do_not_panic(changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4), length in any::<prop::sample::Index>()) {
            let issued = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
            let mut bytes = issued.cert.der().to_vec();
            for (index, byte) in changes {
                let index = index.index(bytes.len());
                bytes[index] = byte;
            }
            let _ = PublicKey::from_certificate(&bytes.clone().into());
            bytes.truncate(length.index(bytes.len()));
            prop_assert!(PublicKey::from_certificate(&bytes.into()).is_err());
        }
    }
}
