//! Generates the certificates that replace missing ones.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SignatureAlgorithm};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tidegate_base::common::file::open;
use tidegate_net::tls::CertInfo;

const PLACEHOLDER_NAME: &str = "substitute.invalid";
const MAX_CHAIN_BYTES: u64 = 1 << 20;

/// The certificate with DNS names in the chain at `path`, if the file is readable.
pub(super) fn read_leaf(path: &Path) -> Option<CertInfo> {
    let mut bytes = Vec::new();
    open(path).ok()?.take(MAX_CHAIN_BYTES).read_to_end(&mut bytes).ok()?;
    let mut chain = Vec::from_iter(CertificateDer::pem_slice_iter(&bytes).map_while(Result::ok));
    // The file may be DER instead of PEM.
    chain.push(bytes.into());
    chain.iter().filter_map(|der| CertInfo::of(der).ok()).find(|info| !info.identity.dns.is_empty())
}

/// A certificate and its key in PEM. It has the names and the validity period of `original`.
pub(super) fn with_key(
    original: Option<CertInfo>,
    algorithm: &'static SignatureAlgorithm,
) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new([PLACEHOLDER_NAME.to_owned()])?;
    if let Some(info) = original {
        let date = |unix_ms| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(unix_ms);
        params = CertificateParams::new(info.identity.dns)?;
        (params.not_before, params.not_after) = (date(info.not_before_ms), date(info.not_after_ms));
    }
    let key = KeyPair::generate_for(algorithm)?;
    Ok(params.self_signed(&key)?.pem() + &key.serialize_pem())
}

/// A CA certificate in PEM.
pub(super) fn ca() -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new([PLACEHOLDER_NAME.to_owned()])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(params.self_signed(&KeyPair::generate()?)?.pem())
}
