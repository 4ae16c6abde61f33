//! Loading of certificate revocation lists (CRLs).

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_cert::certificate::Rfc5280;
use x509_cert::crl::CertificateList;
use x509_cert::der::{Decode as _, Encode as _, Error};
use x509_cert::ext::pkix::AuthorityKeyIdentifier;
use x509_cert::time::Time;

use super::cert_info::{CertInfo, display_name, subject};
use super::expiry::{Expiring, ExpiringKind};
use super::lapse::Lapse;
use super::material::{FileRole, MaterialError, read_items};
use super::public_key::PublicKey;

/// OID of the issuing distribution point extension.
const ISSUING_DISTRIBUTION_POINT: &str = "2.5.29.28";
/// OID of the authority key identifier extension.
const AUTHORITY_KEY_ID: &str = "2.5.29.35";

/// Certificate revocation lists.
#[derive(Clone, PartialEq)]
pub struct RevocationLists {
    /// The file that the CRLs were loaded from.
    pub file: PathBuf,
    pub(super) crls: Vec<CertificateRevocationListDer<'static>>,
    /// Metadata for each entry of `crls`.
    infos: Vec<CrlInfo>,
    max_stale: Option<Duration>,
}

/// The issuer, scope and validity period of a CRL.
#[derive(Clone, PartialEq)]
struct CrlInfo {
    /// The issuer's DER-encoded name.
    issuer: Vec<u8>,
    /// The issuer's key identifier. A CA can rotate its key and keep its name.
    key_id: Option<Vec<u8>>,
    /// The DER-encoded issuing distribution point. `None` if the CRL covers all of the issuer's
    /// certificates.
    scope: Option<Vec<u8>>,
    /// The issuer's name for use in messages.
    name: String,
    this_update_ms: u64,
    /// `nextUpdate`, in Unix milliseconds.
    next_update_ms: Option<u64>,
}

impl RevocationLists {
    /// The default of [`RevocationLists::max_stale`]. It leaves a week to repair a failed download.
    pub const DEFAULT_MAX_STALE: Duration = Duration::from_secs(7 * 24 * 3600);

    /// Loads CRLs from a PEM file, or a single CRL from a DER file. If several have the same
    /// issuer, key and scope, only the newest is used.
    ///
    /// # Errors
    /// The file is unreadable, contains no CRL, or contains a malformed one.
    pub fn read(file: PathBuf) -> Result<RevocationLists, MaterialError> {
        let crls: Vec<CertificateRevocationListDer<'static>> =
            read_items(FileRole::Crl, &file, "revocation list")?;
        let infos =
            crls.iter().map(CrlInfo::parse).collect::<Result<Vec<_>, _>>().map_err(|error| {
                let message =
                    format!("a revocation list in {} is malformed: {error}", file.display());
                MaterialError::new(
                    FileRole::Crl,
                    message,
                    "have the CA reissue it as a version 2 CRL",
                )
            })?;
        let mut entries: Vec<_> = crls.into_iter().zip(infos).collect();
        entries.sort_by_key(|(_, info)| std::cmp::Reverse(info.this_update_ms));
        let mut seen = HashSet::new();
        entries.retain(|(_, info)| {
            // Without a key identifier, the signer is known only once the CAs are available.
            info.key_id.is_none()
                || seen.insert((info.issuer.clone(), info.key_id.clone(), info.scope.clone()))
        });
        let (crls, infos) = entries.into_iter().unzip();
        Ok(RevocationLists { file, crls, infos, max_stale: Some(Self::DEFAULT_MAX_STALE) })
    }

    /// How long after its `nextUpdate` a CRL still admits the clients of its issuer. `None` means no
    /// limit.
    pub fn max_stale(&self) -> Option<Duration> {
        self.max_stale
    }

    /// Sets [`RevocationLists::max_stale`].
    #[must_use]
    pub fn with_max_stale(self, max_stale: Option<Duration>) -> RevocationLists {
        RevocationLists { max_stale, ..self }
    }

    /// Returns the validity periods of the CRLs that have a `nextUpdate`.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        let mut seen = HashSet::new();
        let newest = self.infos.iter().filter(move |info| {
            // A superseded CRL is allowed to be expired.
            seen.insert((&info.issuer, &info.key_id, &info.scope))
        });
        newest.filter_map(|info| self.validity_period(info))
    }

    /// Whether `ca` signed one of the CRLs. Also true if `ca` cannot be parsed.
    pub(super) fn has_crl_from(&self, ca: &CertificateDer<'_>) -> bool {
        Ca::parse(ca).is_none_or(|ca| {
            self.crls.iter().zip(&self.infos).any(|(crl, info)| ca.has_signed(crl, info))
        })
    }

    /// Groups the CRLs into sets in which each issuer name has only one key. This is necessary
    /// because the verifier looks up a CRL by issuer name alone and uses the first match. For each
    /// chain from `cas`, one set contains the available CRLs of all keys in that chain.
    ///
    /// A chain has one trusted CA and usually at most one intermediate. The number of sets is
    /// therefore the maximum number of keys per trusted name times the maximum per intermediate
    /// name. CRLs that have lapsed at `now_ms` are left out, and so are sets without any other CRL.
    pub(super) fn verifier_sets(
        &self,
        cas: &[CertificateDer<'_>],
        now_ms: u64,
    ) -> Vec<Vec<CertificateRevocationListDer<'static>>> {
        let cas: Vec<_> = cas.iter().filter_map(Ca::parse).collect();
        let mut signers: HashMap<&[u8], Vec<Signer<'_>>> = HashMap::new();
        let mut indexed = Vec::new();
        for (crl, info, signer) in self.in_effect(&cas) {
            if self.lapse(info).is_some_and(|lapse| lapse.at_ms <= now_ms) {
                continue;
            }
            let same_issuer = signers.entry(&info.issuer).or_default();
            let index = same_issuer
                .iter()
                .position(|candidate| *candidate == signer)
                .unwrap_or(same_issuer.len());
            if index == same_issuer.len() {
                same_issuer.push(signer);
            }
            let trusted = cas.iter().any(|candidate| candidate.name == info.issuer);
            indexed.push((crl, &info.issuer, trusted, index));
        }
        let max_keys = |is_trusted: bool| {
            let keys = indexed.iter().filter(|(_, _, trusted, _)| *trusted == is_trusted);
            keys.map(|(.., index)| index + 1).max().unwrap_or(1)
        };
        let mut sets = Vec::new();
        for root_key in 0..max_keys(true) {
            for intermediate_key in 0..max_keys(false) {
                let mut set = Vec::new();
                for &(crl, issuer, trusted, index) in &indexed {
                    let wanted_key: usize = if trusted { root_key } else { intermediate_key };
                    // An issuer with fewer keys repeats its last key, so that it is in every set.
                    let last_key = signers[issuer.as_slice()].len() - 1;
                    if index == wanted_key.min(last_key) {
                        set.push(crl.clone());
                    }
                }
                sets.push(set);
            }
        }
        // A verifier without CRLs would skip the revocation check.
        sets.retain(|set| !set.is_empty());
        sets
    }

    /// The newest CRL of each issuer, key and scope.
    fn in_effect<'a>(
        &'a self,
        cas: &[Ca],
    ) -> Vec<(&'a CertificateRevocationListDer<'static>, &'a CrlInfo, Signer<'a>)> {
        let (mut seen, mut newest) = (HashSet::new(), Vec::new());
        // The CRLs are sorted newest first.
        for (crl, info) in self.crls.iter().zip(&self.infos) {
            let signer = self.find_signer(crl, info, cas);
            if seen.insert((&info.issuer, signer, &info.scope)) {
                newest.push((crl, info, signer));
            }
        }
        newest
    }

    /// When each CRL in effect becomes overdue by more than [`RevocationLists::max_stale`].
    pub(super) fn lapses(&self, cas: &[CertificateDer<'_>]) -> Vec<Lapse> {
        let cas: Vec<_> = cas.iter().filter_map(Ca::parse).collect();
        let mut lapses = Vec::new();
        for (crl, info, _) in self.in_effect(&cas) {
            let Some(lapse) = self.lapse(info) else { continue };
            // A renewed CA has several certificates with the same key.
            let issuers = cas.iter().filter(|ca| ca.has_signed(crl, info));
            let until_ms = issuers.map(|ca| ca.not_after_ms).max().unwrap_or(0);
            lapses.push(Lapse { issuer_until_ms: Some(until_ms), ..lapse });
        }
        lapses
    }

    fn lapse(&self, info: &CrlInfo) -> Option<Lapse> {
        let item = self.validity_period(info)?;
        let max_stale_ms = u64::try_from(self.max_stale?.as_millis()).ok()?;
        let at_ms = item.until_ms.saturating_add(max_stale_ms);
        Some(Lapse { item, at_ms, issuer_until_ms: None })
    }

    fn validity_period(&self, info: &CrlInfo) -> Option<Expiring> {
        Some(Expiring {
            kind: ExpiringKind::RevocationList,
            file: self.file.clone(),
            name: info.name.clone(),
            serial: String::new(),
            from_ms: info.this_update_ms,
            until_ms: info.next_update_ms?,
        })
    }

    /// Identifies the key that signed `crl`: one of the trusted `cas`, or else an intermediate CA.
    fn find_signer<'a>(
        &'a self,
        crl: &CertificateRevocationListDer<'_>,
        info: &'a CrlInfo,
        cas: &[Ca],
    ) -> Signer<'a> {
        if let Some(index) = cas.iter().position(|candidate| candidate.has_signed(crl, info)) {
            return Signer::Trusted(index);
        }
        // Two CRLs from one key must not be attributed to different keys, or the older one would
        // stay in effect. An issuer therefore counts as one key unless all of its CRLs have a key
        // identifier.
        let mut same_issuer = self.infos.iter().filter(|other| other.issuer == info.issuer);
        if same_issuer.any(|other| other.key_id.is_none()) {
            return Signer::Intermediate(None);
        }
        Signer::Intermediate(info.key_id.as_deref())
    }

    /// Returns the DER encoding of each CRL.
    pub fn der(&self) -> impl Iterator<Item = &[u8]> {
        self.crls.iter().map(AsRef::as_ref)
    }
}

/// The signer of a CRL.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Signer<'a> {
    /// The trusted CA at this index, whose key verifies the signature.
    Trusted(usize),
    /// An intermediate CA with this key identifier. Clients send its certificate.
    Intermediate(Option<&'a [u8]>),
}

/// The name and key that link a CA to its CRLs.
struct Ca {
    /// The DER-encoded subject.
    name: Vec<u8>,
    key: PublicKey,
    not_after_ms: u64,
}

impl Ca {
    fn parse(certificate: &CertificateDer<'_>) -> Option<Ca> {
        Some(Ca {
            name: subject(certificate)?,
            key: PublicKey::from_certificate(certificate).ok()?,
            not_after_ms: CertInfo::of(certificate).ok()?.not_after_ms,
        })
    }

    fn has_signed(&self, crl: &CertificateRevocationListDer<'_>, info: &CrlInfo) -> bool {
        self.name == info.issuer && self.key.has_signed_crl(crl)
    }
}

impl CrlInfo {
    fn parse(crl: &CertificateRevocationListDer<'_>) -> Result<CrlInfo, Error> {
        let CertificateList { tbs_cert_list: crl, .. } = CertificateList::<Rfc5280>::from_der(crl)?;
        let millis = |time: Time| time.to_unix_duration().as_millis() as u64;
        let extension = |id: &str| {
            let mut extensions = crl.crl_extensions.iter().flatten();
            let found = extensions.find(|extension| extension.extn_id.to_string() == id)?;
            Some(found.extn_value.as_bytes())
        };
        let key = extension(AUTHORITY_KEY_ID).map(AuthorityKeyIdentifier::from_der);
        let key_id = key.and_then(|key| key.ok()?.key_identifier);
        Ok(CrlInfo {
            issuer: crl.issuer.to_der()?,
            key_id: key_id.map(|id| id.as_bytes().to_vec()),
            scope: extension(ISSUING_DISTRIBUTION_POINT).map(<[u8]>::to_vec),
            name: display_name(&crl.issuer),
            this_update_ms: millis(crl.this_update),
            next_update_ms: crl.next_update.map(millis),
        })
    }
}

impl fmt::Debug for RevocationLists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RevocationLists").field(&self.file).finish()
    }
}
