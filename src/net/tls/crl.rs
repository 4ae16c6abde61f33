//! Revocation lists as their file holds them.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::PathBuf;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_cert::certificate::Rfc5280;
use x509_cert::crl::CertificateList;
use x509_cert::der::{Decode as _, Encode as _, Error};
use x509_cert::ext::pkix::AuthorityKeyIdentifier;
use x509_cert::time::Time;

use super::cert_info::{short, subject};
use super::expiry::{Expiring, ExpiringKind};
use super::material::{FileRole, MaterialError, all};
use super::public_key::PublicKey;

/// The object identifier of the extension that names an issuing distribution point.
const DISTRIBUTION_POINT: &str = "2.5.29.28";
/// That of the extension that names the issuer's key.
const AUTHORITY_KEY: &str = "2.5.29.35";

/// Certificate revocation lists.
#[derive(Clone, PartialEq)]
pub struct RevocationLists {
    /// Where they were read.
    pub file: PathBuf,
    pub(super) lists: Vec<CertificateRevocationListDer<'static>>,
    /// The issuer and the dates of each list.
    infos: Vec<CrlInfo>,
}

/// The issuer and the dates of a list.
#[derive(Clone, PartialEq)]
struct CrlInfo {
    /// The issuer's name, DER.
    issuer: Vec<u8>,
    /// The identifier of the issuer's key: an authority may have renewed its key and kept its name.
    key_id: Option<Vec<u8>>,
    /// The part of its issuer's certificates that it covers (the issuing distribution point, DER);
    /// `None`: all.
    part: Option<Vec<u8>>,
    /// The issuer's name as messages have it.
    name: String,
    from_ms: u64,
    /// When a newer one is due.
    until_ms: Option<u64>,
}

impl RevocationLists {
    /// Reads revocation lists, PEM or a single one in DER. Where an issuer has several by the same
    /// key for the same part, only the newest counts.
    ///
    /// # Errors
    /// The file cannot be read, holds no list, or one that is broken.
    pub fn read(file: PathBuf) -> Result<RevocationLists, MaterialError> {
        let lists: Vec<CertificateRevocationListDer<'static>> =
            all(FileRole::Crl, &file, "revocation list")?;
        let infos =
            lists.iter().map(CrlInfo::of).collect::<Result<Vec<_>, _>>().map_err(|error| {
                let what = format!("a revocation list in {} is malformed: {error}", file.display());
                MaterialError::new(FileRole::Crl, what, "have the CA reissue it as a version 2 CRL")
            })?;
        let mut all: Vec<_> = lists.into_iter().zip(infos).collect();
        all.sort_by_key(|(_, info)| std::cmp::Reverse(info.from_ms));
        let mut seen = HashSet::new();
        all.retain(|(_, info)| {
            // Without the key's identifier only the authorities tell whose it is.
            info.key_id.is_none()
                || seen.insert((info.issuer.clone(), info.key_id.clone(), info.part.clone()))
        });
        let (lists, infos) = all.into_iter().unzip();
        Ok(RevocationLists { file, lists, infos })
    }

    /// The lists with their dates, where a newer one is due at all.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        let mut seen = HashSet::new();
        let newest = self.infos.iter().filter(move |info| {
            // An old list that another one follows may be out of date.
            seen.insert((&info.issuer, &info.key_id, &info.part))
        });
        newest.filter_map(|info| {
            Some(Expiring {
                kind: ExpiringKind::RevocationList,
                file: self.file.clone(),
                name: info.name.clone(),
                serial: String::new(),
                from_ms: info.from_ms,
                until_ms: info.until_ms?,
            })
        })
    }

    /// Whether this authority has signed one of them.
    pub(super) fn is_of(&self, authority: &CertificateDer<'_>) -> bool {
        Authority::read(authority).is_none_or(|authority| {
            self.lists.iter().zip(&self.infos).any(|(list, info)| authority.has_signed(list, info))
        })
    }

    /// The lists in sets in which no name has two keys: a verifier finds lists by their issuer's
    /// name alone, and takes the first. For each chain from `authorities` there is a set with the
    /// lists of all keys in it, where it is in the file at all.
    ///
    /// A chain has one of `authorities`, and mostly one issuer below it: the sets are as many as the
    /// most keys that one name has among the former, times the same among the others.
    pub(super) fn sets(
        &self,
        authorities: &[CertificateDer<'_>],
    ) -> Vec<Vec<CertificateRevocationListDer<'static>>> {
        let authorities: Vec<_> = authorities.iter().filter_map(Authority::read).collect();
        let mut signers: HashMap<&[u8], Vec<Signer<'_>>> = HashMap::new();
        let mut seen = HashSet::new();
        let mut placed = Vec::new();
        // The newest come first.
        for (list, info) in self.lists.iter().zip(&self.infos) {
            let signer = self.signer(list, info, &authorities);
            if seen.insert((&info.issuer, signer, &info.part)) {
                let of_name = signers.entry(&info.issuer).or_default();
                let place = of_name.iter().position(|one| *one == signer).unwrap_or(of_name.len());
                if place == of_name.len() {
                    of_name.push(signer);
                }
                let trusted = authorities.iter().any(|one| one.name == info.issuer);
                placed.push((list, &info.issuer, trusted, place));
            }
        }
        let most = |of: bool| {
            let keys = placed.iter().filter(|(_, _, trusted, _)| *trusted == of);
            keys.map(|(.., place)| place + 1).max().unwrap_or(1)
        };
        let pairs = (0..most(true)).flat_map(|one| (0..most(false)).map(move |other| (one, other)));
        let set = |(one, other): (usize, usize)| {
            let fits = |issuer: &Vec<u8>, trusted: bool, place: usize| {
                let last = signers[issuer.as_slice()].len() - 1;
                place == if trusted { one } else { other }.min(last)
            };
            let own =
                placed.iter().filter(|(_, issuer, trusted, place)| fits(issuer, *trusted, *place));
            own.map(|(list, ..)| (*list).clone()).collect()
        };
        pairs.map(set).collect()
    }

    fn signer<'a>(
        &'a self,
        list: &CertificateRevocationListDer<'_>,
        info: &'a CrlInfo,
        authorities: &[Authority],
    ) -> Signer<'a> {
        if let Some(place) = authorities.iter().position(|one| one.has_signed(list, info)) {
            return Signer::Trusted(place);
        }
        // Two lists of one key must never pass for those of two: the older one would hold on. So a
        // name counts as one key unless all its lists name theirs.
        let mut of_name = self.infos.iter().filter(|other| other.issuer == info.issuer);
        let all_named = of_name.all(|other| other.key_id.is_some());
        Signer::Other(info.key_id.as_deref().filter(|_| all_named))
    }

    /// The lists, DER.
    pub fn der(&self) -> impl Iterator<Item = &[u8]> {
        self.lists.iter().map(AsRef::as_ref)
    }
}

/// Who has signed a list.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Signer<'a> {
    /// The authority at this place among the trusted ones: its key fits the signature.
    Trusted(usize),
    /// Another, with this key's identifier: its certificate comes with the clients.
    Other(Option<&'a [u8]>),
}

/// What links an authority to its lists.
struct Authority {
    /// DER.
    name: Vec<u8>,
    key: PublicKey,
}

impl Authority {
    fn read(certificate: &CertificateDer<'_>) -> Option<Authority> {
        Some(Authority { name: subject(certificate)?, key: PublicKey::of(certificate).ok()? })
    }

    fn has_signed(&self, list: &CertificateRevocationListDer<'_>, info: &CrlInfo) -> bool {
        self.name == info.issuer && self.key.has_signed_list(list)
    }
}

impl CrlInfo {
    fn of(list: &CertificateRevocationListDer<'_>) -> Result<CrlInfo, Error> {
        let CertificateList { tbs_cert_list: list, .. } =
            CertificateList::<Rfc5280>::from_der(list)?;
        let millis = |time: Time| time.to_unix_duration().as_millis() as u64;
        let extension = |id: &str| {
            let mut all = list.crl_extensions.iter().flatten();
            let found = all.find(|extension| extension.extn_id.to_string() == id)?;
            Some(found.extn_value.as_bytes())
        };
        let key = extension(AUTHORITY_KEY).map(AuthorityKeyIdentifier::from_der);
        let key_id = key.and_then(|key| key.ok()?.key_identifier);
        Ok(CrlInfo {
            issuer: list.issuer.to_der()?,
            key_id: key_id.map(|id| id.as_bytes().to_vec()),
            part: extension(DISTRIBUTION_POINT).map(<[u8]>::to_vec),
            name: short(&list.issuer),
            from_ms: millis(list.this_update),
            until_ms: list.next_update.map(millis),
        })
    }
}

impl fmt::Debug for RevocationLists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RevocationLists").field(&self.file).finish()
    }
}
