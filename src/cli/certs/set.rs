//! A CA with the certificates and the CRL that it signs, and their files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    CertificateParams, CertificateRevocationListParams, ExtendedKeyUsagePurpose, Issuer,
    KeyIdMethod, KeyPair, RevocationReason, RevokedCertParams, SanType, SerialNumber,
    date_time_ymd,
};
use rustls::pki_types::DnsName;

use super::params::{
    FROM_YESTERDAY, ca_params, failed, params, random_serial, server_name, text, unix_time,
};
use super::{CertsError, CertsOptions, file_name};
use crate::base::whole_file::{self, Access};

/// Prefix of the common name of every generated CA.
pub(super) const CA_NAME_PREFIX: &str = "tidegate certs ";

/// Permissions for all files except private keys.
const PUBLIC: Access = Access { mode: 0o644, owner: None };

/// Generated files that have not been written yet.
pub(super) struct Set<'a> {
    dir: &'a Path,
    issuer: Issuer<'static, KeyPair>,
    files: Vec<NewFile>,
    /// A line for each file.
    pub(super) report: String,
}

/// A file of a set.
struct NewFile {
    name: String,
    pem: String,
    access: Access,
}

impl<'a> Set<'a> {
    /// Creates an empty set for an existing CA.
    pub(super) fn of(dir: &'a Path, issuer: Issuer<'static, KeyPair>) -> Self {
        Set { dir, issuer, files: Vec::new(), report: String::new() }
    }

    pub(super) fn make(options: &CertsOptions, dir: &'a Path) -> Result<Self, CertsError> {
        let mut set = Set::begin(dir, options.days)?;
        set.server(&options.server_names, options.days)?;
        for letter in ('a'..='z').take(usize::from(options.clients)) {
            set.client(&format!("client.{letter}"), FROM_YESTERDAY, options.days.into())?;
        }
        let revoked = set.client("revoked", FROM_YESTERDAY, options.days.into())?;
        set.client("expired", -30, -1)?;
        set.revoke(revoked, options.days)?;
        Ok(set)
    }

    /// Generates the CA.
    fn begin(dir: &'a Path, days: u32) -> Result<Self, CertsError> {
        let failed = |error| failed("the CA", error);
        let key = KeyPair::generate().map_err(failed)?;
        // Give each CA a unique name. With equal names, a certificate from the wrong CA would fail
        // with "bad signature" instead of "unknown issuer".
        let own = random_serial()?.to_bytes();
        let own: String = own[..4].iter().map(|byte| format!("{byte:02x}")).collect();
        let params = ca_params(&format!("{CA_NAME_PREFIX}{own}"), days)?;
        let certificate = params.self_signed(&key).map_err(failed)?;
        let key_pem = key.serialize_pem();
        let mut set = Set::of(dir, Issuer::new(params, key));
        set.add("ca.crt", certificate.pem(), PUBLIC);
        set.add("ca.key", key_pem, Access::PRIVATE);
        set.report_file("ca.crt  ca.key  CA certificate");
        Ok(set)
    }

    fn server(&mut self, names: &[String], days: u32) -> Result<(), CertsError> {
        let mut params = params("tidegate", FROM_YESTERDAY, days.into())?;
        for name in names {
            params.subject_alt_names.push(server_name(name)?);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign("server", &params)?;
        self.report_file(&format!("server.crt  server.key  for {}", names.join(", ")));
        Ok(())
    }

    /// Issues a client certificate. `from` and `until` are in days relative to now.
    pub(super) fn client(
        &mut self,
        name: &str,
        from: i64,
        until: i64,
    ) -> Result<SerialNumber, CertsError> {
        let mut params = params(name, from, until)?;
        let stem = file_name::stem(name);
        // A URI must be ASCII, so percent-encode the characters that the file stem keeps.
        let encode = |sign: char| match sign.is_ascii() {
            true => sign.to_string(),
            false => sign.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect(),
        };
        let path: String = stem.chars().map(encode).collect();
        params.subject_alt_names = vec![SanType::URI(text(&format!("spiffe://tidegate/{path}"))?)];
        if DnsName::try_from(name).is_ok() {
            params.subject_alt_names.insert(0, SanType::DnsName(text(name)?));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let serial = random_serial()?;
        params.serial_number = Some(serial.clone());
        self.sign(&stem, &params)?;
        let what = match name {
            "revoked" => "revoked client certificate (rejected when `client_crl` is set to ca.crl)",
            "expired" => "expired client certificate (always rejected)",
            _ => "client certificate",
        };
        self.report_file(&format!("{stem}.crt  {stem}.key  {what}"));
        Ok(serial)
    }

    /// Adds a CRL that revokes `serial`.
    fn revoke(&mut self, serial: SerialNumber, days: u32) -> Result<(), CertsError> {
        let day = |day: i64| date_time_ymd(1970, 1, 1) + unix_time(day);
        let list = CertificateRevocationListParams {
            this_update: day(FROM_YESTERDAY),
            next_update: day(days.into()),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial,
                revocation_time: day(FROM_YESTERDAY),
                reason_code: Some(RevocationReason::KeyCompromise),
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let made = list.signed_by(&self.issuer).and_then(|list| list.pem());
        let pem = made.map_err(|error| failed("the revocation list", error))?;
        self.add("ca.crl", pem, PUBLIC);
        self.report_file("ca.crl  certificate revocation list");
        Ok(())
    }

    /// Makes `stem`.crt and `stem`.key.
    fn sign(&mut self, stem: &str, params: &CertificateParams) -> Result<(), CertsError> {
        let failed = |error| failed(stem, error);
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        self.add(&format!("{stem}.key"), key.serialize_pem(), Access::PRIVATE);
        self.add(&format!("{stem}.crt"), certificate.pem(), PUBLIC);
        Ok(())
    }

    fn add(&mut self, name: &str, pem: String, access: Access) {
        self.files.push(NewFile { name: name.to_owned(), pem, access });
    }

    fn report_file(&mut self, what: &str) {
        self.report += &format!("{}/{what}\n", self.dir.display());
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().map(|file| self.dir.join(&file.name))
    }

    pub(super) fn write_files(&self) -> Result<(), CertsError> {
        let made = fs::create_dir_all(self.dir);
        made.map_err(|error| CertsError::Write { path: self.dir.to_owned(), error })?;
        let mut files = self.paths().zip(&self.files);
        files.try_for_each(|(path, file)| {
            let written = whole_file::replace(&path, file.pem.as_bytes(), file.access);
            written.map_err(|error| CertsError::Write { path, error })
        })
    }

    /// Writes all files. Returns a line for each.
    pub(super) fn write(&self) -> Result<String, CertsError> {
        self.write_files()?;
        let made: HashSet<PathBuf> = self.paths().collect();
        let former = ('a'..='z')
            .map(|letter| self.dir.join(format!("client.{letter}.crt")))
            .filter(|path| !made.contains(path) && path.exists())
            .map(|path| {
                let path = path.display();
                format!("{path}  was signed by a previous CA and will be rejected; delete it\n")
            });
        Ok(self.report.clone() + &former.collect::<String>())
    }
}
