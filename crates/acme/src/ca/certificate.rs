//! Certificate keys, signing requests, and checks of the chain that the CA returns.

use instant_acme::CertificateIdentifier;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, Der, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use tidegate_net::tls::provider;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::AuthorityKeyIdentifier;

use super::error::keep_order;
use crate::order::{Failure, FailureKind};
use crate::secret::Secret;

/// Generates a P-256 key.
pub(super) fn generate_key() -> Result<Secret, Failure> {
    let key = KeyPair::generate().map_err(|error| {
        Failure::new(FailureKind::Local, format!("cannot generate a key: {error}"))
    })?;
    Ok(Secret::new(key.serialize_der()))
}

/// Builds a DER-encoded CSR. Its subject is empty, because a common name is limited to 64 bytes.
pub(super) fn signing_request(name: &str, key: &Secret) -> Result<Vec<u8>, Failure> {
    let build = || -> Result<Vec<u8>, rcgen::Error> {
        let mut params = CertificateParams::new([name.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        Ok(params.serialize_request(&KeyPair::try_from(key.expose())?)?.der().to_vec())
    };
    build().map_err(|error| {
        Failure::new(FailureKind::Rejected, format!("cannot build the signing request: {error}"))
    })
}

/// Checks that `chain` is a certificate chain for `key`. A CA may give the same order to two
/// nodes, and only the node that finalizes it first has the matching key.
pub(super) fn check_chain(chain: &str, key: &Secret) -> Result<(), Failure> {
    let unusable = |reason: String| {
        Failure::new(FailureKind::Rejected, format!("the CA's certificate is unusable: {reason}"))
    };
    let certificates = CertificateDer::pem_slice_iter(chain.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| keep_order(unusable("it is not valid PEM".to_owned())))?;
    let key = PrivatePkcs8KeyDer::from(key.expose().to_vec());
    match CertifiedKey::from_der(certificates, key.into(), provider()) {
        Ok(_) => Ok(()),
        Err(rustls::Error::InconsistentKeys(_)) => Err(unusable("it is for another key".into())),
        Err(rustls::Error::NoCertificatesPresented) => {
            Err(keep_order(unusable("the chain is empty".into())))
        }
        Err(error) => Err(unusable(error.to_string())),
    }
}

/// The identifier of the chain's leaf in renewal information (RFC 9773, section 4.1). Returns
/// `None` if the leaf has no authority key identifier.
pub(super) fn renewal_id(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let leaf = x509_cert::Certificate::from_der(&leaf).ok()?;
    let leaf = leaf.tbs_certificate();
    let (_, authority) = leaf.get_extension::<AuthorityKeyIdentifier>().ok()??;
    let authority = authority.key_identifier?;
    // The identifier contains the DER integer without its tag and length, so a leading zero stays.
    let serial = leaf.serial_number().to_der().ok()?;
    let serial = Der::from_slice(serial.get(2..)?);
    Some(CertificateIdentifier::new(Der::from_slice(authority.as_bytes()), serial))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn self_signed(key: &Secret) -> String {
        let mut params = CertificateParams::new(["example.test".to_owned()]).unwrap();
        params.serial_number = Some(vec![0x87, 0x65, 0x43, 0x21].into());
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![0x69, 0x88, 0x5b]);
        params.use_authority_key_identifier_extension = true;
        params.self_signed(&KeyPair::try_from(key.expose()).unwrap()).unwrap().pem()
    }

    #[test]
    fn renewal_id_keeps_the_leading_zero_of_the_serial_number() {
        let id = renewal_id(&self_signed(&generate_key().unwrap())).unwrap();
        assert_eq!(id.to_string(), "aYhb.AIdlQyE");
    }

    #[test]
    fn chain_must_match_the_key() {
        let (key, other) = (generate_key().unwrap(), generate_key().unwrap());
        assert_eq!(check_chain(&self_signed(&key), &key), Ok(()));
        let error = check_chain(&self_signed(&other), &key).unwrap_err();
        assert!(error.message.ends_with("it is for another key"), "{error}");
        assert!(check_chain("<html>", &key).is_err());
    }
}
